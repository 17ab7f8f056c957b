"""Chooses the server for a transport's next connection, and tries the other servers if the attempt fails.

Only the servers in the endpoint's URL get the credentials. The addresses that a cluster advertises are never used,
because a server sends that list before TLS begins, and a valid certificate for a forged name would prove nothing.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Awaitable, Callable

from ...errors import AgentBusError, NotConnected, Unauthorized
from ._broker_url import Endpoint, EndpointServer, servers
from ._connection import ConnectionOwner, NatsConnection
from ._handshake import HandshakeTimeout, TlsRefused, open_link
from ._protocol_parser import SubscriptionLookup

HANDSHAKE_S = 1.0
"""The duration of a handshake, which takes four round trips, at the longest supported round trip of 250 ms."""

_REJECTIONS: dict[type[AgentBusError], str] = {
    Unauthorized: "the broker refuses the node's credentials",
    TlsRefused: "the TLS handshake with the broker is refused",
}


class Dialer:
    """Opens the connections of one transport.

    Attributes:
        rejection: Why a server that was reachable did not accept the last attempt to connect, or an empty string.
    """

    def __init__(
        self,
        given: Endpoint,
        resolve: Callable[[], Awaitable[Endpoint]] | None,
        *,
        name: str,
        subscriptions: SubscriptionLookup,
        owner: ConnectionOwner,
        rng: random.Random,
    ) -> None:
        self.rejection = ""
        self._given = given
        self._resolve = resolve
        self._name = name
        self._subscriptions = subscriptions
        self._owner = owner
        self._rng = rng
        self._context: ssl.SSLContext | None = None
        self._handshake_s = HANDSHAKE_S  # the duration of the last successful handshake

    async def endpoint(self, timeout_s: float) -> Endpoint:
        """Return the current addresses and credentials. Raises `NotConnected`."""
        if self._resolve is None:
            return self._given
        try:
            async with asyncio.timeout(timeout_s):
                return await self._resolve()
        except TimeoutError:
            raise NotConnected(f"resolve() did not return an endpoint within {timeout_s:g} s") from None

    async def open[T](
        self,
        timeout_s: float,
        prepare: Callable[[NatsConnection, float], Awaitable[T]],
        *,
        near: str = "",
        avoid: NatsConnection | None = None,
    ) -> T:
        """Connect to the first server that accepts, and return the result of `prepare`.

        Args:
            prepare: Receives a new connection and a timeout. If it raises `NotConnected`, the next server is tried.
            near: The address to try first.
            avoid: A connection whose server is stopping. Its address is tried after the others, because it may belong
                to a load balancer.

        Raises:
            NotConnected, Unauthorized: No server has accepted the connection.
        """
        endpoint = await self.endpoint(timeout_s)
        found = list(servers(endpoint))
        self._rng.shuffle(found)
        found.sort(key=lambda server: (avoid is not None and server.where == avoid.where, server.where != near))
        # The servers share the time, so that a silent server is soon skipped. But each needs time for a handshake.
        needed_s = max(1.0, 2 * self._handshake_s)
        timeout_s = max(min(needed_s, timeout_s), timeout_s / len(found))
        refusals: list[NotConnected | Unauthorized] = []
        for server in found:
            try:
                prepared = await prepare(await self._connect(server, endpoint, timeout_s), timeout_s)
                self.rejection = ""
                return prepared
            except (NotConnected, Unauthorized) as error:
                refusals.append(error)
        self.rejection = next((_REJECTIONS[type(each)] for each in refusals if type(each) in _REJECTIONS), "")
        # Report a permanent error only if no server gave a temporary error.
        refusals.sort(key=lambda error: (error.retryable, isinstance(error, HandshakeTimeout)), reverse=True)
        raise refusals[0]

    async def _connect(self, server: EndpointServer, endpoint: Endpoint, timeout_s: float) -> NatsConnection:
        context = endpoint.tls
        if server.secure and context is None:
            context = self._context = self._context or ssl.create_default_context()
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        link = await open_link(
            server, endpoint, self._subscriptions, self._owner, name=self._name, context=context, timeout_s=timeout_s
        )
        self._handshake_s = loop.time() - started_s
        return link
