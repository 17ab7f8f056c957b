"""The address and credentials of a NATS broker, and the parsing of its URL.

All values are frozen. No `repr` and no error message contains a secret.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import SplitResult, unquote, urlsplit

from ...errors import ConfigurationError, UnknownScheme

DEFAULT_PORT = 4222


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The address of a broker, and the credentials for it. These credentials override any in the URL.

    Attributes:
        url: ``nats://host:port`` or ``tls://host:port``, optionally with percent-encoded ``user:password@`` or
            ``token@`` before the host. Separate the servers of a cluster with commas.
        user: The user name, which is used with `password`.
        password: The password of `user`.
        token: An authentication token, instead of a user and password.
        creds_file: The path of a ``.creds`` file with a JWT and its seed. It is read for each connection attempt, and
            requires the ``nkeys`` package.
        nkey_seed: An NKEY seed. It requires the ``nkeys`` package.
        jwt: A user JWT, which is used with `sign`.
        sign: Signs the server's nonce, so that the key can be stored elsewhere.
        tls: The TLS context that verifies the server and holds the client certificate. Setting it requires TLS.
        tls_first: Whether the server expects the TLS handshake before it sends INFO (``handshake_first``).
        tls_hostname: The name that the server's certificate must contain, if it differs from the URL's host.
    """

    url: str = field(repr=False)
    user: str = ""
    password: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    creds_file: str = ""
    nkey_seed: str = field(default="", repr=False)
    jwt: str = field(default="", repr=False)
    sign: Callable[[bytes], bytes] | None = field(default=None, repr=False)
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    tls_first: bool = False
    tls_hostname: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointServer:
    """One server of an endpoint. If `secure` is set, nothing may be sent to the server without TLS."""

    host: str
    port: int
    secure: bool
    user: str = ""
    password: str = field(default="", repr=False)
    token: str = field(default="", repr=False)

    @property
    def where(self) -> str:
        """The address as ``host:port``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """The address without credentials."""
        return f"{'tls' if self.secure else 'nats'}://{self.where}"


def servers(endpoint: Endpoint) -> tuple[EndpointServer, ...]:
    """Return the servers in an endpoint's URL, in order.

    An entry without a scheme takes the scheme of the last entry that has one, and that entry's credentials unless it
    has its own.

    Raises:
        UnknownScheme: The scheme is neither ``nats`` nor ``tls``.
        ConfigurationError: The URL has no valid host and port.
    """
    scheme, credentials = "nats", ""
    found: list[EndpointServer] = []
    for part in filter(None, (text.strip() for text in endpoint.url.split(","))):
        if "://" in part:
            scheme, _, address = part.partition("://")
            credentials = "".join(address.rpartition("@")[:2])
            if scheme not in ("nats", "tls"):
                raise UnknownScheme(f"scheme {scheme!r} is not NATS: write nats://host:port or tls://host:port")
        found.append(
            _server(endpoint, part if "://" in part else f"{scheme}://{'' if '@' in part else credentials}{part}")
        )
    if not found:
        raise ConfigurationError("a NATS URL is empty: write nats://host:port")
    return tuple(found)


def _server(endpoint: Endpoint, url: str) -> EndpointServer:
    host, port, parts = _split(url)
    name = unquote(parts.username or "")
    word = unquote(parts.password or "")
    lone = bool(name) and parts.password is None
    own = bool(endpoint.user or endpoint.token or endpoint.creds_file or endpoint.nkey_seed or endpoint.jwt)
    return EndpointServer(
        host=host,
        port=port,
        secure=parts.scheme == "tls" or endpoint.tls is not None or endpoint.tls_first,
        user=endpoint.user if own or lone else name,
        password=endpoint.password if own or lone else word,
        token=endpoint.token if own or not lone else name,
    )


def _split(url: str) -> tuple[str, int, SplitResult]:
    """Return the host, port and parts of a URL. Errors of `urlsplit` are replaced, because they quote the password."""
    try:
        parts = urlsplit(url)
        host = parts.hostname
    except ValueError:
        host = parts = None
    if not host or parts is None:
        raise ConfigurationError(
            "a NATS URL has no host. Write nats://host:port, and percent-encode any user and password."
        )
    try:
        return host, parts.port or DEFAULT_PORT, parts
    except ValueError:
        text = "the port of a NATS URL must be a number from 1 to 65535, as in nats://host:4222"
        raise ConfigurationError(f"{text}; in a password, write / as %2F, ? as %3F and # as %23") from None
