"""The worker of an `@on` behavior that receives live events."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Iterator
from functools import partial
from operator import length_hint

from google.protobuf.message import DecodeError

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import OnSpec, RpcSpec
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...errors import SchemaMismatch
from ...messaging._encoding._inbound_message import Inbound
from ...observability._log_fields import HANDLED
from ._behavior_worker import SLICE_S, BehaviorWorker
from ._running_handlers import Run
from ._task_errors import failure_of

LOOK = 16
"""The number of messages between two checks of the clock."""

_NOTHING: Iterator[bytes] = iter(())
"""An empty iterator, used while no frame is being handled."""


class EventWorker(BehaviorWorker):
    """Runs an `@on` behavior. An event whose handler fails is counted and lost.

    `mailbox.size` includes the messages of the current frame until `_settle` subtracts those that have started.
    Updating it for each message would add 5% to the cost of an event.
    """

    __slots__ = ("_dropped_at_stop", "_left", "_singly", "_unsettled")

    def __init__(self, host: AgentView, spec: OnSpec | RpcSpec, handler: Handler) -> None:
        super().__init__(host, spec, handler)
        self._left = _NOTHING  # the messages of the current frame that have not started
        self._singly = False  # whether a handler has logged from another task or thread
        self._unsettled = 0  # how many there were at the last `_settle`
        self._dropped_at_stop: int | None = None  # None unless the agent is stopping

    def _settle(self) -> None:
        left = length_hint(self._left)
        self.mailbox.size -= self._unsettled - left
        self._unsettled = left

    def take_in(self, inbound: Inbound) -> None:
        self._settle()
        super().take_in(inbound)

    @property
    def waiting(self) -> int:
        self._settle()
        return self.mailbox.size

    def runs(self) -> Iterator[Run]:
        for task, work in self.tasks.items():
            if isinstance(work, Inbound):
                yield task, work, len(work.frame.payloads) - length_hint(self._left) - 1
            elif isinstance(work, tuple):
                yield task, *work

    def begin_stop(self) -> None:
        self._dropped_at_stop = self._dropped_at_stop or 0

    def end_stop(self) -> None:
        count, self._dropped_at_stop = self._dropped_at_stop, None
        if count:
            self.host.reporting.dropped_at_stop(self.host.name, self.spec.name, count)

    def reject(self, inbound: Inbound, places: range, why: str) -> None:
        if self._dropped_at_stop is None:
            super().reject(inbound, places, why)
        else:
            self.counters.dropped += len(places)
            self._dropped_at_stop += len(places)

    def reset(self) -> None:
        super().reset()
        self.mailbox.halted = False

    def halt(self, why: str) -> None:
        self.mailbox.halted = True
        super().halt(why)

    async def _run(self, context: contextvars.Context) -> None:
        loop, mailbox = self.host.port.bus.loop, self.mailbox
        start, task = loop.time(), asyncio.current_task(loop)
        assert task is not None
        while mailbox.waiting and self.host.running and not mailbox.halted:
            # Taking a whole frame is faster. Messages are taken singly if several tasks share a frame, or if the
            # mailbox must be able to drop the rest of it. For the third reason, see `_logging_context`.
            if self.spec.concurrency == 1 and self.spec.overflow != "drop_oldest" and not self._singly:
                inbound, first = mailbox.take_frame()
                self.tasks[task] = inbound
                payloads = inbound.frame.payloads
                self._left = left = iter(payloads[first:] if first else payloads)
                self._unsettled = len(payloads) - first
                HANDLED.set(partial(self._logging_context, inbound, left))
                clean = context.copy()
                try:
                    await self._frame(inbound, first, left, context, clean)
                finally:
                    self._settle()
                    self._unsettled, self._left = 0, _NOTHING
                    mailbox.give_back(inbound, len(payloads) - length_hint(left))
            else:
                inbound, index = mailbox.take()
                self.tasks[task] = inbound, index  # A copy of the event would not share the frame's serialized causes.
                HANDLED.set(Context(self.host, inbound, index))
                clean = context.copy()
                await self._frame(inbound, index, iter((inbound.frame.payloads[index],)), context, clean)
            if not self.contexts.unchanged(context, clean):
                break
            if loop.time() - start > SLICE_S:
                await asyncio.sleep(0)
                start = loop.time()
        if mailbox.halted:
            self.reject_waiting("its agent is stopping")

    def _logging_context(self, inbound: Inbound, left: Iterator[bytes]) -> Context:
        """Returns the context for a log line, given a frame and its messages that have not started.

        Setting a context variable for each event would be slow, so it is set for each frame. A task or thread that a
        handler has started may outlive its event, and then cannot tell which event of the frame that was. Its line gets
        no id instead of a wrong id, and from then on the worker takes events singly.
        """
        count = len(inbound.frame.payloads)
        try:
            inside = asyncio.current_task() in self.tasks
        except RuntimeError:  # a thread
            inside = False
        if not inside:
            self._singly = True
        if inside or count == 1:
            return Context(self.host, inbound, count - length_hint(left) - 1)
        return Context(self.host)

    async def _frame(
        self,
        inbound: Inbound,
        first: int,
        left: Iterator[bytes],
        context: contextvars.Context,
        clean: contextvars.Context,
    ) -> None:
        """Handles the remaining messages of a frame, starting at index `first`. Returns early if the agent stops or a
        handler changes the context variables.
        """
        host, counters, mailbox = self.host, self.counters, self.mailbox
        time = host.port.bus.loop.time
        parse = self.parsers[inbound.frame.declaration] if inbound.foreign != "json" else None
        began = turn = time()
        look, index, missed, counts = first + LOOK, first - 1, 0, self.contexts.counts
        try:
            for index, payload in enumerate(left, first):
                try:
                    message = parse(payload) if parse else self.parse(inbound, index)
                except (DecodeError, UnicodeDecodeError, SchemaMismatch) as error:
                    if parse:  # `self.parse` reports its own errors.
                        self.malformed(str(error) if isinstance(error, SchemaMismatch) else "")
                    missed += 1
                    continue
                try:
                    handler = self.handler  # a method call would search the class first, which is slower
                    await handler(message, Context(host, inbound, index))
                except BaseException as raised:
                    missed += 1
                    error = failure_of(raised)
                    if error is None:  # this task is being cancelled
                        self.reject(inbound, range(index, index + 1), "its handler was cancelled")
                        raise
                    counters.count_error(error)
                    self.failed(error)
                    if not host.running:  # supervision is restarting or stopping the agent
                        return
                try:  # inlines `CleanContexts.unchanged` for speed
                    if context != clean or mailbox.halted:
                        return
                except Exception:  # a value that can't be compared
                    return
                if counts and not self.contexts.unchanged(context, clean):
                    return
                if index >= look:
                    look += LOOK
                    if time() - turn > SLICE_S:
                        await asyncio.sleep(0)
                        turn = time()
                        if mailbox.halted or not host.running or self._singly:
                            return
        finally:
            counters.handled += index + 1 - first - missed
            counters.busy_s += (took_s := time() - began)
            if self.times is not None and index >= first:  # the events of one frame are timed together
                self.times.add(took_s, index + 1 - first)
