"""The rules by which every command connects: with a realm's folder, with an identity, or anonymously.

A command waits for distant servers. If it needs an identity, it reports that, instead of using the wrong broker or
reporting a failed handshake.

The servers of a realm with identities wait for the client to start TLS, while an anonymous client waits for the
server's greeting. If a connection takes long, a second connection therefore reads the server's certificate.
"""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, nullcontext, suppress

from .._concurrency._tasks import cancel_and_wait, spawn
from ..errors import ConfigurationError, Unauthorized
from ..transports._interface import Transport
from ..transports.nats._broker_url import Endpoint, EndpointServer, servers
from ..transports.nats._transport import NatsTransport, tolerate_stalls, wait_for_slow_servers
from ._environment_credentials import IDENTITY, JOIN

GREETING_S = 1.5
"""The time after which a server that has not accepted the connection is asked for its certificate."""
_AUTHORITY = b"agentbus realm "
"""The start of the name of every realm's certificate authority."""
IDENTITY_REMEDY = (
    "To reach the realm, pass --identity FILE, or the realm's folder if the command accepts a folder. "
    "Create an identity with: agentbus identity enroll FILE --realm-dir DIR --node NAME --role operator"
)


@asynccontextmanager
async def connecting(
    transport: Transport, url: str | None, *, anonymous: bool, node: bool = False
) -> AsyncGenerator[None]:
    """Apply the rules while the block connects a transport, or starts its node. `url` is the value of ``--url``.

    A tunnel can stall for seconds, and a command with one address has no other server to move to. Such a command keeps
    its connection to a realm, unless it runs a `node`, whose leases and requests depend on noticing an outage quickly.

    Raises:
        ConfigurationError: The environment names a realm, but the command would use the embedded server.
        Unauthorized: The server needs an identity, and the command has none.
    """
    if anonymous:
        refuse_embedded_fallback(url)
    if isinstance(transport, NatsTransport):
        wait_for_slow_servers(transport)
        if url and "," not in url and not (anonymous or node):
            tolerate_stalls(transport)
    async with _detecting_secure_realm(transport) if anonymous else nullcontext():
        yield


def refuse_embedded_fallback(url: str | None) -> None:
    """Raise `ConfigurationError` if an anonymous command has no URL, although the environment names a realm."""
    if url or os.environ.get("AGENTBUS_URL"):
        return
    for variable in (JOIN, IDENTITY):
        if os.environ.get(variable, "").strip():
            raise ConfigurationError(
                f"{variable} names a realm that needs an identity, but this command cannot use that variable. To use "
                f"the embedded server instead, pass --url embedded://. {IDENTITY_REMEDY}"
            )


@asynccontextmanager
async def _detecting_secure_realm(transport: Transport) -> AsyncGenerator[None]:
    """End the block with `Unauthorized` if an anonymous transport is waiting for a server that needs an identity."""
    found: list[EndpointServer] = []

    async def probe(server: EndpointServer) -> None:
        await asyncio.sleep(GREETING_S)
        if not transport.connected and await _has_realm_certificate(server) and not (found or transport.connected):
            found.append(server)
            interruption.reschedule(0)

    addresses = servers(Endpoint(url=transport.url)) if transport.url.startswith(("nats:", "tls:")) else ()
    probes = [spawn(probe(server), f"certificate of {server.where}") for server in addresses]
    try:
        async with asyncio.timeout(None) as interruption:
            yield
    except TimeoutError:
        if not found:
            raise
        cause = f"the server at {found[0].where} needs an identity, and none was given"
        raise Unauthorized(f"{cause}. {IDENTITY_REMEDY}") from None
    finally:
        await cancel_and_wait(*probes)


async def _has_realm_certificate(server: EndpointServer) -> bool:
    """Read the certificate without verifying it. Nothing is sent, and the result only selects an error message."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with suppress(OSError, UnicodeError):
        _, writer = await asyncio.open_connection(server.host, server.port, ssl=context)
        peer: ssl.SSLObject | None = writer.get_extra_info("ssl_object")
        writer.transport.abort()
        return peer is not None and _AUTHORITY in (peer.getpeercert(binary_form=True) or b"")
    return False
