"""Receives messages above the broker's limit. `_large_message_sender` is the sending side.

A `LargeMessage` reference arrives in place of each message. The node fetches the payload, and then delivers the message
as if it had arrived whole.

* **Order**: Later messages from the same sender on the same subject wait for it. Other messages do not wait.
* **Memory**: Payloads are fetched in order of arrival, as many at once as fit into `ROOM`. A waiting message takes only
  the memory of its reference.
* **Replies** end their call once they are fetched. A chunk of a streaming reply is fetched when the reader reaches it,
  so that a slow reader slows down the writer, as it does with small chunks.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from itertools import repeat
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import OwnedTasks, cancel
from ..._support._message_limits import MAX_MESSAGE_BYTES, MIN_BYTES_PER_S
from ...declared._sender_conflicts import identified, is_unfamiliar
from ...errors import AgentBusError, Busy, DeadlineExceeded, SchemaMismatch
from ...transports._interface import Job, JobView
from .._encoding._inbound_message import Inbound, Listener
from .._encoding._serialization import LARGE_TYPE, Frame, LargeMessage, NotStarted
from .._requests._pending_calls import CallRegistry
from .._requests._request_call import RequestCall
from ._large_message_sender import PayloadStore, check_size, unkept

ROOM = 2 * MAX_MESSAGE_BYTES
"""The maximum bytes of payloads that are being fetched, or are fetched and wait for an earlier message."""
AT_ONCE = 16
"""The maximum number of such payloads."""
WAITING = 16384
"""The maximum number of frames that wait behind large messages."""
WAITING_BYTES = MAX_MESSAGE_BYTES
"""The maximum bytes of those frames."""
LONGEST_S = 300.0
"""Seconds after which the transfer of a message without a deadline is abandoned."""


class _QueuedMessage(NamedTuple):
    """A message that waits for delivery. `whole` is the task that fetches it; None if it arrived whole."""

    inbound: Inbound
    whole: asyncio.Task[Inbound | None] | None


class LargeMessageReceiver:
    """Fetches the payloads of a node's incoming large messages, and keeps the messages in order.

    Args:
        carrier: Fetches the payloads.
        node: The node's name.
        inbox: The node's inbox.
        calls: The node's open calls.
        refuse, lost: Count and report invalid references and failed transfers; see `Bus`.
        reply_error: Like `Port.reply_error`, with the sender's name as the first argument.

    Attributes:
        waiting: The messages that wait behind a large message, by listener, sender and subject.
    """

    def __init__(
        self,
        carrier: PayloadStore,
        *,
        node: str,
        inbox: str,
        calls: CallRegistry,
        refuse: Callable[[str, AgentBusError], None],
        lost: Callable[[str, int, AgentBusError], None],
        reply_error: Callable[[str, str, int, AgentBusError, int], None],
    ) -> None:
        self._carrier = carrier
        self._node = node
        self._inbox = inbox
        self._calls = calls
        self._refuse = refuse
        self._lost = lost
        self._reply_error = reply_error
        self._loop = asyncio.get_running_loop()
        self.waiting: dict[Hashable, deque[_QueuedMessage]] = {}
        self._count = self._weight = 0
        self._used = self._fetching = 0
        self._turn = asyncio.Lock()
        self._left = asyncio.Event()
        self._tasks = OwnedTasks()

    def hand_back(self) -> None:
        """Return the requests that are still being fetched, or that wait behind one, because the node stops."""
        for queue in self.waiting.values():
            for inbound, _ in queue:
                if inbound.frame.asking is not None:
                    self._answer(inbound, NotStarted(f"node {self._node!r} is stopping. Send the request again."))

    def close(self) -> None:
        """Cancel all transfers."""
        cancel(*self._tasks)

    # -- messages to listeners -------------------------------------------------------------------------------------

    def take(self, inbound: Inbound, listener: Listener, type_name: str) -> None:
        """Deliver a message to its listener, in order. `type_name` is the type that the listener expects, if any."""
        large = inbound.frame.type == LARGE_TYPE
        key = (listener, inbound.frame.source, inbound.subject)
        queue = self.waiting.get(key)
        if queue is None and not large:
            listener(inbound)
            return
        if self._count >= WAITING or self._weight + inbound.weight > WAITING_BYTES:
            self._give_up(inbound, Busy("too many messages are waiting behind large messages. Try again later."))
            return
        whole = None
        if large:
            try:
                reference = self._read_reference(inbound, type_name)
            except AgentBusError as error:
                self._refuse(inbound.subject, error)
                self._answer(inbound, error)
                return
            whole = self._begin(
                self._whole(inbound, reference), f"fetch a {reference.type} of {inbound.frame.source!r}"
            )
        self._count += 1
        self._weight += inbound.weight
        if queue is not None:
            queue.append(_QueuedMessage(inbound, whole))
            return
        queue = self.waiting[key] = deque((_QueuedMessage(inbound, whole),))
        self._begin(self._hand_on(key, queue, listener), f"large messages on {inbound.subject}")

    def _read_reference(self, inbound: Inbound, type_name: str) -> LargeMessage:
        """Return the validated reference in a frame. Raises `SchemaMismatch`, `PayloadTooLarge`."""
        if (count := len(inbound.frame.payloads)) != 1:
            raise SchemaMismatch(f"{count} large messages in a frame. Send each one separately.")
        reference = read_large(inbound.frame.payloads[0])
        if type_name and reference.type != type_name:
            raise SchemaMismatch(f"a {reference.type} arrived on a subject for {type_name}")
        return reference

    async def _hand_on(self, key: Hashable, queue: deque[_QueuedMessage], listener: Listener) -> None:
        """Deliver the queued messages in order."""
        try:
            while queue:
                inbound, fetching = queue[0]
                whole = inbound if fetching is None else await fetching
                queue.popleft()
                self._count -= 1
                self._weight -= inbound.weight
                if whole is not None:
                    if fetching is not None:
                        self._leave(len(whole.frame.payloads[0]))
                    try:
                        listener(whole)
                    except Exception as error:  # as a transport does
                        error_context = {"message": f"a listener to {inbound.subject} has failed", "exception": error}
                        self._loop.call_exception_handler(error_context)
        finally:
            del self.waiting[key]  # no await since the queue was last checked
            for inbound, _ in queue:  # this node is about to end
                self._count -= 1
                self._weight -= inbound.weight

    async def _whole(self, inbound: Inbound, reference: LargeMessage) -> Inbound | None:
        """Fetch the message. If that fails, report the failure and return None."""
        frame = inbound.frame
        limit_ms = frame.deadlines_ms[0] if frame.deadlines_ms else 0
        if frame.asking is not None:
            limit_ms = max(limit_ms, frame.asking.queue_ms)
        limit_s = limit_ms / 1000 or LONGEST_S
        try:
            payload = await self._fetched(reference, inbound.subject, limit_s)
        except AgentBusError as error:
            self._give_up(inbound, error)
            return None
        return _completed(inbound, reference, payload)

    async def stored(self, inbound: Inbound, type_name: str) -> Inbound:
        """Return a durable event with its payload.

        Raises:
            ContentFailed, StorageFailed, DeadlineExceeded, SchemaMismatch.
        """
        reference = self._read_reference(inbound, type_name)
        if reference.holder:
            raise SchemaMismatch("a durable event refers to content on its publisher's disk instead of in the stream")
        payload = await self._fetched(reference, inbound.subject, LONGEST_S)
        self._leave(len(payload))
        assert inbound.job is not None
        return _completed(inbound, reference, payload, LargeJob(inbound.job, reference.store, payload))

    def _give_up(self, inbound: Inbound, error: AgentBusError) -> None:
        """Give up on a message. A request gets the error as its reply, and an event is counted as lost."""
        if not inbound.reply:
            self._lost(inbound.subject, len(inbound.frame.payloads), error)
        self._answer(inbound, error)

    def _answer(self, inbound: Inbound, error: AgentBusError) -> None:
        if not inbound.reply:
            return
        _, kind, agent, *_ = inbound.subject.split(".")
        source = agent if kind == "to" else self._node  # the caller ignores replies from other agents
        for number in range(len(inbound.frame.payloads)):
            with suppress(AgentBusError):
                self._reply_error(source, inbound.inbox, inbound.frame.sequence + number, error, inbound.frame.hops + 1)

    # -- answers ---------------------------------------------------------------------------------------------------

    def answered(self, frame: Frame) -> int:
        """Like `CallRegistry.answered`, for a frame of references to large replies."""
        strangers = 0
        sources = frame.sources or repeat(frame.source)
        for sequence, source, payload in zip(frame.answers, sources, frame.payloads, strict=False):
            call = self._calls.get(sequence)
            if call is None:
                continue
            if call.of and call.of != source:
                strangers += 1
            elif call.in_parts:  # the stream's reader fetches the payload
                call.answer(frame.type, source, payload)
            else:
                call.arriving = True
                call.depend_on(self._begin(self._end_call(call, source, payload), f"fetch the answer to {call.what}"))
        return strangers

    async def _end_call(self, call: RequestCall, source: str, payload: bytes) -> None:
        try:
            reference = read_large(payload)
            call.allow(reference.size / MIN_BYTES_PER_S)
            whole = await self.fetch(reference)
        except AgentBusError as error:
            call.missed(source, error)
        else:
            call.answer(reference.type, source, whole)

    def resolve(self, reference: bytes, then: Callable[[str | None, bytes | AgentBusError | None], None]) -> None:
        """Fetch the reply that `reference` points to. Call `then` with its type and bytes, or with None and an
        error."""

        async def resolved() -> None:
            try:
                large_message = read_large(reference)
                kind, whole = large_message.type, await self.fetch(large_message)
            except AgentBusError as error:
                then(None, error)
            else:
                then(kind, whole)

        self._begin(resolved(), "fetch an answer")

    async def fetch(self, reference: LargeMessage) -> bytes:
        """Return the payload of a reply. Raises `ContentFailed`, `DeadlineExceeded`, `NotConnected`."""
        whole = await self._fetched(reference, self._inbox, LONGEST_S)
        self._leave(len(whole))
        return (
            identified(whole, reference.declaration) if is_unfamiliar(reference.type, reference.declaration) else whole
        )

    # -- memory limit ----------------------------------------------------------------------------------------------

    async def _fetched(self, reference: LargeMessage, subject: str, limit_s: float) -> bytes:
        """Fetch a payload. It counts against `ROOM` until `_leave` is called."""
        try:
            async with asyncio.timeout(limit_s):
                async with self._turn:  # the lock admits the transfers in order
                    while self._fetching and (self._used + reference.size > ROOM or self._fetching >= AT_ONCE):
                        self._left.clear()
                        await self._left.wait()
                    self._used += reference.size
                    self._fetching += 1
                try:
                    return await self._carrier.fetch(reference, subject)
                except BaseException as error:
                    self._leave(reference.size)
                    if isinstance(error, AgentBusError) or not isinstance(error, Exception):
                        raise
                    raise unkept(error) from error
        except TimeoutError:
            raise DeadlineExceeded(
                f"a {reference.type} of {reference.size} bytes was not transferred within {limit_s:g} s"
            ) from None

    def _leave(self, size: int) -> None:
        self._used -= size
        self._fetching -= 1
        self._left.set()

    def _begin(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        return self._tasks.spawn(work, f"{self._node}: {name}")


class LargeJob(JobView):
    """The delivery of a durable event above the broker's limit.

    Attributes:
        where: The payload's location in the content stream.
        content: The payload.
    """

    __slots__ = ("content", "where")

    def __init__(self, job: Job, where: str, content: bytes) -> None:
        super().__init__(job)
        self.where = where
        self.content = content


def _completed(inbound: Inbound, reference: LargeMessage, payload: bytes, job: Job | None = None) -> Inbound:
    """Return the message with its payload in place of the reference."""
    frame = inbound.frame
    head = (reference.type, frame.source, frame.epoch, frame.hops, frame.sequence, frame.time_us)
    columns = (frame.deadlines_ms, frame.traces)
    whole = Frame(
        *head, [payload], *columns, asking=frame.asking, causes=frame.causes, declaration=reference.declaration
    )
    whole.stable_id = frame.stable_id
    completed = Inbound(whole, inbound.subject, inbound.reply, inbound.received_s, job=job)
    completed.opened = inbound.opened
    completed.weight = len(payload)
    return completed


def read_large(payload: bytes) -> LargeMessage:
    """Parse a reference. Raises `SchemaMismatch`, or `PayloadTooLarge` if the payload exceeds `MAX_MESSAGE_BYTES`."""
    try:
        reference = LargeMessage.FromString(payload)
    except (DecodeError, UnicodeDecodeError) as error:
        raise SchemaMismatch(f"not a {LargeMessage.DESCRIPTOR.full_name}: {error}") from None
    check_size(reference.type, reference.size)
    return reference
