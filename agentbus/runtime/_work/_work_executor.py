"""Runs the functions of `Context.work` outside the event loop, in threads or processes.

Each agent has `work_limit` slots. A function holds its slot until it has really ended, even if its caller was cancelled
or its agent was restarted. A function in a thread cannot be interrupted, but a function in a process ends with its
caller.

Threads are reused, because starting one blocks the event loop for longer than most short functions take. The threads
are daemons and the processes end with this process, so neither delays the exit of the program.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from math import isclose
from queue import SimpleQueue
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ..._concurrency._platform import after_fork, require_unix
from ...agents._agent_and_node_views import Handled
from ...agents._enclosing_permits import enclosing_permits
from ...errors import Busy, DefinitionError
from ._work_subprocess_main import Result, result_of

if TYPE_CHECKING:
    from ._work_subprocess_handle import WorkerProcess

MAX_IDLE_THREADS = 16
"""The largest number of idle threads that are kept for reuse."""

type _Jobs = SimpleQueue[tuple[str, Callable[[], None]]]
_idle: deque[_Jobs] = deque()
after_fork(_idle.clear)  # a forked child has no such threads


def in_thread(name: str, job: Callable[[], None]) -> None:
    """Runs `job`, which must not raise, in a thread with the given name. Raises `RuntimeError` if no thread can be
    started.
    """
    try:
        jobs = _idle.pop()
    except IndexError:
        jobs: _Jobs = SimpleQueue()
        threading.Thread(target=_serve, args=(jobs,), name=name, daemon=True).start()
    jobs.put((name, job))


def _serve(jobs: _Jobs) -> None:
    thread = threading.current_thread()
    while True:
        thread.name, job = jobs.get()
        job()
        del job  # release everything that the job refers to
        if len(_idle) >= MAX_IDLE_THREADS:
            return
        thread.name = "agentbus: idle"
        _idle.append(jobs)


TURN_S = 0.001


class SwitchInterval:
    """A context manager that shortens the GIL switch interval while a function of `Context.work` runs in a thread.

    The event loop releases the GIL at each system call, and a computing thread then holds it for 5 ms. With 1 ms, other
    agents reply in less than half the time. The computation slows down only while other threads want the GIL. The
    program's own interval is restored when the last user leaves.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._before_s = TURN_S

    def __enter__(self) -> None:
        with self._lock:
            self._users += 1
            if self._users == 1:
                self._before_s = sys.getswitchinterval()
                sys.setswitchinterval(min(self._before_s, TURN_S))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        with self._lock:
            if not self._users:  # the process was forked within the block
                return
            self._users -= 1
            ours = isclose(sys.getswitchinterval(), min(self._before_s, TURN_S), rel_tol=0.01)
            if self._users == 0 and ours:  # otherwise the program has set its own interval meanwhile
                sys.setswitchinterval(self._before_s)

    def after_fork(self) -> None:
        """In a forked child, forgets the parent's threads, one of which may have held the lock."""
        self._lock = threading.Lock()
        if self._users:
            self._users = 1
            self.__exit__(None, None, None)


SHORT_SWITCH_INTERVAL = SwitchInterval()
"""The one instance for this process."""
after_fork(SHORT_SWITCH_INTERVAL.after_fork)


ANSWER_S = 0.05
"""The most seconds before its deadline at which a request stops waiting for a slot, so that `Busy` arrives in time."""


class WorkSlots:
    """A first-in, first-out semaphore whose limit is passed with each call.

    Attributes:
        taken: the number of slots in use.
    """

    def __init__(self) -> None:
        self.taken = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def take(self, limit: int) -> None:
        """Waits until fewer than `limit` slots are in use, and takes one."""
        if self.taken < limit and not self._waiting:
            self.taken += 1
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                with suppress(ValueError):  # `free` has already removed it
                    self._waiting.remove(turn)
            else:  # the slot was granted at the moment of cancellation
                self.free()
            raise

    def free(self) -> None:
        """Releases a slot to the caller that has waited longest."""
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                return
        self.taken -= 1


@dataclass(slots=True)
class RunningCall:
    """A function that is running.

    Attributes:
        name: the function's name.
        owner: the message whose handler called it, if any.
        ended: completes when the function has really ended.
        abandoned: whether its caller was cancelled.
        has_slot: whether it counts against `work_limit`.
        in_process: whether it runs in a process, which ends soon after its caller is cancelled.
    """

    name: str
    owner: Handled | None
    ended: asyncio.Future[Result]
    abandoned: bool = False
    has_slot: bool = True
    in_process: bool = False


class Executor:
    """Runs the functions of one agent, and holds its idle worker processes for reuse.

    Args:
        agent: the agent's name.
        loop: the node's event loop.

    Attributes:
        running: the functions that run now.
    """

    def __init__(self, agent: str, loop: asyncio.AbstractEventLoop) -> None:
        self._agent = agent
        self._loop = loop
        self._places = WorkSlots()
        self._idle: list[WorkerProcess] = []
        self._job_types: set[str] = set()  # the types of the jobs whose handlers have asked for a slot
        self.running: dict[asyncio.Future[Result], RunningCall] = {}

    @property
    def taken(self) -> int:
        """The number of running functions."""
        return self._places.taken

    def blocks(self, job_type: str, limit: int) -> bool:
        """Returns whether jobs of this type are known to need a slot, and abandoned threads hold all slots."""
        if job_type not in self._job_types or self.taken < limit:
            return False
        return sum(call.abandoned and call.has_slot and not call.in_process for call in self.running.values()) >= limit

    async def work(
        self,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        *,
        process: bool,
        takes_s: float,
        limit: object,
        deadline_s: float | None,
        owner: Handled | None = None,
    ) -> Any:
        """Runs a function, and returns its result or raises its exception. See `Context.work` for the arguments."""
        name = _checked(function, takes_s)
        if process and not getattr(self._loop, "computes_inline", False):
            require_unix("ctx.work(process=True)", "Leave out process=True to run the function in a thread")
        most = _checked_limit(limit, self._agent)
        if owner is not None and owner[0].engagement is not None:
            self._job_types.add(owner[0].frame.type)
        wait_s = None if deadline_s is None else deadline_s - min(ANSWER_S, max(0.0, deadline_s) / 10)
        try:
            async with asyncio.timeout(wait_s):
                await self._places.take(most)
        except TimeoutError:
            raise Busy(
                f"{self._agent!r} has reached its limit of functions in ctx.work ({most}), and none ended before the "
                f"deadline of this request: set its `work_limit`, or give the request more time"
            ) from None
        ended: asyncio.Future[Result] = self._loop.create_future()
        ended.add_done_callback(lambda _: self._free_slot(call))
        call = self.running[ended] = RunningCall(name, owner, ended, in_process=process)
        ended.add_done_callback(self.running.pop)
        for permit in enclosing_permits.get():
            permit.keep_until(ended)
        interrupt = self._begin(ended, name, function, args, process=process, takes_s=takes_s)
        try:
            value, error = await asyncio.shield(ended)
        except asyncio.CancelledError:
            call.abandoned = True
            interrupt()
            raise
        if error is not None:
            try:
                raise error
            finally:
                del error  # breaks the reference cycle through the traceback
        return value

    def _free_slot(self, call: RunningCall) -> None:
        if call.has_slot:
            call.has_slot = False
            self._places.free()

    def free_abandoned(self) -> int:
        """Frees the slots of functions whose callers were cancelled, and returns how many of them still run."""
        calls = [call for call in self.running.values() if call.abandoned]
        for call in calls:
            self._free_slot(call)
        return len(calls)

    def _begin(
        self,
        ended: asyncio.Future[Result],
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        *,
        process: bool,
        takes_s: float,
    ) -> Callable[[], None]:
        """Starts a function whose result goes to `ended`. Returns a function that interrupts it, where that is
        possible.
        """
        if getattr(self._loop, "computes_inline", False):
            result = copy_context().run(_inline, name, function, args, process)
            timer = self._loop.call_later(takes_s, _settle, ended, result)
            return partial(_cut_short, ended, timer) if process else _nothing
        context = copy_context()  # the logs of a process are replayed in it
        if not process:
            self._in_thread(ended, name, lambda: _in_short_turns(context, function, args))
            return _nothing
        there = self._idle.pop() if self._idle else None
        if there is None or not there.alive:
            from ._work_subprocess_handle import WorkerProcess

            there = WorkerProcess()
        self._in_thread(ended, name, lambda: context.run(_in_process, there, name, function, args))
        kept = True

        def keep(_: object) -> None:
            if kept and there.alive:
                self._idle.append(there)
            else:
                there.let_go()

        def interrupt() -> None:
            nonlocal kept
            kept = False
            there.interrupt()

        ended.add_done_callback(keep)
        return interrupt

    def _in_thread(self, ended: asyncio.Future[Result], name: str, run: Callable[[], Result]) -> None:
        def compute() -> None:
            result = run()
            with suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(_settle, ended, result)

        try:
            in_thread(f"{self._agent}: {name}", compute)
        except RuntimeError as error:  # the system cannot start another thread
            _settle(ended, (None, error))

    def close(self) -> None:
        """Ends the idle processes. Running functions continue."""
        while self._idle:
            self._idle.pop().let_go()


class ExecutorRegistry:
    """The executors of one node's agents. An executor outlives a removed agent, because its functions may still run.

    Args:
        bus: the node's bus. See `Bus.shared`.

    Attributes:
        by_agent: the executors of the agents that have used `Context.work`.
    """

    def __init__(self, bus: Any) -> None:
        self._bus = bus
        self.by_agent: dict[str, Executor] = {}

    def of(self, agent: str) -> Executor:
        """Returns the executor of the named agent, and creates it on first use."""
        found = self.by_agent.get(agent)
        if found is None:
            found = self.by_agent[agent] = Executor(agent, self._bus.loop)
        return found

    def running(self, agent: str) -> list[RunningCall]:
        """The functions that run for that agent now."""
        found = self.by_agent.get(agent)
        return [] if found is None else [call for call in found.running.values() if not call.ended.done()]

    def close(self, agent: str) -> None:
        """Ends the idle worker processes of the named agent."""
        if agent in self.by_agent:
            self.by_agent[agent].close()


def _inline(name: str, function: Callable[..., Any], args: tuple[Any, ...], process: bool) -> Result:
    if process:
        from ._work_subprocess_handle import packed

        try:
            packed(name, function, args)
        except TypeError as error:
            return None, error
    return result_of(function, args)


def _in_short_turns(context: Context, function: Callable[..., Any], args: tuple[Any, ...]) -> Result:
    with SHORT_SWITCH_INTERVAL:
        return context.run(result_of, function, args)


def _in_process(there: WorkerProcess, name: str, function: Callable[..., Any], args: tuple[Any, ...]) -> Result:
    from ._work_subprocess_handle import packed

    try:
        return there.run(name, packed(name, function, args))
    except Exception as error:
        return None, error


def _settle(ended: asyncio.Future[Result], result: Result) -> None:
    if not ended.done():
        ended.set_result(result)


def _cut_short(ended: asyncio.Future[Result], timer: asyncio.TimerHandle) -> None:
    timer.cancel()
    _settle(ended, (None, None))


def _nothing() -> None:
    """Does nothing, because a function in a thread cannot be interrupted."""


def _checked(function: object, takes_s: object) -> str:
    """Returns the function's name. Raises `TypeError` if it cannot run outside the event loop."""
    inner = function
    while isinstance(inner, partial):
        inner = inner.func
    name = getattr(inner, "__qualname__", None) or type(inner).__qualname__
    if inspect.iscoroutine(function):
        function.close()
        raise TypeError(f"ctx.work takes a function, not the coroutine {name}(...): write `await {name}(...)`")
    if not callable(function):
        text = f"ctx.work takes a function and its arguments, not a {type(function).__name__}"
        raise TypeError(f"{text}: write `ctx.work(function, argument)`, without calling the function")
    call = getattr(type(inner), "__call__", None)  # noqa: B004 - of an object with an async __call__
    if any(inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each) for each in (inner, call)):
        raise TypeError(f"{name} is async, and ctx.work is for functions that block: write `await {name}(...)`")
    if not isinstance(takes_s, int | float) or not 0.0 <= takes_s < float("inf"):
        raise TypeError(f"ctx.work({name}, takes_s={takes_s!r}): use a number of seconds from 0")
    return name


def _checked_limit(limit: object, agent: str) -> int:
    if not isinstance(limit, int) or isinstance(limit, bool) or limit < 1:
        text = f"agent {agent!r}: work_limit={limit!r}: use a whole number from 1"
        raise DefinitionError(text)
    return limit
