"""The core of the in-memory broker, which routes the messages of each loop iteration to their receivers.

Invariants:

* No message is delivered during a call to a transport's method.
* One callback in the next loop iteration delivers all messages of this iteration, in the order in which they were sent.
* Without faults and an observer, a message needs no task, timer or heap entry.
* The router keeps no strong reference to an event loop.

Reference: the routing of a single nats-server without accounts.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from random import Random
from weakref import ref

from ...errors import StorageFailed
from ...observability._loggers import get_logger, traced
from .._demand import demand_of
from .._interface import (
    NO_RESPONDERS,
    ConsumerSpec,
    Headers,
    Job,
    Position,
    Stored,
    StoredMessage,
    StreamSpec,
    StreamState,
)
from .._stream_specs import AMONG, EXPECTED, MESSAGE_ID, TTL, DetailedPosition, WriteRefused
from ._connection import BROKER, MESSAGE_BYTES, MemoryConnection, Observer, header_bytes
from ._consumer import MemoryJob, MemoryTakeover, PullSubscription, SettlementKind, UnsettledDelivery
from ._faulty_network import FaultyNetwork, InFlightMessage
from ._ordered_consumer import FollowerMessage, MemoryOrderedConsumer
from ._storage_faults import STALE_S, FaultyStorage, StorageFaults
from ._stream import AppendRequest
from ._stream_registry import StreamRegistry
from ._subscription_trie import MemorySubscription, SubjectRoute, SubscriptionTrie
from ._uplinks import Uplinks

log = get_logger("agentbus.memory")

LOG_EVERY_S = 1.0
"""The minimum seconds between two log lines about failed receivers of one connection. All failures are counted."""
Message = tuple[MemoryConnection, str, bytes, str, Headers | None]
Control = tuple[int, MemoryConnection, bool, bool, int, Callable[[], None]]
"""An operation at the broker: its position among the iteration's messages, its connection, whether loss applies,
whether it is never held or dropped, the bytes of its payload, and the function to call."""


class MessageRouter:
    """Routes live messages and jobs between the connections of one broker.

    Attributes:
        running: False while the broker is stopped.
        routes: The subscriptions of all connections.
        network: The faults, and the messages in flight.
        uplinks: The messages in flight to the broker. Like all faults, they are bypassed while the network is calm.
        unreachable: The names of the connections that cannot connect.
    """

    def __init__(self, rng: Random, max_waiting: int, observer: Observer | None) -> None:
        self.running = True
        self._context = copy_context()  # receivers must not inherit a sender's context variables
        self.routes = SubscriptionTrie()
        self.network = FaultyNetwork(rng, max_waiting, observer)
        self.uplinks = Uplinks(self.network.weather.generator, self._arrive_later)
        self.unreachable: set[str] = set()
        self._storage = StreamRegistry(_unix_time)
        self._faulty = FaultyStorage(rng, self.later)
        self._queue: list[Message] = []
        self._controls: list[Control] = []
        self._senders: list[MemoryConnection] = []
        self._scheduled = False
        self._jobs_due = False
        self._timer: tuple[float, ref[asyncio.TimerHandle]] | None = None

    @property
    def storage(self) -> StreamRegistry:
        """The streams and consumers."""
        return self._storage

    @property
    def has_messages_in_flight(self) -> bool:
        """Whether a slow link is carrying a message to or from the broker."""
        return self.network.next_due is not None or not self.uplinks.is_empty

    # Messages from connections.

    def accept(self, message: Message, size: int) -> None:
        """Queue a live message for delivery in the next loop iteration."""
        link = message[0]
        if not link.queued:
            self._senders.append(link)
        link.queued += size
        self._queue.append(message)
        if not self._scheduled:
            self._schedule()

    def control(
        self,
        link: MemoryConnection,
        at_broker: Callable[[], None],
        *,
        loss: bool = False,
        surely: bool = False,
        size: int = 0,
    ) -> None:
        """Run an operation at the broker after the connection's earlier messages.

        With `surely`, the network never holds or drops it. `size` is the number of bytes in its payload.
        """
        self._controls.append((len(self._queue), link, loss, surely, size, at_broker))
        if not self._scheduled:
            self._schedule()

    def answer(self, link: MemoryConnection, arrived: Callable[[], None], *, loss: bool = False) -> None:
        """Run a callback at the connection, after all earlier deliveries to it."""
        if self.network.calm:
            arrived()
        else:
            parcel = InFlightMessage("answer", BROKER, link, "", b"", MESSAGE_BYTES, arrived)
            self.network.carry(parcel, _now(), live=False, loss=loss)

    def reachable(self, link: MemoryConnection) -> bool:
        """Whether the connection can currently reach the broker."""
        return self.running and link.name not in self.unreachable and not self.network.weather.apart(link.name, BROKER)

    def thaw(self, link: MemoryConnection, fault: str = "freeze") -> None:
        """Release a connection's held messages in the next loop iteration, unless another fault holds them too."""
        link.holds.discard(fault)
        asyncio.get_running_loop().call_soon(self._thaw, link, context=self._context)

    def cut(self, link: MemoryConnection, reason: str) -> None:
        """Break a connection, and drop its messages in both directions."""
        self.network.cut(link, reason)
        for _ in range(self.uplinks.discard(link)):
            self.network.drop(reason, link, link.name, BROKER, "", b"")

    def stop(self) -> None:
        """Stop the broker, and discard all live messages and subscriptions."""
        self.running = False
        self._queue.clear()
        self._controls.clear()
        self.uplinks.clear()
        self.routes.clear()

    def set_storage_faults(self, faults: StorageFaults) -> None:
        """Replace the faults of all streams."""
        self._faulty.faults = faults
        for stream in self._storage.streams:
            stream.past_s = STALE_S if faults.stale_read else 0.0

    def later(self, delay_s: float, at_broker: Callable[[], None]) -> None:
        """Set a timer that belongs to the broker, and not to the simulated process of the caller."""
        asyncio.get_running_loop().call_later(delay_s, at_broker, context=self._context)

    def _arrive_later(self, delay_s: float, at_broker: Callable[[], None]) -> None:
        def arrive() -> None:
            at_broker()
            self.jobs_changed()

        self.later(delay_s, arrive)

    # Durable operations, which must be called through `control`.

    def ensure_stream(self, spec: StreamSpec) -> None:
        """Create or update a stream. Raises `StorageFailed`."""
        self._storage.ensure_stream(spec, _now())
        self.routes.set_streams(self._storage.streams)
        self.set_storage_faults(self._faulty.faults)
        self.jobs_changed()

    def store(self, link: MemoryConnection, batch: Sequence[tuple[str, bytes, Headers]]) -> tuple[Stored, ...]:
        """Store messages atomically, and deliver them to live subscribers.

        Returns an empty tuple if no stream captures them. Raises `StorageFailed`.
        """
        routes = [self.routes.find(subject) for subject, _, _ in batch]
        streams = {stream.spec.name: stream for route in routes for stream in route.streams}
        if not streams:
            return ()
        (stream, *others) = streams.values()
        if others or not all(route.streams for route in routes):
            raise WriteRefused("all subjects of a batch must belong to one stream")
        if len(batch) > 1 and not stream.spec.batches:
            raise WriteRefused(f"stream {stream.spec.name} does not accept batches. Create it with batches=True")
        appends = [_append(*message) for message in batch]

        def commit() -> tuple[Stored, ...]:
            stored = stream.store(appends, _now())
            for (subject, body, headers), one in zip(batch, stored, strict=True):
                self.network.tell("store", link.name, stream.spec.name, subject, body, str(one.sequence))
                self._spread((link, subject, body, "", headers), self.routes.find(subject))
            self._jobs_due = True
            return stored

        def commit_late() -> None:
            with suppress(StorageFailed):  # the writer learns of a refusal when it repeats the write
                commit()
            self.jobs_changed()

        self._faulty.admit(appends, commit_late)
        return commit()

    def last(self, stream: str, subject: str, *, confirmed: bool = False) -> StoredMessage | None:
        """See `Transport.last`. A read that is not `confirmed` may be stale."""
        if not confirmed and (staleness_s := self._faulty.staleness_s()):
            return self._storage.last_at(stream, subject, _now() - staleness_s, _now())
        return self._storage.last(stream, subject, _now())

    def after(self, stream: str, subject: str, sequence: int) -> StoredMessage | None:
        """See `Transport.after`."""
        return self._storage.after(stream, subject, sequence, _now())

    def subjects(self, stream: str, pattern: str) -> Mapping[str, int]:
        """See `Transport.subjects`."""
        return self._storage.subjects(stream, pattern, _now())

    def purge(self, stream: str, subject: str, before: int | None) -> int:
        """See `Transport.purge`."""
        return self._storage.purge(stream, subject, before, _now())

    def state(self, stream: str) -> StreamState:
        """See `Inspecting.stream_state`."""
        return self._storage.state(stream, _now())

    def position(self, stream: str, consumer: str) -> Position:
        """See `Inspecting.consumer_position`."""
        return self._storage.position(stream, consumer, _now())

    def positions(self, stream: str) -> dict[str, DetailedPosition]:
        """See `Listing.consumer_positions`."""
        return self._storage.positions(stream, _now())

    def delete(self, stream: str, sequence: int) -> bool:
        """See `Inspecting.delete_message`."""
        return self._storage.delete(stream, sequence, _now())

    def follow(
        self,
        stream: str,
        filters: Sequence[str],
        link: MemoryConnection,
        receiver: Callable[[StoredMessage], None],
        after: int | None,
    ) -> MemoryOrderedConsumer:
        """See `Transport.follow`."""
        following = self._storage.follow(stream, filters, link, receiver, after)
        self.jobs_changed()
        return following

    def attach(self, spec: ConsumerSpec, link: MemoryConnection, receiver: Callable[[Job], None]) -> PullSubscription:
        """Subscribe a connection to a consumer. Raises `StorageFailed`."""
        pull = self._storage.attach(spec, link, receiver)
        pull.demand = demand_of(spec)
        pull.demand.pull = self.jobs_changed
        pull.demand.takeover = MemoryTakeover(pull, self.settle)
        self.jobs_changed()
        return pull

    def detach(self, link: MemoryConnection) -> None:
        """Stop all consumers and followers of a connection."""
        self._storage.detach(link)
        self.jobs_changed()

    def settle(self, delivery: UnsettledDelivery, settlement: SettlementKind, delay_s: float) -> None:
        """Send a job's settlement to the broker. It is lost if the connection is down."""
        link = delivery.pull.link
        if link.up:
            self.control(link, partial(self._settle, delivery, settlement, delay_s), loss=True)
        if settlement is not SettlementKind.PROGRESS:
            self._free_slot(delivery)

    def _free_slot(self, delivery: UnsettledDelivery) -> None:
        delivery.pull.held.discard(delivery.entry.sequence)
        self.jobs_changed()

    def redeliver(self, link: MemoryConnection, address: str) -> None:
        """See `Redelivering.redeliver`."""

        def arrive() -> None:
            self._storage.redeliver(address, _now())
            self._jobs_due = True

        if link.up:
            self.control(link, arrive, loss=True)

    def jobs_changed(self) -> None:
        """Schedule a check for jobs to deliver."""
        self._jobs_due = True
        if not self._scheduled:
            self._schedule()

    def _thaw(self, link: MemoryConnection) -> None:
        if not link.holds:
            self.network.thaw(link)
        self.jobs_changed()

    # The work of each loop iteration.

    def _schedule(self) -> None:
        self._scheduled = True
        asyncio.get_running_loop().call_soon(self._drain, context=self._context)

    def _drain(self) -> None:
        queue, self._queue = self._queue, []
        controls, self._controls = self._controls, []
        self._scheduled = False
        for link in self._senders:
            link.queued = 0
        self._senders.clear()
        calm, start = self.network.calm, 0
        deliver = self._deliver if calm else self._enter
        for position, link, loss, surely, size, at_broker in controls:
            deliver(queue[start:position])
            start = position
            if calm:
                at_broker()
            elif surely:
                self.uplinks.carry(link, MESSAGE_BYTES, at_broker)
            else:
                transmit = partial(self.uplinks.carry, link, MESSAGE_BYTES + size, at_broker)
                self.network.enter(link, "", b"", MESSAGE_BYTES, loss, transmit)
        deliver(queue[start:] if start else queue)
        timed = bool(controls) or self._jobs_due
        if self._jobs_due:
            self._deliver_jobs()
        if not self.network.calm:
            self.network.release(_now())
            timed = True
        if timed:
            self._set_timer()

    def _deliver(self, queue: list[Message]) -> None:
        cache, find = self.routes.cache, self.routes.find
        for message in queue:
            _, subject, body, reply, headers = message
            route = cache.get(subject) or find(subject)
            if not route.simple:
                self._route(message, route)
                continue
            for interest in route.everybody:
                if interest.active:
                    try:
                        interest.receiver(subject, body, reply, headers)
                    except Exception as error:
                        _receiver_failed(interest.link, subject, error)

    def _enter(self, queue: list[Message]) -> None:
        for message in queue:
            link, subject, body, _, headers = message
            size = MESSAGE_BYTES + len(body) + (header_bytes(headers) if headers else 0)
            self.network.tell("send", link.name, "", subject, body)
            transmit = partial(self.uplinks.carry, link, size, lambda m=message: self._route(m, self.routes.find(m[1])))
            self.network.enter(link, subject, body, size, False, transmit)

    def _route(self, message: Message, route: SubjectRoute) -> None:
        link, reply = message[0], message[3]
        if route.streams:
            self._record_live(message, route)
        self._spread(message, route)
        if reply and not route.heard:
            reply_route = self.routes.find(reply)
            own = next((i for i in reply_route.everyone if i.link is link), None)
            if own is not None:
                self._hand(BROKER, (link, reply, b"", "", NO_RESPONDERS), own)

    def _spread(self, message: Message, route: SubjectRoute) -> None:
        for interest in route.plain:
            self._hand(message[0].name, message, interest)
        for group in route.groups:
            members = [member for member in group if member.active]
            if members:
                rng = self.network.weather.generator("queue", members[0].pattern, members[0].queue)
                self._hand(message[0].name, message, members[int(rng.random() * len(members))])

    def _hand(self, source: str, message: Message, interest: MemorySubscription) -> None:
        if self.network.calm:
            self._receive(message, interest)
            return
        _, subject, body, _, headers = message
        size = MESSAGE_BYTES + len(body) + (header_bytes(headers) if headers else 0)
        arrived = partial(self._receive, message, interest)
        parcel = InFlightMessage("deliver", source, interest.link, subject, body, size, arrived)
        self.network.carry(parcel, _now(), live=True)

    def _receive(self, message: Message, interest: MemorySubscription) -> None:
        if interest.active:
            _, subject, body, reply, headers = message
            try:
                interest.receiver(subject, body, reply, headers)
            except Exception as error:
                _receiver_failed(interest.link, subject, error)

    # Streams and jobs.

    def _record_live(self, message: Message, route: SubjectRoute) -> None:
        """Store and acknowledge a live message to a stream's subject, as JetStream does."""
        link, subject, body, reply, headers = message
        (stream,) = route.streams
        try:
            (stored,) = stream.store([_append(subject, body, headers)], _now())
        except StorageFailed as error:
            log.warning("a live message was not stored", subject=subject, error=str(error))
            return
        self.network.tell("store", link.name, stream.spec.name, subject, body, str(stored.sequence))
        self._jobs_due = True
        if reply:
            ack: dict[str, object] = {"stream": stored.stream, "seq": stored.sequence}
            if stored.duplicate:
                ack["duplicate"] = True
            self._spread((link, reply, json.dumps(ack).encode(), "", None), self.routes.find(reply))

    def _settle(self, delivery: UnsettledDelivery, settlement: SettlementKind, delay_s: float) -> None:
        name, entry = delivery.pull.link.name, delivery.entry
        self.network.tell("settle", name, BROKER, entry.subject, b"", f"{entry.sequence} {settlement.value}")
        delivery.pull.consumer.settle(delivery, settlement, delay_s, _now())
        self._jobs_due = True

    def _deliver_jobs(self) -> None:
        self._jobs_due = False
        if not self.running:
            return
        now = _now()
        for delivery in self._storage.due(now, self._can_pull):
            arrived = partial(self._receive_job, delivery)
            if self.network.calm:
                arrived()
                continue
            entry, link = delivery.entry, delivery.pull.link
            lost = partial(self._free_slot, delivery)
            parcel = InFlightMessage(
                "job", BROKER, link, entry.subject, entry.body, entry.size + MESSAGE_BYTES, arrived, lost
            )
            self.network.carry(parcel, now, live=False)
        follower_message = None
        for follower_message in self._storage.told(now, self._can_pull):
            if self.network.calm:
                self._deliver_to_follower(follower_message)
                continue
            message, link = follower_message.message, follower_message.following.link
            size, arrived = len(message.body) + MESSAGE_BYTES, partial(self._receive_late, follower_message)
            parcel = InFlightMessage("follow", BROKER, link, message.subject, message.body, size, arrived)
            self.network.carry(parcel, now, live=False)
        if follower_message is not None and self._storage.behind():
            self.jobs_changed()  # continue in the next loop iteration, so that other work can run

    def _can_pull(self, link: MemoryConnection) -> bool:
        return link.up and self.reachable(link)

    def _receive_job(self, delivery: UnsettledDelivery) -> None:
        pull = delivery.pull
        if pull.active and pull.link.up:
            try:
                pull.receiver(MemoryJob(delivery, self.settle))
            except Exception as error:
                _receiver_failed(pull.link, delivery.entry.subject, error)

    def _deliver_to_follower(self, follower_message: FollowerMessage) -> None:
        following = follower_message.following
        if following.arrived(follower_message):
            try:
                following.receiver(follower_message.message)
            except Exception as error:
                _receiver_failed(following.link, follower_message.message.subject, error)

    def _receive_late(self, follower_message: FollowerMessage) -> None:
        self._deliver_to_follower(follower_message)
        if follower_message.following.behind:  # its window was full, and has room again
            self.jobs_changed()

    # A single timer serves the next arrival or the next redelivery.

    def _set_timer(self) -> None:
        arrival, redelivery = self.network.next_due, self._storage.next_deadline() if self.running else None
        due = arrival if redelivery is None or (arrival is not None and arrival <= redelivery) else redelivery
        if self._timer is not None:
            at, handle = self._timer
            if at == due:
                return
            self._timer = None
            waiting = handle()
            if waiting is not None:
                waiting.cancel()
        if due is not None:
            self._timer = (due, ref(asyncio.get_running_loop().call_at(due, self._timer_due, context=self._context)))

    def _timer_due(self) -> None:
        self._timer = None
        self.jobs_changed()


def _append(subject: str, body: bytes, headers: Headers | None) -> AppendRequest:
    """Read the storage options of a message from its headers."""
    marks = headers or {}
    expected, ttl = marks.get(EXPECTED), marks.get(TTL)
    return AppendRequest(
        subject=subject,
        body=body,
        headers=headers,
        header_size=header_bytes(headers) if headers else 0,
        message_id=marks.get(MESSAGE_ID, ""),
        expected=None if expected is None else int(expected),
        among=marks.get(AMONG, ""),
        ttl_s=None if ttl is None else float(ttl.removesuffix("s")),
    )


def _now() -> float:
    return asyncio.get_running_loop().time()


def _unix_time(now: float) -> float:
    """Convert the current loop time. The loop of a simulation has the Unix time of its start as `epoch_s`."""
    epoch_s = getattr(asyncio.get_running_loop(), "epoch_s", None)
    return time.time() if epoch_s is None else epoch_s + now


def _receiver_failed(link: MemoryConnection, subject: str, error: Exception) -> None:
    link.receiver_failures += 1
    now = _now()
    if now >= link.next_log_s:
        link.next_log_s = now + LOG_EVERY_S
        total = link.receiver_failures
        log.error("a receiver raised", connection=link.name, subject=subject, failures=total, **traced(error))
