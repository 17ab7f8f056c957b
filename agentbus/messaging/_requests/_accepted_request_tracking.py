"""Heartbeats and cancellation for the requests that a node has accepted and not answered yet.

Callers receive heartbeats, and can report that they have stopped waiting. The handler is then cancelled, or the queued
request is never started. Only callers that ask for heartbeats in their frame get them; see `RequestOptions`.

The first heartbeat is sent 25 to 50 ms after a request arrives, and then one every second. Nothing is recorded about a
request before its first heartbeat, so a quick reply costs no extra message and almost no time. One heartbeat covers all
requests from one node to one agent. It has a reply subject, so that the broker reports when the caller's node is gone.

The heartbeats for tens of thousands of queued requests would leave a slow machine no time to answer them. A queued
request whose deadline does not depend on heartbeats therefore gets them less often in such a long queue.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Protocol

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import cancel
from ...errors import AgentBusError, SchemaMismatch
from .._encoding._inbound_message import Inbound
from .._encoding._serialization import Credit, Frame, Left, Signs
from ._deadline_queue import Bucket
from ._request_call import ControlPort

FIRST_S = 0.025
"""Seconds between two checks while there are new requests."""
BEAT_S = 1.0
"""Seconds between two heartbeats."""
DESERTED_S = 2.5
"""Seconds for which the broker must report a caller's node as gone. The node may only be reconnecting."""
LATE_S = 1.0
"""A check that is late by this many seconds means that the event loop was blocked."""
LONG_S = 3.0
"""A handler deadline of at least this many seconds is scheduled only at the first check. Few handlers run that long."""
QUEUED_PER_S = 2000
"""The highest rate of heartbeats for queued requests whose deadlines do not depend on them."""
CONFIRM_S = 3.0
"""Seconds within which a caller must confirm that it is still waiting."""
AT_ONCE = 8192
"""The maximum number of requests in one heartbeat."""

Key = tuple[str, str, int, int]
"""Identifies a request by the agent's name, the caller's name, the caller's epoch and the sequence number."""
Accepted = tuple[Inbound, int, "HandlerTask | None"]
"""A request's frame, its index in the frame, and its handler's task, which is None while the request is queued."""


class RequestAcceptor(Protocol):
    """A worker that accepts requests.

    Attributes:
        watched: Whether a check of the worker's new requests is scheduled.
    """

    watched: bool

    @property
    def port(self) -> ControlPort:
        """The agent's port."""
        ...

    def accepted(self) -> Iterator[Accepted]:
        """Yield all requests that the worker has not answered."""
        ...

    def return_waiting(self, now: float) -> None:
        """Return the requests of shared frames that have waited for a handler. See `_frame_sharing`."""
        ...

    def running(self) -> Iterator[HandlerTask]:
        """Yield the tasks of the worker's handlers."""
        ...


def key_of(port: ControlPort, inbound: Inbound, index: int) -> Key:
    frame = inbound.frame
    return port.source, frame.source, frame.epoch, frame.sequence + index


def _takes_signs(inbound: Inbound) -> bool:
    return inbound.frame.asking is not None and bool(inbound.reply) and not inbound.foreign


class OpenReplyStream(Protocol):
    """A streaming reply that is being sent. `parts` counts its chunks."""

    parts: int

    def credit(self, until: int) -> None:
        """Raise the credit, because the reader is ready for more chunks."""
        ...

    def close(self) -> None:
        """Called when the handler has ended."""
        ...


class HandlerTask:
    """A worker's task, and the request that the task is handling.

    A task handles many requests in turn. This class cancels only the current handler, and withdraws the cancellation
    afterwards, so that the task can continue.

    Attributes:
        rang: Whether the handler was cancelled because its deadline passed or its caller stopped waiting.
        ends_s: The deadline while it is not scheduled yet; otherwise 0.
        until_s: The extended deadline, if chunks of the reply have moved it; otherwise 0.
        pauses: The number of waits for a person, during which the deadline does not apply.
        port: The agent's port.
        inbound, index: The request's frame and its index there. `inbound` is None between two requests.
        speech: The streaming reply, if there is one.
    """

    __slots__ = ("_bucket", "ends_s", "inbound", "index", "pauses", "port", "rang", "speech", "task", "until_s")

    def __init__(self, port: ControlPort) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.port = port
        self.rang = False
        self.ends_s = self.until_s = 0.0
        self.inbound: Inbound | None = None
        self.index = 0
        self.pauses = 0
        self.speech: OpenReplyStream | None = None
        self._bucket: Bucket | None = None

    def note(self) -> None:
        """Schedule the handler's cancellation for `ends_s`, unless that is 0."""
        if self.ends_s:
            self._bucket = self.port.deadlines.add(self, self.ends_s)
            self.ends_s = 0.0

    def end(self) -> None:
        """Clean up after a handler. Without this call, the old deadline would cancel the next handler."""
        self.inbound = None
        self.ends_s = 0.0
        if self.rang:  # a handler that ignores its cancellation has an outcome, which counts
            self.reset()
        if self._bucket is not None:
            self._bucket.pop(self, None)
            self._bucket = None
            self.pauses = 0
            self.until_s = 0.0
        if self.speech is not None:
            self.speech.close()
            self.speech = None
            self.until_s = 0.0

    def is_at(self, key: Key) -> bool:
        """Return whether the task is handling the request `key`."""
        return self.inbound is not None and key_of(self.port, self.inbound, self.index) == key

    def expire(self) -> None:
        """Cancel the handler, unless its deadline was extended."""
        if self.pauses:
            self.until_s = self.task.get_loop().time() + BEAT_S
        if self.until_s > self.task.get_loop().time():
            self._bucket = self.port.deadlines.add(self, self.until_s)
        else:
            self.stop()

    def stop(self) -> None:
        """Cancel the handler, because its caller has stopped waiting."""
        if not self.rang:
            self.rang = True
            self.task.cancel()

    def reset(self) -> bool:
        """Withdraw a cancellation by `stop`. Return whether there was one."""
        if not self.rang:
            return False
        self.rang = False
        self.task.uncancel()
        return True


class PendingRequests:
    """Sends heartbeats for a node's accepted requests, and cancels the requests whose callers have left.

    Args:
        node: The node's name.
        loop: The node's event loop.

    Attributes:
        gone: Queued requests whose caller has left. A worker removes each key when it reaches the request.
        on_left: For requests that wait outside a queue, the function to call instead. Their worker removes it.
        on_late: Called with the seconds for which the event loop was blocked while requests were pending.
    """

    __slots__ = (
        "_beat_s",
        "_confirmations",
        "_context",
        "_deserted",
        "_due_s",
        "_full_beat_s",
        "_known",
        "_looks",
        "_loop",
        "_node",
        "_timer",
        "_workers",
        "gone",
        "on_late",
        "on_left",
    )

    def __init__(self, node: str, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        self._workers: dict[RequestAcceptor, None] = {}
        self._known: dict[Key, HandlerTask | None] = {}  # requests with a heartbeat, and streaming replies
        self.gone: dict[Key, None] = {}
        self.on_left: dict[Key, Callable[[], None]] = {}
        self._confirmations: dict[Key, asyncio.Event] = {}
        self._deserted: dict[str, tuple[float, float]] = {}  # by inbox: the first and last report that it is gone
        self._context = copy_context()
        self._looks = (float("-inf"), float("-inf"))  # the times of the last two checks
        self._beat_s = 0.0
        self._full_beat_s = 0.0  # the earliest time of the next heartbeat for all queued requests
        self._timer: asyncio.Handle | None = None
        self._due_s = 0.0  # kept here, because uvloop's handle has no time for delays under 0.5 ms
        self.on_late: Callable[[float], None] = lambda _: None

    def __len__(self) -> int:
        wanted = (key_of(worker.port, *each[:2]) for worker in self._workers for each in self._signed(worker))
        return sum(1 for key in wanted if key not in self.gone)

    # -- the worker's side -----------------------------------------------------------------------------------------

    def watch(self, worker: RequestAcceptor) -> None:
        """Schedule a check of a worker that has received new requests."""
        worker.watched = True
        self._workers[worker] = None
        self._look_in(FIRST_S)

    def tell_soon(self) -> None:
        """Send the next heartbeat now instead of within a second."""
        self._beat_s = self._loop.time()
        self._look_in(0.0)

    def speaks(self, key: Key, handling: HandlerTask) -> None:
        """Register a streaming reply at once, so that credit and cancellation work before the first heartbeat."""
        self._known[key] = handling

    def handler_of(self, key: Key) -> HandlerTask | None:
        """Return the task that is handling a request."""
        return next((each for worker in self._workers for each in worker.running() if each.is_at(key)), None)

    async def is_awaited(self, port: ControlPort, inbound: Inbound) -> bool:
        """Ask the caller of a single request whether it is still waiting. A late confirmation does not count."""
        if not _takes_signs(inbound):  # Such a caller cannot be asked.
            return True
        key = key_of(port, inbound, 0)
        answered = self._confirmations[key] = asyncio.Event()
        is_gone = False

        def nobody() -> None:
            nonlocal is_gone
            is_gone = True
            answered.set()

        note = Signs.Note(request=inbound.frame.sequence, needs_confirmation=True)
        try:
            port.notify(inbound.inbox, Signs(node=self._node, notes=[note]), nobody)
            async with asyncio.timeout(CONFIRM_S):
                await answered.wait()
        except AgentBusError, TimeoutError:
            return False
        finally:
            self._confirmations.pop(key, None)
        return not is_gone

    def close(self) -> None:
        """Stop sending heartbeats."""
        cancel(self._timer)
        self._workers.clear()

    # -- messages from callers -------------------------------------------------------------------------------------

    def left(self, frame: Frame) -> None:
        """Cancel the handlers of requests that their callers have abandoned. Raises `SchemaMismatch`."""
        for payload in frame.payloads:
            try:
                cancellation = Left.FromString(payload)
            except (DecodeError, UnicodeDecodeError) as error:
                raise SchemaMismatch(f"not a {frame.type}: {error}") from None
            key = (cancellation.agent, frame.source, frame.epoch, cancellation.request)
            if key in self._known or key in self.on_left:
                self._stop(key, self._known.pop(key, None))

    def credit(self, frame: Frame) -> None:
        """Pass the callers' credit to their streaming replies, or to `is_awaited`. Raises `SchemaMismatch`."""
        for payload in frame.payloads:
            try:
                grant = Credit.FromString(payload)
            except (DecodeError, UnicodeDecodeError) as error:
                raise SchemaMismatch(f"not a {frame.type}: {error}") from None
            key = (grant.agent, frame.source, frame.epoch, grant.request)
            if (answered := self._confirmations.get(key)) is not None:
                answered.set()
            handling = self._known.get(key)
            if handling is not None and handling.speech is not None and handling.is_at(key):
                handling.speech.credit(grant.until)

    def _stop(self, key: Key, handling: HandlerTask | None) -> None:
        """Cancel a request. `handling` is its task as of the last heartbeat, or None if it was queued then."""
        if key in self.on_left:
            self.on_left[key]()
            return
        if handling is None:  # the handler may have started since
            handling = self.handler_of(key)
        if handling is None:
            self.gone[key] = None
        elif handling.is_at(key):
            handling.stop()

    # -- heartbeats ------------------------------------------------------------------------------------------------

    def _look_in(self, seconds: float) -> None:
        when_s = self._loop.time() + seconds
        if self._timer is not None:
            if self._due_s <= when_s:
                return
            self._timer.cancel()
        # Use the context of the node's start. Otherwise the timer would keep a local caller's context alive.
        self._timer, self._due_s = self._loop.call_at(when_s, self._look, context=self._context), when_s

    def _look(self) -> None:
        """Send heartbeats for the requests that arrived between the last two checks, and once a second for all older
        ones."""
        now = self._loop.time()
        if self._timer is not None and now - self._due_s > LATE_S:
            self.on_late(now - self._due_s)
        self._timer = None
        since, until = self._looks
        self._looks = until, now
        beats = now >= self._beat_s
        new_since = since
        is_full = beats and now >= self._full_beat_s
        if beats:
            since = float("-inf")
            self._beat_s = now + BEAT_S
        known: dict[Key, HandlerTask | None] = {}
        gone: dict[Key, None] = {}
        heartbeats: dict[tuple[ControlPort, str], _HeartbeatColumns] = {}
        for worker in list(self._workers):
            worker.watched = False
            worker.return_waiting(now)
            any_wanted = False
            for inbound, index, handling in worker.accepted():
                if (asking := inbound.frame.asking) is None:
                    continue
                any_wanted = True
                if handling is not None:
                    handling.note()
                elif not (is_full or inbound.received_s > new_since or asking.queue_ms or asking.window):
                    continue
                if not _takes_signs(inbound):
                    continue
                if self.gone and (key := key_of(worker.port, inbound, index)) in self.gone:
                    gone[key] = None
                    continue
                if inbound.received_s > until:
                    worker.watched = True  # the next check sends its heartbeat
                elif inbound.received_s > since:
                    known[key_of(worker.port, inbound, index)] = handling
                    self._note(heartbeats, worker.port, inbound, index, handling)
            if not any_wanted:
                del self._workers[worker]
        if is_full:
            self._replace_records(known, gone, now)
        else:
            self._known.update(known)
        for (port, inbox), columns in heartbeats.items():
            self._tell(port, inbox, columns)
        if any(worker.watched for worker in self._workers):
            # A long queue is slow to scan, so it is checked less often.
            self._look_in(max(FIRST_S, 20 * (self._loop.time() - now)))
        elif self._workers:
            self._look_in(max(FIRST_S, self._beat_s - now))

    def _replace_records(self, known: dict[Key, HandlerTask | None], gone: dict[Key, None], now: float) -> None:
        """Forget the requests that have ended, after a heartbeat for all requests."""
        spoken = {key: at for key, at in self._known.items() if at is not None and at.speech and at.is_at(key)}
        self._known = {**spoken, **known}
        self.gone = gone
        self._deserted = {inbox: at for inbox, at in self._deserted.items() if now - at[1] <= 2 * BEAT_S}
        self._full_beat_s = now + len(known) / QUEUED_PER_S

    @staticmethod
    def _signed(worker: RequestAcceptor) -> Iterator[Accepted]:
        """Yield the requests whose callers accept heartbeats."""
        for inbound, index, handling in worker.accepted():
            if _takes_signs(inbound):
                yield inbound, index, handling

    def _note(
        self,
        heartbeats: dict[tuple[ControlPort, str], _HeartbeatColumns],
        port: ControlPort,
        inbound: Inbound,
        index: int,
        at: HandlerTask | None,
    ) -> None:
        columns = heartbeats.get((port, inbound.inbox))
        if columns is None:
            columns = heartbeats[port, inbound.inbox] = [], [], []
        elif len(columns[0]) + len(columns[1]) >= AT_ONCE:
            self._tell(port, inbound.inbox, columns)
            columns = heartbeats[port, inbound.inbox] = [], [], []
        waiting, begun, parts = columns
        if at is None:
            waiting.append(inbound.frame.sequence + index)
        else:
            begun.append(inbound.frame.sequence + index)
            parts.append(at.speech.parts if at.speech is not None else 0)

    def _tell(self, port: ControlPort, inbox: str, lists: _HeartbeatColumns) -> None:
        waiting, begun, parts = lists
        signs = Signs(node=self._node, waiting=waiting, begun=begun, parts=parts if any(parts) else ())
        with suppress(AgentBusError):  # disconnected; the next heartbeat replaces this one
            port.notify(inbox, signs, partial(self._nobody, inbox))

    def _nobody(self, inbox: str) -> None:
        """Handle the broker's report that a caller's inbox has no subscriber."""
        now = self._loop.time()
        first, last = self._deserted.pop(inbox, (now, now))
        if now - last > 2 * BEAT_S:
            first = now
        if now - first < DESERTED_S:
            self._deserted[inbox] = first, now
            return
        for worker in list(self._workers):
            for inbound, index, handling in list(self._signed(worker)):
                if inbound.inbox == inbox:
                    self._stop(key_of(worker.port, inbound, index), handling)


_HeartbeatColumns = tuple[list[int], list[int], list[int]]
"""The numbers of queued requests, the numbers of started requests, and the chunk counts of the started ones."""
