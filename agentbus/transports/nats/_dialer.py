"""Chooses the server for a transport's next connection, and tries the others if that server does not accept."""

from __future__ import annotations

import asyncio
import random
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import TypeVar

from ...errors import AgentBusError, ConfigurationError, NotConnected, Unauthorized
from ._broker_url import Endpoint, EndpointServer, servers
from ._connection import ConnectionOwner, NatsConnection
from ._handshake import TlsRefused, open_link
from ._protocol_parser import SubscriptionLookup

T = TypeVar("T")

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

    async def endpoint(self, timeout_s: float) -> Endpoint:
        """Return the current addresses and credentials. Raises `NotConnected`."""
        if self._resolve is None:
            return self._given
        try:
            async with asyncio.timeout(timeout_s):
                return await self._resolve()
        except TimeoutError:
            raise NotConnected(f"resolve() did not return an endpoint within {timeout_s:g} s") from None

    async def open(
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
                to a load balancer. The last resort is one of the addresses that this server advertises.

        Raises:
            NotConnected, Unauthorized: No server has accepted the connection.
        """
        endpoint = await self.endpoint(timeout_s)
        found = list(servers(endpoint))
        self._rng.shuffle(found)
        found.sort(key=lambda server: (avoid is not None and server.where == avoid.where, server.where != near))
        routes = [(server, endpoint) for server in found]
        if avoid is not None and (advertised := list(_advertised(avoid, found, endpoint))):
            routes.append(self._rng.choice(advertised))  # Only one, because a firewall may let each attempt time out.
        timeout_s = max(min(1.0, timeout_s), timeout_s / len(routes))
        refusals: list[NotConnected | Unauthorized] = []
        for server, settings in routes:
            try:
                prepared = await prepare(await self._connect(server, settings, timeout_s), timeout_s)
                self.rejection = ""
                return prepared
            except (NotConnected, Unauthorized) as error:
                refusals.append(error)
        self.rejection = next((_REJECTIONS[type(each)] for each in refusals if type(each) in _REJECTIONS), "")
        # Report a permanent error only if no server gave a temporary error.
        refusals.sort(key=lambda error: error.retryable, reverse=True)
        raise refusals[0]

    async def _connect(self, server: EndpointServer, endpoint: Endpoint, timeout_s: float) -> NatsConnection:
        context = endpoint.tls
        if server.secure and context is None:
            context = self._context = self._context or ssl.create_default_context()
        return await open_link(
            server, endpoint, self._subscriptions, self._owner, name=self._name, context=context, timeout_s=timeout_s
        )


def _advertised(
    link: NatsConnection, listed: Sequence[EndpointServer], endpoint: Endpoint
) -> Iterator[tuple[EndpointServer, Endpoint]]:
    """Yield the servers that only the cluster lists. They get the credentials and TLS settings of the last listed."""
    model = listed[-1]
    for address in link.cluster_addresses:
        try:
            peer = servers(Endpoint(url=address))[0]
        except ConfigurationError:
            continue
        if all(peer.where != each.where for each in listed):
            # By default, a cluster advertises IP addresses, whereas its certificates contain the name in the URL.
            name = model.host if _is_ip_address(peer.host) and not _is_ip_address(model.host) else ""
            settings = replace(endpoint, tls_hostname=endpoint.tls_hostname or name)
            yield replace(model, host=peer.host, port=peer.port), settings


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
