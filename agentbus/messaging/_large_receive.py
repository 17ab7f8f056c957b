"""Messages that are larger than the broker takes, on their way in. See `departures` for the other side.

A `LargeMessage` has come in place of each. Its bytes are fetched, and the message is handed on as if it had come whole.

* **Order**: what comes later from the same sender on the same subject waits for it. Other messages do not.
* **Memory**: messages are fetched in the order of their arrival, as many at once as `ROOM` has place for. A large
  message takes no more than its reference until its turn comes.
* **Answers** end their calls when they have come. Those in parts are fetched when their reader gets to them, so that a
  slow reader slows its writer down, as with other parts.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from contextlib import suppress
from itertools import repeat
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from ..errors import AgentBusError, Busy, DeadlineExceeded, SchemaMismatch
from ..transports._interface import Job, JobView
from ._call_registry import CallRegistry
from ._inbound_message import Inbound, Listener
from ._large_send import MOST, SLOWEST, PayloadStore, check_size, unkept
from ._request_call import RequestCall
from ._serialization import LARGE_TYPE, Frame, LargeMessage

ROOM = 2 * MOST
"""Bytes of the messages that are fetched at once, or were and wait for an earlier one."""
AT_ONCE = 16
"""How many of them there are at most."""
WAITING = 16384
"""Frames that wait for large messages, at most."""
WAITING_BYTES = MOST
"""Their bytes."""
LONGEST_S = 300.0
"""Seconds after which a message is given up that does not say itself how long it may wait."""


class _QueuedMessage(NamedTuple):
    """A message in its turn: `whole` is its transfer; None for one that came whole."""

    inbound: Inbound
    whole: asyncio.Task[Inbound | None] | None


class LargeMessageReceiver:
    """One node's.

    Args:
        carrier: fetches the bytes.
        port: the node's own.

    Attributes:
        waiting: what has to wait for an earlier large message, by listener, sender and subject.
    """

    def __init__(self, carrier: PayloadStore, port: Any) -> None:
        self._carrier = carrier
        self._node = port.source
        self._inbox = port.bus.inbox
        self._calls: CallRegistry = port.bus.calls
        self._refuse = port.bus.refuse
        self._lost = port.bus.lost
        self._reply_error = port._reply_error_as
        self._loop = asyncio.get_running_loop()
        self.waiting: dict[Hashable, deque[_QueuedMessage]] = {}
        self._count = self._weight = 0
        self._used = self._fetching = 0
        self._turn = asyncio.Lock()
        self._left = asyncio.Event()
        self._tasks: set[asyncio.Task[Any]] = set()

    def close(self) -> None:
        """Gives up what has not come."""
        for task in self._tasks:
            task.cancel()

    # -- messages to listeners -------------------------------------------------------------------------------------

    def take(self, inbound: Inbound, listener: Listener, type_name: str) -> None:
        """Hands a message to its listener when its turn has come. The listener expects that type, if there is one."""
        large = inbound.frame.type == LARGE_TYPE
        key = (listener, inbound.frame.source, inbound.subject)
        queue = self.waiting.get(key)
        if queue is None and not large:
            listener(inbound)
            return
        if self._count >= WAITING or self._weight + inbound.weight > WAITING_BYTES:
            self._give_up(inbound, Busy("too much waits for large messages here: try again"))
            return
        whole = None
        if large:
            try:
                told = self._told(inbound, type_name)
            except AgentBusError as error:
                self._refuse(inbound.subject, error)
                self._answer(inbound, error)
                return
            whole = self._begin(self._whole(inbound, told), f"fetch a {told.type} of {inbound.frame.source!r}")
        self._count += 1
        self._weight += inbound.weight
        if queue is not None:
            queue.append(_QueuedMessage(inbound, whole))
            return
        queue = self.waiting[key] = deque((_QueuedMessage(inbound, whole),))
        self._begin(self._hand_on(key, queue, listener), f"large messages on {inbound.subject}")

    def _told(self, inbound: Inbound, type_name: str) -> LargeMessage:
        """What has come in place of a message. Raises `SchemaMismatch`, `PayloadTooLarge`."""
        if (count := len(inbound.frame.payloads)) != 1:
            raise SchemaMismatch(f"{count} large messages in a frame: send each by itself")
        told = read_large(inbound.frame.payloads[0])
        if type_name and told.type != type_name:
            raise SchemaMismatch(f"a {told.type} on a subject of {type_name}")
        return told

    async def _hand_on(self, key: Hashable, queue: deque[_QueuedMessage], listener: Listener) -> None:
        """Hands on what waits, in its order."""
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
                        told = {"message": f"a listener to {inbound.subject} has failed", "exception": error}
                        self._loop.call_exception_handler(told)
        finally:
            del self.waiting[key]  # in the same step as the last look into the queue
            for inbound, _ in queue:  # this node is about to end
                self._count -= 1
                self._weight -= inbound.weight

    async def _whole(self, inbound: Inbound, told: LargeMessage) -> Inbound | None:
        """The message itself; None if it can't be had, which is told."""
        frame = inbound.frame
        limit_ms = frame.deadlines_ms[0] if frame.deadlines_ms else 0
        if frame.asking is not None:
            limit_ms = max(limit_ms, frame.asking.queue_ms)
        limit_s = limit_ms / 1000 or LONGEST_S
        try:
            payload = await self._fetched(told, inbound.subject, limit_s)
        except AgentBusError as error:
            self._give_up(inbound, error)
            return None
        return _completed(inbound, told, payload)

    async def stored(self, inbound: Inbound, type_name: str) -> Inbound:
        """A durable event with its content. Raises `ContentFailed`, `StorageFailed`, `DeadlineExceeded`,
        `SchemaMismatch`."""
        told = self._told(inbound, type_name)
        if told.holder:
            raise SchemaMismatch("a durable event whose content is on its publisher's disk")
        payload = await self._fetched(told, inbound.subject, LONGEST_S)
        self._leave(len(payload))
        assert inbound.job is not None
        return _completed(inbound, told, payload, LargeJob(inbound.job, told.store, payload))

    def _give_up(self, inbound: Inbound, error: AgentBusError) -> None:
        """A message can't be had. Its sender is told if it waits for an answer; otherwise it is lost, and counted."""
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
        """Handles a frame of whole answers; otherwise like `Calls.answered`."""
        strangers = 0
        sources = frame.sources or repeat(frame.source)
        for sequence, source, payload in zip(frame.answers, sources, frame.payloads, strict=False):
            call = self._calls.get(sequence)
            if call is None:
                continue
            if call.of and call.of != source:
                strangers += 1
            elif call.in_parts:  # its reader fetches it
                call.answer(frame.type, source, payload)
            else:
                call.arriving = True
                task = self._begin(self._end_call(call, source, payload), f"fetch the answer to {call.what}")
                call.future.add_done_callback(lambda _, task=task: task.cancel())
        return strangers

    async def _end_call(self, call: RequestCall, source: str, payload: bytes) -> None:
        try:
            told = read_large(payload)
            call.allow(told.size / SLOWEST)
            whole = await self.fetch(told)
        except AgentBusError as error:
            call.missed(source, error)
        else:
            call.answer(told.type, source, whole)

    def resolve(self, reference: bytes, then: Callable[[str | None, bytes | AgentBusError | None], None]) -> None:
        """Fetches an answer in place of which `reference` has come. Calls `then` with its type and bytes, or with None
        and the error."""

        async def resolved() -> None:
            try:
                told = read_large(reference)
                kind, whole = told.type, await self.fetch(told)
            except AgentBusError as error:
                then(None, error)
            else:
                then(kind, whole)

        self._begin(resolved(), "fetch an answer")

    async def fetch(self, told: LargeMessage) -> bytes:
        """The bytes of an answer. Raises `ContentFailed`, `DeadlineExceeded`, `NotConnected`."""
        whole = await self._fetched(told, self._inbox, LONGEST_S)
        self._leave(len(whole))
        return whole

    # -- room ------------------------------------------------------------------------------------------------------

    async def _fetched(self, told: LargeMessage, subject: str, limit_s: float) -> bytes:
        """The bytes of a message, which take room until `_leave` is called."""
        try:
            async with asyncio.timeout(limit_s):
                async with self._turn:  # which lets them in, in order
                    while self._fetching and (self._used + told.size > ROOM or self._fetching >= AT_ONCE):
                        self._left.clear()
                        await self._left.wait()
                    self._used += told.size
                    self._fetching += 1
                try:
                    return await self._carrier.fetch(told, subject)
                except BaseException as error:
                    self._leave(told.size)
                    if isinstance(error, AgentBusError) or not isinstance(error, Exception):
                        raise
                    raise unkept(error) from error
        except TimeoutError:
            raise DeadlineExceeded(
                f"a {told.type} of {told.size} bytes was not transferred within {limit_s:g} s"
            ) from None

    def _leave(self, size: int) -> None:
        self._used -= size
        self._fetching -= 1
        self._left.set()

    def _begin(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        task = self._loop.create_task(work, name=f"{self._node}: {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


class LargeJob(JobView):
    """The delivery of an event that is larger than the broker takes.

    Attributes:
        where: the place of its content in the realm's stream.
        content: its content.
    """

    __slots__ = ("content", "where")

    def __init__(self, job: Job, where: str, content: bytes) -> None:
        super().__init__(job)
        self.where = where
        self.content = content


def _completed(inbound: Inbound, told: LargeMessage, payload: bytes, job: Job | None = None) -> Inbound:
    """The message that `told` has come in place of."""
    frame = inbound.frame
    head = (told.type, frame.source, frame.epoch, frame.hops, frame.sequence, frame.time_us)
    columns = (frame.deadlines_ms, frame.traces)
    whole = Frame(*head, [payload], *columns, asking=frame.asking, causes=frame.causes)
    completed = Inbound(whole, inbound.subject, inbound.reply, inbound.received_s, job=job)
    completed.opened = inbound.opened
    completed.weight = len(payload)
    return completed


def read_large(payload: bytes) -> LargeMessage:
    """What has come in place of a message. Raises `SchemaMismatch`; `PayloadTooLarge` for what is no message any
    more."""
    try:
        told = LargeMessage.FromString(payload)
    except DecodeError as error:
        raise SchemaMismatch(f"not a {LargeMessage.DESCRIPTOR.full_name}: {error}") from None
    check_size(told.type, told.size)
    return told
