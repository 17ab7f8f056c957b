"""An event loop with virtual time, which advances its clock instead of waiting.

The selector adds each timeout to its own clock, and the loop reports that clock as its time. Callbacks run in asyncio's
usual order, unless their simulated process is paused or has crashed.

Time advances only when no callback is ready, and the loop never waits for anything outside the process. Tasks and
futures hash to their creation number, so that the sets in `asyncio.TaskGroup` and `asyncio.wait` have the same order in
every run.
"""

from __future__ import annotations

import asyncio
import gc
import linecache
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from contextvars import Context
from functools import partial
from math import inf, nextafter
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NoReturn

from .._concurrency._tasks import cancel
from .._lowlevel.workers import RunningHandlers
from ._ready_queue import ReadyQueue
from ._simulated_process import Process, adopt, outside_processes, process_of
from ._simulation_errors import NotSimulated, SimulationDeadlock, SimulationFailed, SimulationStalled, SimulationTimeout
from ._timer_queue import TimerQueue
from ._traced_timers import TaskTrace, TracedTimer

MOST = 20
"""The maximum number of tasks that an error lists. Further tasks are only counted."""
_LIBRARIES = (str(Path(asyncio.__file__).parent), str(Path(__file__).parent.parent))
EPOCH_S = 946_684_800.0
"""The time at which the clocks of the nodes and the broker start, which is 2000-01-01T00:00:00Z."""
MAX_TURNS = 1_000_000
"""The number of loop iterations at one instant after which the simulation counts as stalled."""
COLLECT_EVERY = 20_000
"""Loop iterations between two collections of young garbage. Fixed points keep the effects of finalizers repeatable."""
RESOLUTION_S = 1e-9
"""A timer fires if it is due within this time."""
MAX_STEP_S = 86_400.0
"""As in asyncio, one loop iteration waits at most this long."""
_OUTSIDE = {
    "a thread": (
        "run_in_executor",
        "use `await ctx.work(function, ..., takes_s=1.0)`, or call the function itself; for a Node write `await "
        "sim.node(...)`. `ctx.content` and messages above the broker's size limit use threads too, so test them on a "
        '`Node("memory://")`',
    ),
    "a name server": ("getaddrinfo getnameinfo", "agents reach one another through nodes of `await sim.node(...)`"),
    "a socket": (
        "create_connection create_server create_unix_connection create_unix_server create_datagram_endpoint "
        "connect_accepted_socket start_tls sendfile sock_recv sock_recv_into sock_recvfrom sock_recvfrom_into "
        "sock_sendall sock_sendto sock_connect sock_accept sock_sendfile add_reader add_writer",
        "agents reach one another through nodes of `await sim.node(...)`; give anything else to the agent as an "
        "argument",
    ),
    "a process": ("subprocess_exec subprocess_shell connect_read_pipe connect_write_pipe", "simulate it with an agent"),
}


class NumberedFuture[T](asyncio.Future[T]):
    """A future whose hash is its creation number instead of its address."""

    __slots__ = ("number",)

    def __init__(self, number: int, *, loop: asyncio.AbstractEventLoop) -> None:
        self.number = number
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self.number


class NumberedTask[T](asyncio.Task[T]):
    """A task whose hash is its creation number instead of its address.

    Attributes:
        process: The process of the task, or None for the scenario's tasks.
        trace: Identifies the task in its timers.
        creator: The function that has started the task.
        is_detached: False if the creator has used ``gather``, ``wait_for``, ``shield`` or a ``TaskGroup``.
    """

    __slots__ = ("creator", "is_detached", "number", "process", "trace")

    def __init__(
        self,
        number: int,
        process: Process | None,
        coro: Coroutine[Any, Any, T],
        **options: Any,
    ) -> None:
        # Set these first, because an eager task runs and is hashed during its construction.
        self.number = number
        self.process = process
        self.creator, self.is_detached = _task_origin()
        self.trace = _current_trace(options["loop"]).child(number, is_detached=self.is_detached)
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self.number


def _task_origin() -> tuple[CodeType, bool]:
    """Return the function that is creating a task, and whether that task is detached from it."""
    frame = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
    called = ""
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(("asyncio.", __name__)):
        called = frame.f_code.co_qualname
        frame = frame.f_back
    return frame.f_code, called not in ("gather", "wait_for", "shield", "TaskGroup.create_task")


class VirtualClock(selectors.BaseSelector):
    """A selector that advances its clock instead of waiting.

    Args:
        limit_s: The time at which it raises `SimulationTimeout`.
        give_up: Builds the error to raise from an error class and a message.

    Attributes:
        now: The virtual time in seconds.
        interrupt: An exception to raise in the next loop iteration. It carries exceptions that asyncio would otherwise
            trap in a callback, such as a test's timeout.
        is_idle: Returns whether none of the remaining timers can wake a task.
    """

    def __init__(self, limit_s: float, give_up: Callable[[type[SimulationFailed], str], SimulationFailed]) -> None:
        self.now = 0.0
        self.limit_s = limit_s
        self.interrupt: BaseException | None = None
        self.is_idle: Callable[[], bool] = lambda: False
        self._turns = 0
        self._give_up = give_up
        self._still = 0
        self._keys: dict[int, selectors.SelectorKey] = {}

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Advance the clock by `timeout`. Raises `SimulationDeadlock` for None, because nothing can happen then."""
        self._turns += 1
        if not self._turns % COLLECT_EVERY:
            gc.collect(1)
        if self.interrupt is not None:
            interrupt, self.interrupt = self.interrupt, None
            raise interrupt
        if timeout is None or (timeout > 0.0 and self.is_idle()):
            raise self._give_up(SimulationDeadlock, "the scenario is waiting, but nothing can ever happen again")
        if timeout <= 0.0:
            if self.now + RESOLUTION_S == self.now:  # After 194 days, the resolution is lost in rounding.
                self.now = nextafter(self.now, inf)
            self._still += 1
            if self._still > MAX_TURNS:
                self._still = 0
                raise self._give_up(SimulationStalled, f"{MAX_TURNS} loop iterations ran, but time stands still")
            return []
        self._still = 0
        if self.now + timeout > self.limit_s:
            self.now = max(self.now, self.limit_s)
            raise self._give_up(SimulationTimeout, f"limit_s={self.limit_s:g} is reached")
        self.now += timeout
        return []

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        """Accept the loop's own wake-up pipe, which is never polled. Anything else raises `NotSimulated`."""
        if self._keys:
            raise NotSimulated(f"a simulation can't wait for {fileobj!r}: virtual time has no sockets, pipes or files")
        key = selectors.SelectorKey(fileobj, _number(fileobj), events, data)
        self._keys[key.fd] = key
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._keys.pop(_number(fileobj))

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._keys


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose virtual time starts at 0.

    Args:
        limit_s: The virtual time at which the loop raises `SimulationTimeout`.

    Attributes:
        breaches: One `NotSimulated` error for each attempt to do something that virtual time does not support, oldest
            first.
        timers: The timers that have not fired yet.
    """

    epoch_s = EPOCH_S  # The broker's Unix time is this plus the loop's time.
    skipped_s = 0.0  # the seconds that `Simulation.skip` has jumped over
    hears_signals = False
    computes_inline = True  # `Context.work` runs its functions on the loop
    # asyncio sets these attributes, and the type stubs omit them.
    _closed: bool
    _debug: bool
    _stopping: bool

    def __init__(self, limit_s: float) -> None:
        self._virtual = VirtualClock(limit_s, self._gave_up)
        self._numbers = 0
        self._callback_trace = TaskTrace()  # stands for all code that runs outside of tasks
        self._thread = threading.get_ident()
        self.breaches: list[NotSimulated] = []
        self.timers = TimerQueue()
        super().__init__(self._virtual)
        self._virtual.is_idle = self._only_samples
        self.on_step: Callable[[NumberedTask[Any]], None] | None = None  # is called after each step of a node's task
        # A task that sleeps in a `finally` block after a crash would never wake up, so it is cancelled again.
        self._ready = ReadyQueue(lambda process: cancel(*tasks_of(process)), self._observed)
        self._outside = outside_processes()

    def _run_once(self) -> None:
        """Run one loop iteration. This follows asyncio's method, without the parts for I/O and for slow callbacks."""
        clock = self._virtual
        due_s = self.timers.next_due()
        if self._ready or self._stopping:
            clock.select(0.0)
        else:
            clock.select(None if due_s is None else min(due_s - clock.now, MAX_STEP_S))
        self.timers.pop_due(clock.now + RESOLUTION_S, self._ready.append)
        self._ready.run()

    def _timer_handle_cancelled(self, handle: Any) -> None:
        if handle._scheduled:
            self.timers.cancelled += 1

    def close(self) -> None:
        super().close()
        self.timers.clear()

    def _observed(self, handle: Any) -> asyncio.Handle:
        """If a handle is a step of a task, return a handle that calls `on_step` after it."""
        if self.on_step is None or not isinstance(getattr(handle._callback, "__self__", None), NumberedTask):
            return handle
        return asyncio.Handle(self._run_step, (handle, handle._callback.__self__), self, self._outside)

    def _run_step(self, handle: Any, task: NumberedTask[Any]) -> None:
        handle._run()
        if self.on_step is not None:
            self.on_step(task)

    def _only_samples(self) -> bool:
        """A node samples a waiting handler forever, which must not hide a deadlock."""
        return _is_sample(self.timers.first()) and all(map(_is_sample, self.timers.pending()))

    @property
    def virtual(self) -> VirtualClock:
        """The clock of the loop."""
        return self._virtual

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._virtual.now

    def all_tasks(self) -> list[asyncio.Task[Any]]:
        """Return the unfinished tasks in creation order."""
        return sorted(asyncio.all_tasks(self), key=hash)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
        if self._closed or self._debug:  # Only then does asyncio's slower method have anything to check.
            return super().call_soon(callback, *args, context=context)
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._check_open()
        adopt(context)
        timer = TracedTimer(when, callback, args, self, context)
        caller = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        timer.trace(caller, self._virtual.now, _current_trace(self))
        self.timers.add(timer, when)
        return timer

    def create_future(self) -> asyncio.Future[Any]:
        self._numbers += 1
        return NumberedFuture(self._numbers, loop=self)

    def create_task[T](
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: Context | None = None,
        **options: Any,
    ) -> asyncio.Task[T]:
        """Create a task, whose default name has a number from this loop's own counter."""
        # The loop does not use asyncio's task counter, because the whole process shares that counter.
        self._check_open()
        adopt(context)
        self._numbers += 1
        number = self._numbers
        name = f"task-{number}" if name is None else str(name)
        return NumberedTask(number, process_of(context), coro, loop=self, name=name, context=context, **options)

    def set_task_factory(self, factory: object) -> None:
        """Reject any factory except None, because this loop must create and number the tasks itself."""
        if factory is not None:
            self.refuse("set_task_factory", "a simulation makes its own tasks, so that they have one order in each run")

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        if threading.get_ident() != self._thread:
            self.refuse("call_soon_threadsafe", "another thread can't reach into virtual time")
        return self.call_soon(callback, *args, context=context)

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:
        """Raise `NotImplementedError`, as asyncio does on platforms without signals.

        `Node.run` then continues without signal handlers.
        """
        raise NotImplementedError("a simulation has no signals: use sim.stop(name) or sim.crash(name)")

    def refuse(self, what: str, remedy: str) -> NoReturn:
        """Raise `NotSimulated` for an operation that virtual time does not support, and add the error to `breaches`."""
        breach = NotSimulated(f"{what} in a simulation: {remedy}")
        self.breaches.append(breach)
        raise breach

    def _check_open(self) -> None:
        if self._closed:
            raise RuntimeError("Event loop is closed")

    def _gave_up(self, kind: type[SimulationFailed], why: str) -> SimulationFailed:
        return kind(f"{why}; at {elapsed_s(self):.6f} s these tasks are waiting:\n{describe_tasks(self.all_tasks())}")


def elapsed_s(loop: VirtualTimeLoop) -> float:
    """Return the loop's time plus the seconds that `Simulation.skip` has jumped over."""
    return loop.time() + loop.skipped_s


def tasks_of(process: Process) -> list[asyncio.Task[Any]]:
    """Return the unfinished tasks of a process in creation order."""
    tasks = sorted(asyncio.all_tasks(), key=hash)
    return [task for task in tasks if isinstance(task, NumberedTask) and task.process is process]


def _current_trace(loop: VirtualTimeLoop) -> TaskTrace:
    return getattr(asyncio.current_task(loop), "trace", loop._callback_trace)  # pyright: ignore[reportPrivateUsage]


def _is_sample(timer: Any) -> bool:
    return isinstance(getattr(timer._callback, "__self__", None), RunningHandlers)


def _number(fileobj: Any) -> int:
    return fileobj if isinstance(fileobj, int) else fileobj.fileno()


def _name_of(function: Callable[..., object]) -> str:
    """Return a function's name. For a wrapper such as that of `asyncio.to_thread`, return the innermost name."""
    if isinstance(function, partial):
        inner = [arg for arg in function.args if callable(arg)]
        return _name_of(inner[0] if inner else function.func)
    return getattr(function, "__qualname__", repr(function))


def _refusal(name: str, what: str, remedy: str) -> Callable[..., NoReturn]:
    def refused(self: VirtualTimeLoop, *args: object, **_: object) -> NoReturn:
        called = [_name_of(arg) for arg in args if callable(arg)]
        self.refuse(f"{what} ({name}{' of ' + called[0] if called else ''})", remedy)

    refused.__name__ = name
    return refused


for _what, (_names, _remedy) in _OUTSIDE.items():
    for _name in _names.split():
        setattr(VirtualTimeLoop, _name, _refusal(_name, _what, _remedy))


def describe_tasks(tasks: Iterable[asyncio.Task[object]]) -> str:
    """Return one line for each task, with its name and the place where it is waiting."""
    lines = [f"  {task.get_name()}: {where(task)}" for task in tasks]
    hidden = len(lines) - MOST
    return "\n".join([*lines[:MOST], *([f"  and {hidden} more"] if hidden > 0 else [])]) or "  no task"


def where(task: asyncio.Task[object]) -> str:
    """Return ``file:line in function: source`` for a task's innermost await, preferring the user's own code."""
    frames = list(_frames(task.get_coro()))
    if not frames:
        return "finished" if task.done() else "not started, or in an awaitable without frames"
    theirs = [frame for frame in frames if not frame.f_code.co_filename.startswith(_LIBRARIES)]
    frame = (theirs or frames)[-1]
    text = _place(frame.f_code, frame.f_lineno)
    if frame is frames[-1]:
        return text
    return f"{text}  (in {frames[-1].f_code.co_qualname})"


def _place(code: CodeType, line: int) -> str:
    source = linecache.getline(code.co_filename, line).strip()
    return f"{code.co_filename}:{line} in {code.co_qualname}" + (f": {source}" if source else "")


def _frames(awaitable: object) -> Iterable[FrameType]:
    """Yield the frames of a chain of awaited coroutines, generators and async generators, outermost first."""
    while awaitable is not None:
        for frame_name, next_name in (("cr_frame", "cr_await"), ("gi_frame", "gi_yieldfrom"), ("ag_frame", "ag_await")):
            frame = getattr(awaitable, frame_name, None)
            if isinstance(frame, FrameType):
                yield frame
                awaitable = getattr(awaitable, next_name, None)
                break
        else:
            return
