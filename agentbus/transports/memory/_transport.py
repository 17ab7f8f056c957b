"""The in-memory transport, which provides NATS semantics inside one process for tests, simulations and small programs.

It gives the guarantees of `agentbus.transport`, and passes the same conformance kit as the NATS transport. No receiver
runs during a call to the transport. Deadlines use the time of the running event loop, which may be virtual.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NoReturn

from ..._support._storage_defaults import STORAGE_S
from ..._support._subjects import check_sent, check_subject
from ...errors import AgentBusError, Closed, NotConnected, PayloadTooLarge, StorageFailed
from .._interface import (
    ConsumerSpec,
    Headers,
    Job,
    LinkState,
    LinkWatcher,
    Position,
    Receiver,
    Stored,
    StoredMessage,
    StreamSpec,
    StreamState,
    Write,
)
from .._stream_specs import DetailedPosition, WriteRefused, stamped, stamped_batch
from ._broker import MemoryBroker
from ._connection import MESSAGE_BYTES, MemoryConnection, header_bytes
from ._consumer import PullSubscription
from ._ordered_consumer import MemoryOrderedConsumer
from ._pending_reply import PendingReply
from ._storage_faults import Undecided
from ._subscription_trie import MemorySubscription

HIGH_WATER = 1 << 20
"""A transport is congested if more than this many sent bytes have not reached the broker yet."""
STORE_TRY_S = 1.0
"""The timeout of one attempt at a stream operation, in seconds."""
RESOLUTION_S = 1e-6
"""Shorter waits are skipped. A loop's timer may fire this many seconds early, so virtual time would not advance."""


class MemoryTransport:
    """One connection to a `MemoryBroker`. Implements `agentbus.transport.Transport`.

    Args:
        name: The connection's name for fault injection, by default a numbered name.
    """

    def __init__(self, broker: MemoryBroker, *, name: str = "") -> None:
        self._broker = broker
        self._exchange = broker.exchange
        self._link = MemoryConnection(name or broker.new_name())
        self._state = LinkState.CONNECTING
        self._watcher: LinkWatcher | None = None
        self._interests: dict[MemorySubscription, None] = {}
        self._asked: dict[asyncio.Future[Any], None] = {}
        self._linked: dict[asyncio.Future[None], None] = {}
        self._largest = broker.max_payload + MESSAGE_BYTES
        self._max_waiting = broker.max_waiting
        self._send_waiting: Callable[[], None] = lambda: None
        self._known = broker.exchange.routes.cache

    @property
    def name(self) -> str:
        """The name by which you refer to this connection when you inject faults."""
        return self._link.name

    @property
    def link(self) -> MemoryConnection:
        """The broker's end of this connection."""
        return self._link

    @property
    def url(self) -> str:
        return f"memory://{self._broker.name}"

    @property
    def connected(self) -> bool:
        return self._link.up and self._state is LinkState.CONNECTED

    @property
    def congested(self) -> bool:
        return self._link.queued + self._link.waiting_out > HIGH_WATER

    @property
    def max_payload(self) -> int:
        return self._broker.max_payload

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """Connect to the broker.

        Raises `NotConnected` if the broker is still stopped, or cut off by a partition, when the timeout expires.
        """
        self._not_closed()
        self._watcher = watcher
        try:
            async with asyncio.timeout(timeout_s):
                while not self._exchange.reachable(self._link):
                    await self._broker.changed()
        except TimeoutError:
            raise NotConnected(
                f"{self.url} did not answer within {timeout_s:g} s: start the broker, or heal the partition"
            ) from None
        self._not_closed()
        self.link_back()

    def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None:
        """See `Transport.send`. This also raises `SubjectError` for an invalid subject."""
        link = self._link
        size = len(body) + MESSAGE_BYTES
        if headers:
            headers = dict(headers)
            size += header_bytes(headers)
        else:
            headers = None
        if size > self._largest or not link.up or link.queued + link.waiting_out + size > self._max_waiting:
            self._refuse(subject, size - MESSAGE_BYTES)
        if subject not in self._known:
            check_sent(subject)
        self._exchange.accept((link, subject, body, reply, headers), size)

    def hold(self) -> None:
        """Do nothing, because this transport has no writes to combine."""

    async def writable(self, *, timeout_s: float = 5.0) -> None:
        """See `Transport.writable`."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        while self.congested:
            await self._ask(_nothing, deadline - asyncio.get_running_loop().time(), "writable")
        self._has_link()

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> MemorySubscription:
        """See `Transport.subscribe`."""
        self._not_closed()
        check_subject(subject, pattern=True)
        if queue:
            check_subject(queue, what="queue group")
        interest = self._broker.new_interest(self._link, subject, queue, receiver, self._forget)
        self._interests[interest] = None
        if self._link.up:
            self._exchange.control(self._link, lambda: self._register(interest), surely=True)
        return interest

    def before_flush(self, send_waiting: Callable[[], None]) -> None:
        """Register a function to call at the start of each `flush`. See `FlushNotifying.before_flush`."""
        self._send_waiting = send_waiting

    async def flush(self, *, timeout_s: float = 5.0) -> None:
        """See `Transport.flush`."""
        self._send_waiting()
        await self._ask(_nothing, timeout_s, "flush")

    async def ensure_stream(self, spec: StreamSpec, *, timeout_s: float = STORAGE_S) -> None:
        """See `Transport.ensure_stream`."""
        left_s = await self._wait_for_link(timeout_s)
        await self._ask(lambda: self._exchange.ensure_stream(spec), left_s, f"stream {spec.name}")

    async def store(
        self,
        subject: str,
        body: bytes,
        *,
        message_id: str,
        headers: Headers | None = None,
        expected: int | None = None,
        among: str = "",
        ttl_s: float | None = None,
        timeout_s: float = STORAGE_S,
    ) -> Stored:
        """See `Transport.store`."""
        marks = stamped(message_id, headers, expected, among, ttl_s)
        return (await self._store([(subject, body, marks)], timeout_s))[0]

    async def store_all(
        self, writes: Sequence[Write], *, message_id: str, timeout_s: float = STORAGE_S
    ) -> tuple[Stored, ...]:
        """See `Transport.store_all`."""
        batch = [(write.subject, write.body, marks) for write, marks in stamped_batch(writes, message_id)]
        return await self._store(batch, timeout_s)

    async def last(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """See `Transport.last`."""
        return await self._tried(lambda: self._exchange.last(stream, subject), f"last of {subject}", timeout_s)

    async def last_confirmed(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """Like `last`, but the result is never stale, even with `MemoryBroker.storage_faults`."""
        operate = partial(self._exchange.last, stream, subject, confirmed=True)
        return await self._tried(operate, f"last of {subject}", timeout_s)

    async def after(
        self, stream: str, subject: str, sequence: int, *, timeout_s: float = STORAGE_S
    ) -> StoredMessage | None:
        """See `Transport.after`."""
        operate = partial(self._exchange.after, stream, subject, sequence)
        return await self._tried(operate, f"next of {subject}", timeout_s)

    async def subjects(self, stream: str, pattern: str, *, timeout_s: float = STORAGE_S) -> Mapping[str, int]:
        """See `Transport.subjects`."""
        return await self._tried(lambda: self._exchange.subjects(stream, pattern), f"subjects of {stream}", timeout_s)

    async def purge(self, stream: str, subject: str, *, before: int | None = None, timeout_s: float = STORAGE_S) -> int:
        """See `Transport.purge`."""
        operate = partial(self._exchange.purge, stream, subject, before)
        return await self._tried(operate, f"purge of {subject}", timeout_s)

    async def stream_state(self, stream: str, *, timeout_s: float = 5.0) -> StreamState:
        """Return the current state of a stream. See `Inspecting.stream_state`."""
        return await self._tried(lambda: self._exchange.state(stream), f"state of {stream}", timeout_s)

    async def lend_room(self, stream: str, lent: float) -> None:
        await self._tried(lambda: self._exchange.storage.lend_room(stream, lent), f"size of {stream}", STORAGE_S)

    async def consumer_position(self, stream: str, consumer: str, *, timeout_s: float = 5.0) -> Position:
        """Return a consumer's position in a stream. See `Inspecting.consumer_position`."""
        return await self._tried(lambda: self._exchange.position(stream, consumer), f"consumer {consumer}", timeout_s)

    async def stream_names(self, *, timeout_s: float = STORAGE_S) -> list[str]:
        """Return the names of all streams. See `Listing.stream_names`."""
        storage = self._exchange.storage
        return await self._tried(lambda: [each.spec.name for each in storage.streams], "streams", timeout_s)

    async def consumer_positions(self, stream: str, *, timeout_s: float = STORAGE_S) -> dict[str, DetailedPosition]:
        """Return the positions of a stream's consumers. See `Listing.consumer_positions`."""
        return await self._tried(lambda: self._exchange.positions(stream), f"consumers of {stream}", timeout_s)

    async def delete_message(self, stream: str, sequence: int, *, timeout_s: float = 5.0) -> bool:
        """Delete one message, or return False if no message has this sequence number."""
        return await self._tried(lambda: self._exchange.delete(stream, sequence), f"message {sequence}", timeout_s)

    async def follow(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None = None,
        timeout_s: float = STORAGE_S,
    ) -> MemoryOrderedConsumer:
        """See `Transport.follow`."""
        left_s = await self._wait_for_link(timeout_s)
        operate = partial(self._exchange.follow, stream, filters, self._link, receiver, after)
        try:
            return await self._open_reader(operate, left_s, f"follow {stream}")
        except NotConnected as error:
            raise StorageFailed(str(error)) from None

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = STORAGE_S
    ) -> PullSubscription:
        """See `Transport.consume`."""
        left_s = await self._wait_for_link(timeout_s)
        return await self._open_reader(
            lambda: self._exchange.attach(spec, self._link, receiver), left_s, f"consumer {spec.name}"
        )

    def redeliver(self, address: str) -> None:
        """Request the next delivery of a message now, given the address of its last delivery."""
        self._exchange.redeliver(self._link, address)

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """See `Transport.close`."""
        if self._state is LinkState.CLOSED:
            return
        self._state = LinkState.CLOSED
        self._largest = 0  # makes `send` raise while pending messages are still delivered
        self._exchange.detach(self._link)
        self._fail_waiting(Closed(f"{self.url} was closed"))
        try:
            if self._link.up:
                await self._ask(_nothing, timeout_s, "close", closing=True)
        except NotConnected, Closed:
            self._link.count_drop("closed before it was written")
        finally:
            self._end("closed")
            self._tell(LinkState.CLOSED, "closed")

    # The broker calls these methods. See `BrokerClient`.

    def link_lost(self, reason: str) -> None:
        if self._link.up:  # A process that was paused has reconnected before it receives this notification.
            return
        self._fail_waiting(NotConnected(f"{self.url}: {reason}"))
        if self._state is not LinkState.CLOSED:
            self._state = LinkState.RECONNECTING
            self._tell(LinkState.RECONNECTING, reason)

    def link_back(self) -> None:
        if self._state is LinkState.CLOSED or self._link.up or not self._exchange.reachable(self._link):
            return
        for interest in self._interests:
            self._exchange.routes.add(interest)
        self._broker.admit(self)
        self._state = LinkState.CONNECTED
        for waiter in self._linked:
            if not waiter.done():
                waiter.set_result(None)
        self._tell(LinkState.CONNECTED, "connected")

    def vanish(self) -> None:
        self._state = LinkState.CLOSED
        self._fail_waiting(Closed(f"{self.url}: this connection has crashed"))
        self._end("crashed")

    # Internals.

    async def _open_reader[ReaderT: (PullSubscription, MemoryOrderedConsumer)](
        self, create: Callable[[], ReaderT], timeout_s: float, what: str
    ) -> ReaderT:
        """Create a consumer or follower. If the reply is lost, stop it, because the caller could never do that."""
        reader: ReaderT | None = None
        abandoned = False

        def operate() -> ReaderT:
            nonlocal reader
            if abandoned:
                raise NotConnected(f"{what}: the request has arrived too late")
            reader = create()
            return reader

        try:
            return await self._ask(operate, timeout_s, what)
        except BaseException:
            abandoned = True
            if reader is not None:
                reader.stop()
            raise

    async def _store(self, batch: Sequence[tuple[str, bytes, Headers]], timeout_s: float) -> tuple[Stored, ...]:
        total = 0
        for subject, body, marks in batch:
            check_sent(subject)
            size = len(body) + header_bytes(marks)
            if size > self.max_payload:
                raise _too_large(subject, size, self.max_payload)
            total += size
        subject = batch[0][0]
        stored = await self._tried(lambda: self._exchange.store(self._link, batch), subject, timeout_s, total)
        if not stored:
            raise WriteRefused(
                f"{subject}: no stream captures this subject. To create one, call ensure_stream with a pattern that "
                "matches it"
            )
        return stored

    async def _tried[ResultT](
        self, operate: Callable[[], ResultT], what: str, timeout_s: float, size: int = 0
    ) -> ResultT:
        """Run a stream operation, and retry it if the request or the reply is lost. Raises `StorageFailed`."""
        self._not_closed()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        reason = ""
        reply: PendingReply[ResultT] = PendingReply()
        while (left_s := deadline - loop.time()) > RESOLUTION_S:
            try:
                left_s = min(await self._wait_for_link(left_s), STORE_TRY_S)
                return await self._ask(operate, left_s, what, loss=True, reply=reply, size=size, deadline=deadline)
            except NotConnected as error:
                reason = str(error)
                if isinstance(error, Undecided):
                    await asyncio.sleep(min(STORE_TRY_S, deadline - loop.time()))
        raise StorageFailed(f"{what}: not acknowledged within {timeout_s:g} s, try again with the same id; {reason}")

    def _tell(self, state: LinkState, reason: str) -> None:
        if self._watcher is not None:
            self._watcher(state, reason)

    def _end(self, reason: str) -> None:
        for interest in list(self._interests):
            interest.unsubscribe()
        self._broker.dismiss(self._link, reason)
        self._link.up = False

    def _register(self, interest: MemorySubscription) -> None:
        if interest.active and self._link.up:
            self._exchange.routes.add(interest)

    def _forget(self, interest: MemorySubscription) -> None:
        self._interests.pop(interest, None)
        self._exchange.routes.remove(interest)

    async def _ask[ResultT](
        self,
        operate: Callable[[], ResultT],
        timeout_s: float,
        what: str,
        *,
        loss: bool = False,
        closing: bool = False,
        reply: PendingReply[ResultT] | None = None,
        size: int = 0,
        deadline: float | None = None,
    ) -> ResultT:
        """Run an operation at the broker, and return its result. Raises its errors, or `NotConnected`.

        With a `deadline`, `timeout_s` starts when the operation has passed the uplink, as on NATS.
        """
        if not closing:
            self._has_link()
        pending: PendingReply[ResultT] = reply or PendingReply()
        future = pending.next_attempt()
        if future.done():
            return future.result()
        self._asked[future] = None
        self._exchange.control(self._link, lambda: self._operate(operate, pending, loss), loss=loss, size=size)
        try:
            async with asyncio.timeout(timeout_s) as timer:
                if deadline is not None and self._exchange.uplinks.settings:
                    future.get_loop().call_soon(self._allow_for_uplink, future, timer, timeout_s, deadline)
                return await future
        except TimeoutError:
            raise NotConnected(f"{what}: {self.url} did not answer within {timeout_s:g} s") from None
        finally:
            self._asked.pop(future, None)

    def _allow_for_uplink(
        self, attempt: asyncio.Future[Any], timer: asyncio.Timeout, timeout_s: float, deadline: float
    ) -> None:
        """Postpone the timer of an attempt that the router has just put on a slow uplink."""
        arrival_s = self._exchange.uplinks.drained_at(self._link)
        if arrival_s is not None and not attempt.done():
            timer.reschedule(min(deadline, arrival_s + timeout_s))

    def _operate[ResultT](self, operate: Callable[[], ResultT], reply: PendingReply[ResultT], loss: bool) -> None:
        try:
            resolve = partial(_resolve, result=operate())
        except AgentBusError as error:
            resolve = partial(_fail, error=error)
        self._exchange.answer(self._link, partial(reply.arrived, resolve), loss=loss)

    async def _wait_for_link(self, timeout_s: float) -> float:
        """Wait for a connection, and return the remaining seconds. Raises `NotConnected` or `Closed`."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                while not self._link.up:
                    self._not_closed()
                    waiter: asyncio.Future[None] = loop.create_future()
                    self._linked[waiter] = None
                    try:
                        await waiter
                    finally:
                        del self._linked[waiter]
        except TimeoutError:
            raise NotConnected(f"no link to {self.url} within {timeout_s:g} s") from None
        self._not_closed()
        return deadline - loop.time()

    def _fail_waiting(self, error: AgentBusError) -> None:
        for future in self._asked:
            _fail(future, error)
        if isinstance(error, Closed):
            for waiter in self._linked:
                _fail(waiter, error)

    def _not_closed(self) -> None:
        if self._state is LinkState.CLOSED:
            raise Closed(f"{self.url}: connection {self.name} has been closed. Create a new one.")

    def _has_link(self) -> None:
        self._not_closed()
        if not self._link.up:
            raise NotConnected(f"no link to {self.url}: {self._state.value}; try again when it is connected")

    def _refuse(self, subject: str, size: int) -> NoReturn:
        self._has_link()
        if size > self.max_payload:
            raise _too_large(subject, size, self.max_payload)
        raise NotConnected(
            f"{self._max_waiting} bytes are waiting to be sent to {self.url}. To send more, await writable() first."
        )


def _too_large(subject: str, size: int, limit: int) -> PayloadTooLarge:
    return PayloadTooLarge(
        f"{subject}: {size} bytes of body and headers, but only {limit} are allowed. Send less, or split the message."
    )


def _nothing() -> None:
    """The empty broker operation of a plain round trip."""


def _resolve[ResultT](future: asyncio.Future[ResultT], result: ResultT) -> None:
    if not future.done():
        future.set_result(result)


def _fail(future: asyncio.Future[Any], error: AgentBusError) -> None:
    if not future.done():
        future.set_exception(error)
