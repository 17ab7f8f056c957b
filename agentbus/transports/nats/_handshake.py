"""Opens a connection: nats-py performs the handshake with one server, and a `NatsConnection` takes over its socket.

This is the only module that imports nats-py, and it uses nats-py only to connect and authenticate. nats-py buffers
messages while it is disconnected, closes permanently on any ``-ERR``, ends its read loop when a callback raises, and
needs a queue and a task for each subscription. None of that fits the guarantees of `Transport`. The module relies on
some private names of nats-py, whose version is checked on import.

Invariants:

* If TLS is required, the CONNECT line, which contains the credentials, is not even built before TLS is established.
* Every attempt ends by its deadline, and a failed attempt leaves no open socket.
* No error message contains a secret.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import re
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable
from typing import Any

from nats import errors as nats_errors
from nats.aio.client import Client, RawCredentials
from nats.aio.transport import TcpTransport

from ...errors import ConfigurationError, NotConnected, Unauthorized
from ._broker_url import Endpoint, EndpointServer
from ._connection import ConnectionOwner, NatsConnection
from ._local_passwords import USER, find_passwords
from ._protocol_parser import SubscriptionLookup

MAX_BYTES = 1 << 20
"""The maximum size of a ``.creds`` file. A real file has a few kilobytes."""
_SECTIONS = {"NATS USER JWT": r"[\w.=-]+", "USER NKEY SEED": r"[A-Z2-7]+"}
"""The title of each section of a ``.creds`` file, and the pattern of its value."""
CLIENT_FLOOR = (2, 16)
"""Older versions of nats-py let a line break in a subject inject protocol commands."""
SERVER_FLOOR = (2, 14)
_NONCE = re.compile(r"[A-Za-z0-9+/_=-]{1,128}")
_NAMES = (62, 63, 64)
"""OpenSSL's error codes for a trusted certificate with the wrong host name, email address or IP address."""
_NOT_YET_VALID = 9
_EXPIRED = 10
"""OpenSSL's error code for an expired certificate."""
_DENIED = ("authorization", "authentication", "account", "credential", "revoked", "not allowed")


class HandshakeTimeout(NotConnected):
    """The server has neither accepted nor refused the connection. It may be distant or busy."""


class TlsRefused(NotConnected):
    """The server offers no TLS, or its certificate is not trusted. A retry with the same settings cannot help."""

    retryable = False


class NameCheckingContext(ssl.SSLContext):
    """A TLS context with its own rule for the names in a certificate. OpenSSL can expect only a single name."""

    def check_names(self, peer: ssl.SSLObject, host: str, greeting: dict[str, Any]) -> None:
        """Raise `TlsRefused` unless the server at `host`, whose certificate chain is valid, may get the credentials."""
        raise NotImplementedError


def check_nonce(nonce: object, where: str) -> None:
    """Raise `NotConnected` if a server asks for the signature of anything but a nonce.

    The same key signs an identity's frames, so a server that could choose the signed bytes could impersonate the
    identity. A nonce is base64, whereas all other signed values contain a space, a dot, a zero byte or a line break.
    """
    if not isinstance(nonce, str) or not _NONCE.fullmatch(nonce):
        raise NotConnected(f"{where} asked for a signature of something other than a nonce. Do not trust this server.")


def version_of(text: str) -> tuple[int, ...]:
    """Parse ``2.15.1-beta`` as (2, 15). An invalid version gives an empty tuple."""
    head = text.split(".")[:2]
    return tuple(map(int, head)) if len(head) == 2 and all(part.isdigit() for part in head) else ()


def _signing(sign: Callable[[bytes], bytes]) -> Callable[[str], bytes]:
    """Adapt a signing function to the signature callback of nats-py."""
    return lambda nonce: b64encode(sign(nonce.encode()))


def check_client(version: str) -> None:
    """Raise `ConfigurationError` if this version of nats-py is too old."""
    if version_of(version) < CLIENT_FLOOR:
        raise ConfigurationError(f"nats-py {version} is too old: install nats-py 2.16 or newer")


check_client(importlib.metadata.version("nats-py"))


class _Handshake(Client):
    """A nats-py client that only connects. Its background tasks are disabled.

    Attributes:
        local_passwords: The number of passwords that this user has stored for the server, once it has asked for one.
    """

    def __init__(self, server: EndpointServer, refused: int = 0) -> None:
        super().__init__()
        self.local_passwords = 0
        self._refused = refused  # The number of those passwords that the server has already refused.
        self._server = server
        self._anonymous = False

    async def open(self, endpoint: Endpoint, name: str, context: ssl.SSLContext | None, timeout_s: float) -> None:
        server = self._server
        self._anonymous = not (server.user or server.token or endpoint.creds_file or endpoint.nkey_seed or endpoint.jwt)
        options: dict[str, Any] = {
            "user": server.user or None,
            "password": server.password if server.user else None,
            "token": server.token or None,
            "user_credentials": RawCredentials(read_creds(endpoint.creds_file)) if endpoint.creds_file else None,
            "nkeys_seed_str": endpoint.nkey_seed or None,
            "tls": context,
            "tls_hostname": endpoint.tls_hostname or None,
            "tls_handshake_first": endpoint.tls_first,
        }
        if endpoint.jwt and endpoint.sign is not None:
            options["user_jwt_cb"] = endpoint.jwt.encode
            options["signature_cb"] = _signing(endpoint.sign)
        await self.connect(
            [server.url],
            name=name,
            error_cb=self._ignore,
            allow_reconnect=False,
            connect_timeout=timeout_s,  # pyright: ignore[reportArgumentType]  # a float works too
            **options,
        )

    def take_over(self, interests: SubscriptionLookup, owner: ConnectionOwner) -> NatsConnection:
        """Hand the socket to a new connection. This client cannot be used afterwards."""
        transport = self._transport
        assert isinstance(transport, TcpTransport)
        reader, writer = transport._io_reader, transport._io_writer  # pyright: ignore[reportPrivateUsage]
        assert reader is not None
        assert writer is not None
        if writer.is_closing():
            raise _closed(self._server.where)
        link = _ClientConnection(transport, self._server.where, dict(self._server_info), interests, owner)
        early = bytes(reader._buffer)  # pyright: ignore
        link.take_over(writer.transport, early)  # pyright: ignore[reportArgumentType]  # it can also read
        vars(self).clear()  # nats-py's reference cycles would keep the socket's buffers after it has closed
        return link

    def abort(self) -> None:
        """Close any socket that the handshake has opened."""
        transport = self._transport
        if isinstance(transport, TcpTransport):
            for writer in (transport._io_writer, transport._bare_io_writer):  # pyright: ignore[reportPrivateUsage]
                if writer is not None:
                    writer.transport.abort()

    # These overrides disable nats-py's own error reporting, I/O and reconnecting.

    async def _ignore(self, error: Exception) -> None:
        """Ignore the error, because it is also raised or reported by the connection."""

    async def _read_loop(self) -> None:
        """Do nothing, because `NatsConnection` reads the socket."""

    async def _ping_interval(self) -> None:
        """Do nothing, because `NatsConnection` sends the pings."""

    async def _flusher(self) -> None:
        """Do nothing, because `NatsConnection` writes to the socket."""

    async def _select_next_server(self) -> None:
        """Make one attempt to connect to one server. `ConnectionSupervisor` decides whether to retry."""
        server = self._server_pool[0]
        await self._connect_to_server(server)
        self._current_server = server

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        if self._server.secure and info.get("tls_available"):
            info["tls_required"] = True

    def _connect_command(self) -> bytes:
        transport = self._transport
        assert isinstance(transport, TcpTransport)
        writer = transport._io_writer  # pyright: ignore[reportPrivateUsage]
        if writer is not None and writer.is_closing():  # A closed TLS transport has lost its attributes.
            raise _closed(self._server.where)
        if self._server.secure and (writer is None or writer.get_extra_info("ssl_object") is None):
            raise _no_tls(self._server.where)  # nats-py 2.17 detects this itself
        if writer is not None and (peer := writer.get_extra_info("ssl_object")) is not None:
            # nats-py creates the protocol manually, so asyncio would warn if the server closed the connection now.
            writer.transport.get_protocol()._over_ssl = True  # pyright: ignore
            if isinstance(peer.context, NameCheckingContext):
                peer.context.check_names(peer, self._server.host, self._server_info)
        if self._signature_cb is not None and "nonce" in self._server_info:
            check_nonce(self._server_info["nonce"], self._server.where)
        if writer is not None and self._anonymous and self._server_info.get("auth_required"):
            self._use_local_password(writer)
        return super()._connect_command()

    def _use_local_password(self, writer: asyncio.StreamWriter) -> None:
        """Log in to a hub or a site that this user has configured on this machine."""
        own, peer = writer.get_extra_info("sockname"), writer.get_extra_info("peername")
        if own is None or peer is None:
            raise _closed(self._server.where)
        name = str(self._server_info.get("server_name", ""))
        passwords = find_passwords(name, self._server.port, own_address=own[0], peer_address=peer[0])
        self.local_passwords = len(passwords)
        if self._refused < len(passwords):
            self.options.update(user=USER, password=passwords[self._refused])


class _ClientConnection(NatsConnection):
    """A connection that keeps nats-py's streams, which close the socket if they are collected."""

    def __init__(
        self,
        streams: TcpTransport,
        where: str,
        info: dict[str, Any],
        interests: SubscriptionLookup,
        owner: ConnectionOwner,
    ) -> None:
        super().__init__(where, info, interests, owner)
        self._streams = streams


async def open_link(
    server: EndpointServer,
    endpoint: Endpoint,
    interests: SubscriptionLookup,
    owner: ConnectionOwner,
    *,
    name: str,
    context: ssl.SSLContext | None,
    timeout_s: float,
) -> NatsConnection:
    """Open a connection to `server`.

    Raises:
        NotConnected: The server refused the connection, did not respond, or is not a NATS server.
        TlsRefused: The server offers no TLS, or its certificate is not trusted.
        Unauthorized: The credentials were rejected, or cannot be read.
        ConfigurationError: A package that these credentials need is missing.
    """
    refused = 0
    while True:
        client = _Handshake(server, refused)
        try:
            return await _shake_hands(client, server, endpoint, interests, owner, name, context, timeout_s)
        except Unauthorized:
            refused += 1
            if refused >= client.local_passwords:
                raise


async def _shake_hands(
    client: _Handshake,
    server: EndpointServer,
    endpoint: Endpoint,
    interests: SubscriptionLookup,
    owner: ConnectionOwner,
    name: str,
    context: ssl.SSLContext | None,
    timeout_s: float,
) -> NatsConnection:
    done = False
    try:
        async with asyncio.timeout(timeout_s):
            await client.open(endpoint, name, context, timeout_s)
        if not client.is_connected:
            raise _closed(server.where)
        link = client.take_over(interests, owner)
        done = True
        return link
    except NotConnected, Unauthorized, asyncio.CancelledError:
        raise
    except ImportError:
        raise ConfigurationError("NKEY credentials need the package nkeys: pip install nkeys") from None
    except Exception as error:
        raise _explained(error, server, timeout_s, identity=endpoint.sign is not None) from None
    finally:
        if not done:
            client.abort()


def _explained(error: Exception, server: EndpointServer, timeout_s: float, *, identity: bool) -> Exception:
    """Translate the error of a failed attempt, and add a remedy. `identity` says whether a realm identity was used."""
    where = server.where
    if isinstance(error, TimeoutError):
        return HandshakeTimeout(
            f"{where} did not complete the handshake within {timeout_s:.3g} s. Check that it is a NATS server and not "
            "overloaded, and whether it expects TLS first (tls_first=True) or an identity (--identity)"
        )
    if isinstance(error, ssl.SSLCertVerificationError) and identity and error.verify_code == _EXPIRED:
        return TlsRefused(
            f"the certificate of {where}, or of the realm's authority, has expired. Run agentbus doctor DIR with the "
            "realm's folder to see which, and agentbus realm renew DIR to renew the servers' certificate."
        )
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == _NOT_YET_VALID:
        return TlsRefused(f"the certificate of {where} is not valid yet. Check this machine's clock.")
    if isinstance(error, ssl.SSLCertVerificationError) and identity and error.verify_code not in _NAMES:
        return TlsRefused(
            f"the certificate of {where} is not trusted ({error.verify_message}): this realm's authority has not "
            "signed it. Check whether the server belongs to another realm, or whether the realm was created again."
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsRefused(
            f"the certificate of {where} is not trusted ({error.verify_message}): pass tls=ssl.create_default_context("
            "cafile=...) with the authority that signed it, and use a host name that the certificate contains"
        )
    if isinstance(error, ssl.SSLError):
        return TlsRefused(f"TLS with {where} failed ({error.reason or type(error).__name__}): check both certificates")
    if isinstance(error, OSError):
        return _unreachable(error, where, identity=identity)
    if isinstance(error, nats_errors.Error):
        return _refused(str(error), where, identity=identity)
    return Unauthorized(f"the credentials for {where} can't be used: {type(error).__name__}")


def _unreachable(error: OSError, where: str, *, identity: bool) -> Exception:
    if error.filename:
        return Unauthorized(f"the credentials for {where} can't be read: {error.strerror}: {error.filename}")
    if identity and isinstance(error, socket.gaierror):
        return NotConnected(
            f"{where} can't be reached ({error}). Check the name. If it resolves only in the servers' network, forward "
            "a port to a server, and pass --url tls://127.0.0.1:PORT."
        )
    if identity and isinstance(error, ConnectionResetError):
        return NotConnected(
            f"{where} can't be reached (the connection was closed). If this is a forwarded port, check that the server "
            "behind it is running. Otherwise, read the server's log."
        )
    own = not identity and where.startswith(("127.", "localhost:", "[::1]:"))
    hint = "check the address, or leave the URL out to start an embedded server" if own else "or check the address"
    return NotConnected(f"{where} can't be reached ({error}): start a nats-server there, {hint}")


def _closed(where: str) -> NotConnected:
    return NotConnected(f"{where} closed the connection during the handshake. Check the server's log.")


def _no_tls(where: str) -> TlsRefused:
    return TlsRefused(
        f"{where} offers no TLS, so the credentials were not sent. Configure TLS on the server, or use nats:// to "
        "connect without TLS."
    )


def _refused(text: str, where: str, *, identity: bool) -> Exception:
    if "control line" in text.lower():
        return NotConnected(
            f"{where} refused the credentials, because they are longer than its max_control_line. Add the line "
            "`max_control_line: 32768` to each server.conf and restart the servers, or enroll the node for fewer or "
            "shorter agent names."
        )
    if "maximum" in text.lower():  # the connection limit is temporary, because another client may disconnect
        return NotConnected(f"{where} accepts no more connections at the moment: {text}")
    if "secure connection not available" in text.lower():
        return _no_tls(where)
    if identity and any(word in text.lower() for word in _DENIED):
        return Unauthorized(
            f"{where} refused this identity ({text}): it was revoked, or its realm no longer trusts its issuer. Run "
            "agentbus "
            "identity enroll to create a new identity."
        )
    if any(word in text.lower() for word in _DENIED):
        return Unauthorized(
            f"{where} refused the credentials ({text}): check user and password, token or creds. For a hub or a site, "
            "set AGENTBUS_URL to the content of the file 'url' in the server's folder."
        )
    return NotConnected(f"{where} refused the connection: {text}")


def read_creds(path: str) -> str:
    """Read a ``.creds`` file, and return its JWT and NKEY seed in the layout that ``nsc`` writes.

    nats-py's own reader keeps a carriage return as part of each value, and never returns if the file has no JWT.

    Raises:
        OSError: the file cannot be read.
        Unauthorized: the file is not UTF-8 text, or a section is missing or damaged. The error does not quote the file,
            which holds a secret.
    """
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read(MAX_BYTES)
    except UnicodeDecodeError:  # The error holds the file's bytes, so it must not become the cause.
        raise Unauthorized(f"the credentials file {path} is not UTF-8 text. Save it as UTF-8.") from None
    return "".join(
        f"-----BEGIN {title}-----\n{_value(text, title, path)}\n------END {title}------\n\n" for title in _SECTIONS
    )


def _value(text: str, title: str, path: str) -> str:
    # A mail program may have wrapped the long line, so all white space between the markers is dropped.
    found = re.search(rf"BEGIN {title}-*(.*?)(?:-{{3,6}}END {title}|\Z)", text, re.DOTALL)
    value = "".join(found[1].split()) if found else ""
    if not re.fullmatch(_SECTIONS[title], value, re.ASCII):
        raise Unauthorized(
            f"the credentials file {path} has {'a damaged' if found else 'no'} section 'BEGIN {title}'. "
            "Copy the complete .creds file again."
        )
    return value
