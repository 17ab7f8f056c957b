"""Reports that a person is being asked, to everybody who waits for the answer.

The question may be far from the user: a tool asks a specialist agent, whose own tool needs the approval. Each tool call
on that way must stop its clock, and each turn must yield ``Part(waits_for=...)``.

Within one task and its children, turns and clocks register as listeners in a context variable. Between agents, the
report is a note about the request (`agentbus.messaging._requests._request_call`), or in the field ``waits_for`` of a
part.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar

from ..._lowlevel import report_wait
from ..._lowlevel.frames import ON_WAIT, RequestCall
from ..._model_and_tool_metrics import turn_step
from ..._text._strings import clip
from ...agents._handler_context import Context
from ...approvals import AwaitedApproval, question_of

type Listener = Callable[[str], AbstractContextManager[object]]
"""Takes an approval's name, and returns a context that lasts while the person is being asked."""

_listeners: ContextVar[tuple[Listener, ...]] = ContextVar("agentbus_wait_listeners", default=())


def report_to(tell: Callable[[str], object]) -> None:
    """Passes the name of each approval that the current task waits for from now on to `tell`."""
    _listeners.set((*_listeners.get(), lambda approval: nullcontext(tell(approval))))


def waiting(approval: str, ctx: Context) -> AbstractContextManager[None]:
    """A context in which the current task waits for a person."""
    return _reported(approval, ctx, _listeners.get())


@contextmanager
def _reported(approval: str, ctx: Context, listeners: tuple[Listener, ...]) -> Generator[None]:
    with turn_step(ctx, "approval", approval), ExitStack() as stack:
        for listener in listeners:
            stack.enter_context(listener(approval))
        report_wait(ctx, approval)
        stack.callback(report_wait, ctx, "")
        yield


class ToolTimer:
    """The timeout of one tool call. It is paused while the call waits for an approval.

    Attributes:
        expired: A future that completes when the time is up.
    """

    def __init__(self, limit_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._left_s = limit_s
        self._pauses = 0
        self.expired: asyncio.Future[None] = self._loop.create_future()
        self._start()

    def watch(self, ctx: Context) -> None:
        """Pauses for the approvals of the current task, and for those of the requests that the task makes."""
        listeners = (*_listeners.get(), self._paused)
        _listeners.set(listeners)
        ON_WAIT.set(_Requests(lambda approval: _reported(approval, ctx, listeners)).update)

    def close(self) -> None:
        """Stop the timer when the call has ended."""
        self._timer.cancel()
        self.expired.cancel()

    @contextmanager
    def _paused(self, _: str) -> Generator[None]:
        if not self._pauses:
            self._left_s = self._ends_s - self._loop.time()
            self._timer.cancel()
        self._pauses += 1
        try:
            yield
        finally:
            self._pauses -= 1
            if not self._pauses and not self.expired.done():
                self._start()

    def _start(self) -> None:
        self._ends_s = self._loop.time() + self._left_s
        self._timer = self._loop.call_at(self._ends_s, self.expired.set_result, None)


class _Requests:
    """The requests of one tool call whose agents have reported an approval."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._open: dict[RequestCall, _RemoteWait] = {}

    def update(self, call: RequestCall, approval: str, in_part: bool) -> None:
        """See `ON_WAIT`."""
        if approval and call not in self._open and not call.future.done():
            self._open[call] = _RemoteWait(self._listener)
            call.future.add_done_callback(lambda _: self._open.pop(call).end())
        if call in self._open:
            self._open[call].update(
                AwaitedApproval(clip(approval, 200), clip(question_of(approval), 200)), in_part=in_part
            )


class _RemoteWait:
    """What one request waits for. An agent may report the same question both in a note and in a part."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._reports: Counter[tuple[str, bool]] = Counter()
        self._notes = 0  # questions that notes have opened and not settled
        self._in_part = False  # whether the last part was a report
        self._waits = ExitStack()

    def update(self, approval: str, *, in_part: bool) -> None:
        """Takes one report. An empty `approval` ends a wait."""
        if in_part:
            self._in_part = bool(approval)
        else:
            self._notes = max(0, self._notes + (1 if approval else -1))
        if approval:
            self._reports[approval, in_part] += 1
            if self._reports[approval, in_part] > self._reports[approval, not in_part]:
                self._waits.enter_context(self._listener(approval))
        elif not (self._notes or self._in_part):
            self.end()

    def end(self) -> None:
        """End all waits of the request."""
        self._waits.close()
