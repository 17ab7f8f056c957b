"""Opens a link: nats-py shakes hands with one server, then a `Link` takes its socket over.

Invariants: CONNECT, the one line with credentials in it, is not even built before the socket is TLS where that was
asked for; every attempt ends by its deadline and leaves no socket behind when it fails; no error text holds a secret.

nats-py connects and authenticates, and does no more. It buffers while it is disconnected, closes for good on any
``-ERR``, ends its read loop when a callback raises, and needs a queue and a task for each subscription. The `Transport`
interface promises otherwise. This uses some private names of nats-py, which are checked when the module is imported.

The only module that imports nats.
"""

from __future__ import annotations

import asyncio
import importlib.metadata
import re
import ssl
from base64 import b64encode
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any

from nats import errors as nats_errors
from nats.aio.client import Client, RawCredentials
from nats.aio.transport import TcpTransport

from ...errors import ConfigurationError, NotConnected, Unauthorized
from ._connection import Link, Owner
from ._creds import read_creds
from ._endpoint import Endpoint, Server
from ._protocol import View

CLIENT_FLOOR = (2, 16)
"""nats-py before it lets a line break in a subject inject protocol commands."""
SERVER_FLOOR = (2, 14)

_NONCE = re.compile(r"[A-Za-z0-9+/_=-]{1,128}")
_NAMES = (62, 63, 64)
"""OpenSSL's codes for a certificate that is trusted, and of another host, mail or address."""
_DENIED = ("authorization", "authentication", "account", "credential", "revoked", "not allowed")


class TlsRefused(NotConnected):
    """There is no trustworthy TLS to this server. Trying again without a change does not help."""

    retryable = False


def check_nonce(nonce: object, where: str) -> None:
    """Raises `NotConnected` if a server requests a signature of anything but a nonce. The same key signs the frames of
    an identity, so a server that could choose the signed bytes could send in its name. A nonce is base64. All other
    signed values have a space, a dot, a zero byte or a line break in them."""
    if not isinstance(nonce, str) or not _NONCE.fullmatch(nonce):
        raise NotConnected(f"{where} wants a signature of something other than a nonce: do not trust it")


def version_of(text: str) -> tuple[int, ...]:
    """``2.15.1-beta`` as (2, 15); () for an invalid version."""
    head = text.split(".")[:2]
    return tuple(map(int, head)) if len(head) == 2 and all(part.isdigit() for part in head) else ()


def _signing(sign: Callable[[bytes], bytes]) -> Callable[[str], bytes]:
    """As nats-py wants to have a server's nonce signed."""
    return lambda nonce: b64encode(sign(nonce.encode()))


def check_client(version: str) -> None:
    """Raises `ConfigurationError` when this nats-py is too old."""
    if version_of(version) < CLIENT_FLOOR:
        raise ConfigurationError(f"nats-py {version} is too old: install nats-py 2.16 or newer")


check_client(importlib.metadata.version("nats-py"))


class _Handshake(Client):
    """nats-py's client up to the moment at which it is connected; it runs no task of its own after that."""

    def __init__(self, server: Server) -> None:
        super().__init__()
        self._server = server

    async def open(self, endpoint: Endpoint, name: str, context: ssl.SSLContext | None, timeout_s: float) -> None:
        server = self._server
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
            connect_timeout=timeout_s,  # pyright: ignore[reportArgumentType]  # a float does as well
            **options,
        )

    def take_over(self, interests: View, owner: Owner) -> Link:
        """The link, which keeps this client alive: its stream writer warns when it goes before the socket."""
        transport = self._transport
        assert isinstance(transport, TcpTransport)
        reader, writer = transport._io_reader, transport._io_writer  # pyright: ignore[reportPrivateUsage]
        assert reader is not None
        assert writer is not None
        link = _ClientLink(self, self._server.where, dict(self._server_info), interests, owner)
        early = bytes(reader._buffer)  # pyright: ignore
        link.take_over(writer.transport, early)  # pyright: ignore[reportArgumentType]  # a Transport, not only its half
        return link

    def abort(self) -> None:
        """Leaves no socket behind."""
        transport = self._transport
        if isinstance(transport, TcpTransport):
            for writer in (transport._io_writer, transport._bare_io_writer):  # pyright: ignore[reportPrivateUsage]
                if writer is not None:
                    writer.transport.abort()

    # nats-py's own machinery, switched off

    async def _ignore(self, error: Exception) -> None:
        """An error that is raised, or told by the link, as well."""

    async def _read_loop(self) -> None:
        """The link reads."""

    async def _ping_interval(self) -> None:
        """The link pings."""

    async def _flusher(self) -> None:
        """The link writes."""

    async def _select_next_server(self) -> None:
        """One attempt to connect to one server. `reconnect` decides what follows."""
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
        if self._server.secure and (writer is None or writer.get_extra_info("ssl_object") is None):
            raise _no_tls(self._server.where)  # nats-py 2.17 finds it out itself
        if writer is not None and writer.get_extra_info("ssl_object") is not None:
            # nats-py makes the protocol by hand, and asyncio would warn when the server hangs up now.
            writer.transport.get_protocol()._over_ssl = True  # pyright: ignore
        if self._signature_cb is not None and "nonce" in self._server_info:
            check_nonce(self._server_info["nonce"], self._server.where)
        return super()._connect_command()


class _ClientLink(Link):
    """A link and the client that opened it."""

    def __init__(self, client: Client, where: str, info: dict[str, Any], interests: View, owner: Owner) -> None:
        super().__init__(where, info, interests, owner)
        self._client = client


@asynccontextmanager
async def cancellations_kept() -> AsyncGenerator[None]:
    """Raises `CancelledError` at the end when this task was cancelled within, and nothing came of it. On Python 3.11
    `asyncio.wait_for`, with which nats-py connects, swallows a cancellation that comes together with its result: a
    caller's timeout would be lost, and a caller that tries again and again would do so for ever."""
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    try:
        yield
    finally:
        if task.cancelling() > before:
            raise asyncio.CancelledError


async def open_link(
    server: Server,
    endpoint: Endpoint,
    interests: View,
    owner: Owner,
    *,
    name: str,
    context: ssl.SSLContext | None,
    timeout_s: float,
) -> Link:
    """A link to `server`.

    Raises:
        NotConnected: refused, silent, or not a NATS server.
        TlsRefused: no TLS, or a certificate that is not trusted.
        Unauthorized: the server does not accept the credentials, or they can't be read.
        ConfigurationError: a package that these credentials need is missing.
    """
    client = _Handshake(server)
    done = False
    try:
        async with asyncio.timeout(timeout_s), cancellations_kept():
            await client.open(endpoint, name, context, timeout_s)
        if not client.is_connected:
            raise NotConnected(f"{server.where} hung up during the handshake: look into its log")
        link = client.take_over(interests, owner)
        done = True
        return link
    except (NotConnected, Unauthorized, asyncio.CancelledError):
        raise
    except ImportError:
        raise ConfigurationError("NKEY credentials need the package nkeys: pip install nkeys") from None
    except Exception as error:
        raise _explained(error, server, timeout_s, identity=endpoint.sign is not None) from None
    finally:
        if not done:
            client.abort()


def _explained(error: Exception, server: Server, timeout_s: float, *, identity: bool) -> Exception:
    """The error of a failed attempt, with the remedy. `identity`: whether it used an identity of a realm."""
    where = server.where
    if isinstance(error, TimeoutError):
        return NotConnected(
            f"{where} did not complete the handshake within {timeout_s:.3g} s: check that it is a NATS server and not "
            "overloaded, and whether it expects TLS first (tls_first=True)"
        )
    if isinstance(error, ssl.SSLCertVerificationError) and identity and error.verify_code not in _NAMES:
        return TlsRefused(
            f"the certificate of {where} is not trusted ({error.verify_message}): this realm's authority has not "
            "signed it. Is that the server of another realm, or was the realm made anew?"
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsRefused(
            f"the certificate of {where} is not trusted ({error.verify_message}): pass tls=ssl.create_default_context("
            "cafile=...) with the authority that signed it, and use a host name that it holds"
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
    own = not identity and where.startswith(("127.", "localhost:", "[::1]:"))
    hint = "check the address, or leave the URL out: a server is started then" if own else "or check the address"
    return NotConnected(f"{where} can't be reached ({error}): start a nats-server there, {hint}")


def _no_tls(where: str) -> TlsRefused:
    return TlsRefused(
        f"{where} offers no TLS: credentials were not sent; configure tls on the server, or write nats:// to go without"
    )


def _refused(text: str, where: str, *, identity: bool) -> Exception:
    if "maximum" in text.lower():  # connections: another may end
        return NotConnected(f"{where} takes no more connections now: {text}")
    if "secure connection not available" in text.lower():
        return _no_tls(where)
    if identity and any(word in text.lower() for word in _DENIED):
        return Unauthorized(
            f"{where} refused this identity ({text}): it was revoked, or its realm knows its issuer no more: agentbus "
            "identity enroll makes a new one"
        )
    if any(word in text.lower() for word in _DENIED):
        return Unauthorized(f"{where} refused the credentials ({text}): check user and password, token or creds")
    return NotConnected(f"{where} refused the connection: {text}")
