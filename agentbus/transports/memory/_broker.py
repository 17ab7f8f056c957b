"""The public interface of the in-memory broker: connections, fault injection, and brokers that are shared by name.

Time comes from the running event loop, randomness from the given generator, and message order from the order of
arrival. The same seed therefore gives the same history. A named broker belongs to one event loop, and ends with that
loop. Without faults, the broker behaves as `agentbus.transport` describes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from random import Random
from typing import Protocol
from weakref import WeakKeyDictionary

from ...errors import ConfigurationError
from .._interface import Receiver
from ._connection import BROKER, MemoryConnection, Observer
from ._faulty_network import LinkFaults
from ._router import MessageRouter
from ._storage_faults import StorageFaults
from ._subscription_trie import MemorySubscription

_named: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[str, MemoryBroker]] = WeakKeyDictionary()


class BrokerClient(Protocol):
    """The callbacks through which the broker notifies a transport."""

    @property
    def link(self) -> MemoryConnection: ...

    def link_lost(self, reason: str) -> None:
        """Called when the broker has stopped."""
        ...

    def link_back(self) -> None:
        """Called when the broker is back.

        The transport must restore its subscriptions before it counts as connected.
        """
        ...

    def vanish(self) -> None:
        """Simulate the death of the process, by closing without any notifications."""
        ...


class MemoryBroker:
    """An in-process broker for the connections of one event loop.

    It injects faults as a `Simulation` does. Its members are the names of connections, and ``broker``.

    Args:
        name: The part of the URL after ``memory://``.
        rng: The source of randomness for queue groups, faults and reconnects. By default, the system seeds it.
        max_payload: The maximum size of a message's body and headers, in bytes.
        max_waiting: The maximum number of bytes that may be queued for one connection in each direction. Above this
            limit, incoming messages are dropped and counted as "slow consumer", and sending raises `NotConnected`.
        reconnect_s: The minimum and maximum seconds from `start_broker` until a connection is restored.
        on_event: Is called in order for each event, such as a new connection or a dropped message. It slows down every
            message.
    """

    def __init__(
        self,
        name: str = "",
        *,
        rng: Random | None = None,
        max_payload: int = 1 << 20,
        max_waiting: int = 64 << 20,
        reconnect_s: tuple[float, float] = (0.0, 0.0),
        on_event: Observer | None = None,
    ) -> None:
        self.name = name
        self.max_payload = max_payload
        self.max_waiting = max_waiting
        self.exchange = MessageRouter(rng or Random(), max_waiting, on_event)
        self._reconnect_s = reconnect_s
        self._network = self.exchange.network
        self._connections: dict[MemoryConnection, BrokerClient] = {}
        self._subscriptions = 0
        self._names = 0
        self._waiters: dict[asyncio.Future[None], None] = {}

    @classmethod
    def named(cls, name: str) -> MemoryBroker:
        """Return the broker for ``memory://NAME`` in the running event loop."""
        for loop in [loop for loop in _named if loop.is_closed()]:
            del _named[loop]
        brokers = _named.setdefault(asyncio.get_running_loop(), {})
        if name not in brokers:
            brokers[name] = MemoryBroker(name)
        return brokers[name]

    @property
    def running(self) -> bool:
        """False between `stop_broker` and `start_broker`."""
        return self.exchange.running

    # For transports.

    def new_name(self) -> str:
        """Generate a name for a connection that has none."""
        self._names += 1
        return f"connection-{self._names}"

    def new_interest(
        self,
        link: MemoryConnection,
        pattern: str,
        queue: str,
        receiver: Receiver,
        forget: Callable[[MemorySubscription], None],
    ) -> MemorySubscription:
        """Create a subscription. The subscription is in the routing table while its transport is connected."""
        self._subscriptions += 1
        return MemorySubscription(link, self._subscriptions, pattern, queue, receiver, forget)

    def admit(self, connection: BrokerClient) -> None:
        """Register a connection, and mark it as connected."""
        link = connection.link
        self._connections[link] = connection
        link.up = True
        self._network.tell("connect", link.name)
        self.exchange.jobs_changed()

    def dismiss(self, link: MemoryConnection, reason: str) -> None:
        """Remove a connection. Its unacknowledged messages are redelivered after `ConsumerSpec.ack_wait_s`."""
        if self._connections.pop(link, None) is not None:
            self._network.cut(link, reason)
            self._network.tell("close", link.name, why=reason)
        self.exchange.detach(link)

    async def changed(self) -> None:
        """Wait for the next `start_broker`, `partition` or `heal`."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            self._waiters.pop(waiter, None)

    # Faults.

    def link(
        self,
        *members: str,
        delay_s: tuple[float, float] = (0.0, 0.0),
        loss: float = 0.0,
        duplicate: float = 0.0,
        reorder: float = 0.0,
    ) -> None:
        """See `Simulation.link`."""
        faults = LinkFaults(delay_s=delay_s, loss=loss, duplicate=duplicate, reorder=reorder)
        self._network.weather.link(members, faults)
        self._network.tell("link", "-".join(members), why=repr(faults))

    def storage_faults(
        self,
        *,
        late_write: float = 0.0,
        undecided: float = 0.0,
        stale_read: float = 0.0,
        delay_s: tuple[float, float] = (1.0, 45.0),
    ) -> None:
        """See `Simulation.storage_faults`."""
        faults = StorageFaults(late_write=late_write, undecided=undecided, stale_read=stale_read, delay_s=delay_s)
        self.exchange.set_storage_faults(faults)
        self._network.tell("link", BROKER, why=repr(faults))

    def partition(self, *groups: Collection[str]) -> None:
        """See `Simulation.partition`."""
        self._network.weather.partition(groups)
        self._network.tell("partition", BROKER, why=" | ".join(",".join(sorted(group)) for group in groups))
        self._changed()

    def heal(self) -> None:
        """End the partition. Faults that were set with `link` remain."""
        self._network.weather.heal()
        self._network.tell("heal", BROKER)
        self._changed()
        self._reconnect(0.0, 0.0)

    def freeze(self, name: str) -> None:
        """Pause all traffic of a connection until `thaw`. Up to `max_waiting` bytes are queued in each direction."""
        for link in self._links(name):
            self._network.freeze(link)
            self._network.tell("freeze", link.name)

    def thaw(self, name: str) -> None:
        """Resume the traffic of a frozen connection, in order, from the next loop iteration."""
        for link in self._links(name):
            self._network.tell("thaw", link.name)
            self.exchange.thaw(link)

    def crash(self, name: str) -> None:
        """End a connection at once, as if its process had died. Messages are redelivered as after `dismiss`."""
        for link in self._links(name):
            self._network.tell("crash", link.name)
            self._connections[link].vanish()

    def stop_broker(self) -> None:
        """Disconnect everybody. Live messages in flight are lost, but streams and consumer positions are kept."""
        if not self.running:
            return
        self._network.tell("stop", BROKER)
        self.exchange.stop()
        for link, connection in list(self._connections.items()):
            self._network.cut(link, "broker stopped")
            connection.link_lost("the broker has stopped")

    def start_broker(self) -> None:
        """Start the broker again. Connections and their subscriptions are restored after `reconnect_s`."""
        if self.running:
            return
        self.exchange.running = True
        self._network.tell("start", BROKER)
        self._reconnect(*self._reconnect_s)
        self._changed()

    @property
    def dropped(self) -> dict[str, int]:
        """The number of messages that faults have dropped, by reason.

        `MemoryTransport.link` has per-connection counts.
        """
        return dict(self._network.dropped)

    def _make_reachable(self, name: str) -> None:
        self.exchange.unreachable.discard(name)
        self._reconnect(*self._reconnect_s)
        self._changed()

    def _reconnect(self, low_s: float, high_s: float) -> None:
        if self.running:
            for connection in self._connections.values():
                if not connection.link.up:
                    rng = self._network.weather.generator("reconnect", connection.link.name)
                    delay_s = low_s if low_s == high_s else rng.uniform(low_s, high_s)
                    self.exchange.later(delay_s, connection.link_back)

    def _links(self, name: str) -> list[MemoryConnection]:
        links = [link for link in self._connections if link.name == name]
        if not links:
            known = ", ".join(link.name for link in self._connections) or "none"
            raise ConfigurationError(f"no connection {name!r} at this broker. The connections are: {known}")
        return links

    def _changed(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self.exchange.jobs_changed()
