"""Requests that a node has accepted and not answered yet.

Their requesters get signs of life, and can say that nobody waits any more. Then a handler is cancelled, and a request
in a queue is never begun. Only requesters that ask for it in their frame get signs: see `Asking`.

A sign comes 25 to 50 ms after a request, then each second. So a quick answer costs no message more, and next to no
time: nothing is noted of a request before its first sign. One sign speaks of all requests of a node to an agent. Its
reply subject lets the broker say that the requester's node has gone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Protocol

from google.protobuf.message import DecodeError

from ..errors import AgentBusError, SchemaMismatch
from ._deadline_queue import Bucket
from ._inbound_message import Inbound
from ._request_call import ControlPort
from ._serialization import Credit, Frame, Left, Signs

FIRST_S = 0.025
"""Seconds between two looks while there are new requests."""
BEAT_S = 1.0
"""Seconds between two signs."""
DESERTED_S = 2.5
"""Seconds for which the broker has to say that a requester's node is gone: it may only have lost its link."""
LATE_S = 1.0
"""Seconds by which a look must be late for the event loop to have stood still."""
LONG_S = 3.0
"""The deadline of a handler that may run so many seconds is noted at the first look at it: few run until then."""
AT_ONCE = 8192
"""Requests of which one sign speaks."""

Key = tuple[str, str, int, int]
"""A request at an agent: the agent's name, the requester's, the life of the requester's node, the number."""
Accepted = tuple[Inbound, int, "HandlerTask | None"]
"""A request: its frame, its place there, and the task that its handler runs in; None: it waits."""


class RequestAcceptor(Protocol):
    """What takes requests: a worker.

    Attributes:
        watched: whether a look at its new requests is due soon.
    """

    watched: bool

    @property
    def port(self) -> ControlPort:
        """The agent's."""
        ...

    def accepted(self) -> Iterator[Accepted]:
        """All requests that it has not answered."""
        ...

    def running(self) -> Iterator[HandlerTask]:
        """The tasks of its handlers."""
        ...


def key_of(port: ControlPort, inbound: Inbound, index: int) -> Key:
    """Identifies a request."""
    frame = inbound.frame
    return port.source, frame.source, frame.epoch, frame.sequence + index


def _takes_signs(inbound: Inbound) -> bool:
    return inbound.frame.asking is not None and bool(inbound.reply) and not inbound.foreign


class OpenReplyStream(Protocol):
    """An answer in parts that is being given. `parts` counts them."""

    parts: int

    def credit(self, until: int) -> None:
        """Its reader takes more."""
        ...

    def close(self) -> None:
        """Its handler has ended."""
        ...


class HandlerTask:
    """A worker's task, and the request whose handler runs in it.

    Attributes:
        rang: whether it has cancelled the handler: the deadline has passed, or nobody waits any more.
        ends_s: the deadline, until it is noted; else 0.
        until_s: the deadline, where the parts of an answer have moved it; else 0.
        port, inbound, index: the agent's port, the request's frame and its place there; no frame between two requests.
        speech: its answer in parts, if it gives one.
    """

    __slots__ = ("_bucket", "ends_s", "inbound", "index", "port", "rang", "speech", "task", "until_s")

    def __init__(self, port: ControlPort) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self.port = port
        self.rang = False
        self.ends_s = self.until_s = 0.0
        self.inbound: Inbound | None = None
        self.index = 0
        self.speech: OpenReplyStream | None = None
        self._bucket: Bucket | None = None

    def note(self) -> None:
        """Has the handler cancelled at `ends_s`, unless that is 0."""
        if self.ends_s:
            self._bucket = self.port.deadlines.add(self, self.ends_s)
            self.ends_s = 0.0

    def end(self) -> None:
        """The handler has ended. It must be called before the next one begins, which would be cancelled otherwise."""
        self.inbound = None
        self.ends_s = 0.0
        if self.rang:  # a handler that ignores its cancellation has an outcome, which counts
            self.reset()
        if self._bucket is not None:
            self._bucket.pop(self, None)
            self._bucket = None
        if self.speech is not None:
            self.speech.close()
            self.speech = None
            self.until_s = 0.0

    def is_at(self, key: Key) -> bool:
        """Whether the handler of that request runs."""
        return self.inbound is not None and key_of(self.port, self.inbound, self.index) == key

    def expire(self) -> None:
        """The deadline has passed, unless it was moved."""
        if self.until_s > self.task.get_loop().time():
            self._bucket = self.port.deadlines.add(self, self.until_s)
        else:
            self.stop()

    def stop(self) -> None:
        """Cancels the handler: nobody waits any more."""
        if not self.rang:
            self.rang = True
            self.task.cancel()

    def reset(self) -> bool:
        """Takes the cancellation back, if it rang; returns whether it did."""
        if not self.rang:
            return False
        self.rang = False
        self.task.uncancel()
        return True


class PendingRequests:
    """One node's.

    Args:
        node: the node's name.
        loop: its event loop.

    Attributes:
        gone: requests that wait in a queue, and whose requester has left. A worker takes them out as their turn comes.
        on_late: called with the seconds for which the event loop stood still while there were requests.
    """

    __slots__ = (
        "_beat_s",
        "_context",
        "_deserted",
        "_due_s",
        "_known",
        "_looks",
        "_loop",
        "_node",
        "_timer",
        "_workers",
        "gone",
        "on_late",
    )

    def __init__(self, node: str, loop: asyncio.AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        self._workers: dict[RequestAcceptor, None] = {}
        self._known: dict[Key, HandlerTask | None] = {}  # those that a sign has spoken of, and answers in parts
        self.gone: dict[Key, None] = {}
        self._deserted: dict[str, tuple[float, float]] = {}  # by inbox: when it was first and last said to be gone
        self._context = copy_context()
        self._looks = (float("-inf"), float("-inf"))  # the one before the last, and the last
        self._beat_s = 0.0
        self._timer: asyncio.Handle | None = None
        self._due_s = 0.0  # the timer's; uvloop gives none for less than half a millisecond
        self.on_late: Callable[[float], None] = lambda _: None

    def __len__(self) -> int:
        wanted = (key_of(worker.port, *each[:2]) for worker in self._workers for each in self._signed(worker))
        return sum(1 for key in wanted if key not in self.gone)

    # -- the worker's side -----------------------------------------------------------------------------------------

    def watch(self, worker: RequestAcceptor) -> None:
        """A worker has got new requests."""
        worker.watched = True
        self._workers[worker] = None
        self._look_in(FIRST_S)

    def tell_soon(self) -> None:
        """Gives the next sign now, not after a second."""
        self._beat_s = self._loop.time()
        self._look_in(0.0)

    def speaks(self, key: Key, handling: HandlerTask) -> None:
        """That request is answered in parts, so its requester can be heard before the first sign."""
        self._known[key] = handling

    def close(self) -> None:
        """Gives no further sign."""
        if self._timer is not None:
            self._timer.cancel()
        self._workers.clear()

    # -- the requester's side --------------------------------------------------------------------------------------

    def left(self, frame: Frame) -> None:
        """Cancels the handlers of requests that their requesters gave up. Raises `SchemaMismatch`."""
        for payload in frame.payloads:
            try:
                told = Left.FromString(payload)
            except DecodeError as error:
                raise SchemaMismatch(f"not a {frame.type}: {error}") from None
            key = (told.agent, frame.source, frame.epoch, told.request)
            if key in self._known:
                self._stop(key, self._known.pop(key))

    def credit(self, frame: Frame) -> None:
        """Readers take more parts. Raises `SchemaMismatch`."""
        for payload in frame.payloads:
            try:
                told = Credit.FromString(payload)
            except DecodeError as error:
                raise SchemaMismatch(f"not a {frame.type}: {error}") from None
            key = (told.agent, frame.source, frame.epoch, told.request)
            handling = self._known.get(key)
            if handling is not None and handling.speech is not None and handling.is_at(key):
                handling.speech.credit(told.until)

    def _stop(self, key: Key, handling: HandlerTask | None) -> None:
        """Cancels a request's handler. `handling` is where it ran at the last sign; None: it waited then."""
        if handling is None:  # it may have begun
            running = (each for worker in self._workers for each in worker.running())
            handling = next((each for each in running if each.is_at(key)), None)
        if handling is None:
            self.gone[key] = None
        elif handling.is_at(key):
            handling.stop()

    # -- signs -----------------------------------------------------------------------------------------------------

    def _look_in(self, seconds: float) -> None:
        when_s = self._loop.time() + seconds
        if self._timer is not None:
            if self._due_s <= when_s:
                return
            self._timer.cancel()
        # With the context of the node's start: that of a requester within this process would stay alive with the timer.
        self._timer, self._due_s = self._loop.call_at(when_s, self._look, context=self._context), when_s

    def _look(self) -> None:
        """Tells of requests that came between the last two looks; each second, of all but those that came since."""
        now = self._loop.time()
        if self._timer is not None and now - self._due_s > LATE_S:
            self.on_late(now - self._due_s)
        self._timer = None
        since, until = self._looks
        self._looks = until, now
        beats = now >= self._beat_s
        if beats:
            since = float("-inf")
            self._beat_s = now + BEAT_S
        known: dict[Key, HandlerTask | None] = {}
        gone: dict[Key, None] = {}
        told: dict[tuple[ControlPort, str], _HeartbeatColumns] = {}
        for worker in list(self._workers):
            worker.watched = False
            any_wanted = False
            for inbound, index, handling in worker.accepted():
                if inbound.frame.asking is None:
                    continue
                any_wanted = True
                if handling is not None:
                    handling.note()
                if not _takes_signs(inbound):
                    continue
                if self.gone and (key := key_of(worker.port, inbound, index)) in self.gone:
                    gone[key] = None
                    continue
                if inbound.received_s > until:
                    worker.watched = True  # it is told of at the next look
                elif inbound.received_s > since:
                    known[key_of(worker.port, inbound, index)] = handling
                    self._note(told, worker.port, inbound, index, handling)
            if not any_wanted:
                del self._workers[worker]
        if beats:
            spoken = {key: at for key, at in self._known.items() if at is not None and at.speech and at.is_at(key)}
            self._known = {**spoken, **known}
            self.gone = gone
            self._deserted = {inbox: at for inbox, at in self._deserted.items() if now - at[1] <= 2 * BEAT_S}
        else:
            self._known.update(known)
        for (port, inbox), lists in told.items():
            self._tell(port, inbox, lists)
        if any(worker.watched for worker in self._workers):
            # A long queue takes long to look through, so it is looked at less often.
            self._look_in(max(FIRST_S, 20 * (self._loop.time() - now)))
        elif self._workers:
            self._look_in(max(FIRST_S, self._beat_s - now))

    @staticmethod
    def _signed(worker: RequestAcceptor) -> Iterator[Accepted]:
        """The requests whose senders take signs."""
        for inbound, index, handling in worker.accepted():
            if _takes_signs(inbound):
                yield inbound, index, handling

    def _note(
        self,
        told: dict[tuple[ControlPort, str], _HeartbeatColumns],
        port: ControlPort,
        inbound: Inbound,
        index: int,
        at: HandlerTask | None,
    ) -> None:
        lists = told.get((port, inbound.inbox))
        if lists is None:
            lists = told[port, inbound.inbox] = [], [], []
        elif len(lists[0]) + len(lists[1]) >= AT_ONCE:
            self._tell(port, inbound.inbox, lists)
            lists = told[port, inbound.inbox] = [], [], []
        waiting, begun, parts = lists
        if at is None:
            waiting.append(inbound.frame.sequence + index)
        else:
            begun.append(inbound.frame.sequence + index)
            parts.append(at.speech.parts if at.speech is not None else 0)

    def _tell(self, port: ControlPort, inbox: str, lists: _HeartbeatColumns) -> None:
        waiting, begun, parts = lists
        signs = Signs(node=self._node, waiting=waiting, begun=begun, parts=parts if any(parts) else ())
        with suppress(AgentBusError):  # there is no link: the next sign will do
            port.notify(inbox, signs, partial(self._nobody, inbox))

    def _nobody(self, inbox: str) -> None:
        """The broker says that nobody listens to that inbox."""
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
"""The numbers of requests that wait, those that have begun, and how many parts these have."""
