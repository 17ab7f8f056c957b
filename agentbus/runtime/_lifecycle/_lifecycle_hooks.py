"""Runs the lifespans and the start and stop hooks of one agent instance, all in one task.

At the start, each `@lifespan` runs up to its `yield`, and then `@on_start` runs. At the end, `@on_stop` runs, and then
the lifespans finish in reverse order. Using one task matters for clients that must be closed by the task that opened
them. The task exists only while something is left to run.

A client that fails while the agent runs may cancel the task that opened it. That cancellation is thrown into the
lifespans in reverse order, as if they were nested ``async with`` blocks. If a lifespan then ends or raises an error,
the agent cannot continue, and supervision is notified.

A thread of `Context.work` can outlive its cancelled handler, and may still use the agent's resources. So the stop hooks
and the lifespans first wait a limited time for such threads.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import contextmanager
from functools import partial
from typing import Any

from ..._concurrency._abandoned_tasks import let_go
from ..._concurrency._tasks import cancel, spawn
from ...agents._agent import Agent
from ...agents._agent_and_node_views import AgentView
from ...agents._handler_context import Context
from ...agents._instance_behaviors import definition_of
from .._behaviors._contextvar_isolation import CleanContexts
from .._behaviors._task_errors import apart, call, failure_of
from .._work._work_executor import ExecutorRegistry

UNCLAIMED_S = 0.1
"""Seconds before a cancellation that no lifespan handled is reported to supervision. An exiting program cancels all
tasks, and has ended by then.
"""

LAST_SAVE_S = 15.0
"""The least time, in seconds, for a stop hook that stores an agent's state. A leader election takes up to 10 s."""

FailureCallback = Callable[[str, Exception], None]

_saving: set[LifecycleHooks] = set()
"""The agents of this process whose last save is running."""


def time_for_last_saves_s() -> float:
    """Returns for how long a forced exit should be postponed for running last saves. Any thread may call this."""
    return LAST_SAVE_S if _saving else 0.0


def last_save[Hook: Callable[..., object]](hook: Hook) -> Hook:
    """Gives a stop hook, and the methods that override it, at least `LAST_SAVE_S`."""
    vars(hook)["__agentbus_last_save__"] = True
    return hook


def _is_last_save(agent: Agent, name: str) -> bool:
    return any(hasattr(vars(base).get(name), "__agentbus_last_save__") for base in type(agent).__mro__)


class RunningStarts:
    """Reports for how long starting agents may block the event loop: ``bus.shared(RunningStarts)``.

    Attributes:
        on_change: called with the longest time limit of the running starts, or with 0 when the last one has ended.
    """

    def __init__(self, _bus: object) -> None:
        self._limits_s: list[float] = []
        self.on_change: Callable[[float], None] | None = None

    @contextmanager
    def allow(self, limit_s: float) -> Generator[None]:
        """Counts the block as a start with this time limit."""
        self._limits_s.append(limit_s)
        self._report()
        try:
            yield
        finally:
            self._limits_s.remove(limit_s)
            self._report()

    def _report(self) -> None:
        if self.on_change is not None:
            self.on_change(max(self._limits_s, default=0.0))


class LifecycleHooks:
    """The hooks and lifespans of one instance.

    Args:
        host: the running agent.
        agent: the instance.
        on_failure: called with the name and the error of a method that failed after the agent's last message.
        broke: called with the name and the error of a lifespan that ended before its agent.
        hook_s: how long a cancelled method may take to end.
        closing_s: how long each method may take after the last message. The default is `hook_s`.

    Attributes:
        begun: whether the start has completed.
        step: the name of the running method, for reports.
        task: the task that runs all methods.
    """

    def __init__(
        self,
        host: AgentView,
        agent: Agent,
        on_failure: FailureCallback,
        broke: FailureCallback,
        hook_s: float,
        closing_s: float | None = None,
    ) -> None:
        self._host = host
        self._agent = agent
        self._on_failure = on_failure
        self._broke = broke
        self._hook_s = hook_s
        self._closing_s = hook_s if closing_s is None else closing_s
        self._loop = host.port.bus.loop
        self._open: list[tuple[str, AsyncGenerator[None]]] = []
        self._asked = asyncio.Event()  # set when the agent is to end
        self._due_s = 0.0  # when the current step is cancelled
        self._stopping = self._abandoned = self._crashed = False
        self._start_failed = False  # once set, the task only closes the lifespans
        self.begun = False
        self.step = "on_start"
        self.task: asyncio.Task[None] | None = None

    # -- called by the agent runner ------------------------------------------------------------------------------------

    async def begin(self, limit_s: float, *, clean: bool) -> None:
        """Enters the lifespans and runs the start hooks.

        Args:
            limit_s: the time limit for all of them together.
            clean: whether to use fresh context variables instead of the caller's.

        Raises:
            TimeoutError: the time limit was exceeded.
            BaseException: a method raised it. The lifespans that had started have been closed.
        """
        behaviors = definition_of(self._agent).behaviors
        if not behaviors.start and all(spec.beside for spec in behaviors.lifespans):
            self.begun = True
            return
        self._due_s = self._loop.time() + limit_s
        ready = self._loop.create_future()
        task = self.task = self._task(self._live(limit_s, ready), clean=clean)
        try:
            in_time = await self._watch(task, ready)
        except asyncio.CancelledError:
            if not self.begun:
                self._asked.set()  # for a method that ignores its cancellation
                if not self._start_failed:
                    task.cancel()
                await self._watch(task, task)
            raise
        if not in_time:
            raise TimeoutError(f"{self.step} is still running after {limit_s:g} s, although it was cancelled")
        if not self.begun:
            task.result()

    async def end(self) -> None:
        """Runs the stop hooks and closes the lifespans. Their errors are reported, not raised. It may be called
        again.
        """
        if self._abandoned:
            return
        self._asked.set()
        if not self._stopping:
            self._due_s = self._loop.time() + self._closing_s
        if definition_of(self._agent).behaviors.stop and not self._stopping and (self.task is None or self.task.done()):
            self.task = self._task(self._stop(), clean=True)
        if self.task is not None:
            await self._watch(self.task, self.task)

    def abort(self) -> None:
        """Ends as a crash would. Running methods are cancelled, and no others start."""
        self._crashed = True
        cancel(self.task)

    # -- in the task -----------------------------------------------------------------------------------------------

    async def _live(self, limit_s: float, ready: asyncio.Future[None]) -> None:
        try:
            await self._start(limit_s)
        except Exception, asyncio.CancelledError:
            if not self._crashed:
                self._uncancel()
                self._start_failed = True
                failed = self.step
                await self._close()
                self.step = failed
            raise
        if self._abandoned:
            return
        self.begun = True
        ready.set_result(None)
        if (self._open or definition_of(self._agent).behaviors.stop) and await self._asked_to_end():
            await self._stop()

    async def _start(self, limit_s: float) -> None:
        behaviors = definition_of(self._agent).behaviors
        name, timer = "", asyncio.timeout(limit_s)
        try:
            async with timer:
                for spec in behaviors.lifespans:
                    if not spec.beside:
                        self.step = name = spec.name
                        steps = getattr(self._agent, name)(Context(self._host))
                        await apart(partial(_first, name, steps))
                        self._open.append((name, steps))
                self.step = "on_start"
                for hook in behaviors.start:
                    name = hook.name
                    await call(getattr(self._agent, name), Context(self._host))
        except TimeoutError:
            if not timer.expired():
                raise
            raise TimeoutError(f"{name} was not done within {limit_s:g} s, see Supervision(start_s=...)") from None

    async def _asked_to_end(self) -> bool:
        """Waits until the agent ends. Returns whether the stop hooks are to run in this task."""
        while not self._asked.is_set():
            try:
                await self._asked.wait()
            except asyncio.CancelledError as cancelled:
                ended = await self._unwind(cancelled)
                if self._crashed:
                    raise
                self._uncancel()
                if ended is None:
                    self._loop.call_later(UNCLAIMED_S, self._tell_unclaimed)
                    return False
                self._broke(*ended)
        return True

    def _tell_unclaimed(self) -> None:
        if not self._asked.is_set():  # otherwise the agent has stopped or restarted
            text = "the task of its hooks was cancelled, perhaps by a client that was opened there and has failed"
            self._broke("lifespan", RuntimeError(f"{text}. Open the client in a @lifespan."))

    async def _unwind(self, thrown: BaseException) -> tuple[str, Exception] | None:
        """Throws a cancellation into the lifespans in reverse order. Returns the name and error of the first one that
        does not pass it on.
        """
        if self._open and not self._crashed:
            await self._wait_for_work(abandoned_only=True)
        while self._open:
            name, steps = self._open.pop()
            try:
                async with asyncio.timeout(self._closing_s):
                    await steps.athrow(thrown)
            except StopAsyncIteration:
                return name, RuntimeError(f"{name} ended while its agent was running")
            except asyncio.CancelledError as error:
                thrown = error
            except BaseException as raised:  # a group that contains the cancellation is not an `Exception`
                error = failure_of(raised)
                if error is None:
                    raise
                return name, error
            else:
                return name, await _twice(name, steps)
        return None

    async def _stop(self) -> None:
        self._stopping = True
        if hooks := definition_of(self._agent).behaviors.stop:
            await self._wait_for_work()
        for hook in hooks:
            await self._last(hook.name, call(getattr(self._agent, hook.name), Context(self._host)))
        await self._close()

    async def _wait_for_work(self, *, abandoned_only: bool = False) -> None:
        """Waits for functions of `Context.work` that have outlived their handlers. Functions that a lifespan itself
        still awaits are left to that lifespan.

        Args:
            abandoned_only: whether handlers are still running, so that their functions do not count.
        """
        running = self._host.port.bus.shared(ExecutorRegistry).running(self._host.name)
        calls = [call for call in running if call.abandoned or (call.owner is not None and not abandoned_only)]
        if not calls or self._abandoned:
            return
        log, limit_s = self._host.log, self._closing_s
        names = sorted({call.name for call in calls})
        log.warning("waiting for functions of ctx.work before closing resources", functions=names, at_most_s=limit_s)
        self._due_s = self._loop.time() + limit_s
        try:
            await asyncio.wait([call.ended for call in calls], timeout=limit_s)
        except asyncio.CancelledError:
            if self._crashed:
                raise
            self._uncancel()  # a client has ended meanwhile, and its lifespan reports that when it is closed
        if names := sorted({call.name for call in calls if not call.ended.done()}):
            remedy = "give the functions a timeout, or raise drain_s"
            log.error(
                "closing resources although functions of ctx.work are still running", functions=names, remedy=remedy
            )

    async def _close(self) -> None:
        if self._open:
            await self._wait_for_work()
        while self._open:
            name, steps = self._open.pop()
            await self._last(name, apart(partial(_rest, name, steps)))

    async def _last(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        """Runs one method during the stop. An error is reported, and does not prevent the next method."""
        if self._abandoned:  # the task was left behind, and the agent may have another instance
            work.close()
            return
        self.step = name
        limit_s = self._closing_s
        if _is_last_save(self._agent, name):
            limit_s = max(limit_s, LAST_SAVE_S)
            _saving.add(self)
        self._due_s = self._loop.time() + limit_s
        timer = asyncio.timeout(limit_s)
        try:
            # A cleanup that hangs is cancelled again just before `_watch` would abandon the remaining methods.
            async with asyncio.timeout(limit_s + 0.999 * self._hook_s), timer:
                await work
        except Exception as error:
            self._on_failure(name, TimeoutError(f"not done within {limit_s:g} s") if timer.expired() else error)
        except asyncio.CancelledError:
            if self._crashed:
                raise
            self._uncancel()
            self._on_failure(name, RuntimeError(f"{name} was cancelled from elsewhere"))
        finally:
            _saving.discard(self)

    # -- the task itself -------------------------------------------------------------------------------------------

    def _task(self, work: Coroutine[Any, Any, None], *, clean: bool) -> asyncio.Task[None]:
        context = self._host.port.bus.shared(CleanContexts).fresh() if clean else contextvars.copy_context()
        # Errors are already reported, or the program is exiting.
        return spawn(work, f"{self._host.name}: life", context=context, expected=BaseException)

    async def _watch(self, task: asyncio.Task[None], until: asyncio.Future[None]) -> bool:
        """Waits for `until` or the end of the task. Returns False if a method ignores its cancellation: then the task
        is left behind."""
        while not until.done() and not task.done():
            left_s = self._due_s + self._hook_s - self._loop.time()
            if left_s <= 0.0:
                self._abandoned = True
                text = "a behavior ignores its cancellation and is left behind"
                self._host.log.error(text, behavior=f"{self._host.name}.{self.step}")
                let_go(task)
                return False
            await asyncio.wait({task, until}, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        return True

    def _uncancel(self) -> None:
        """Clears the task's cancellation count, so that later methods can recognize their own cancellations."""
        task = asyncio.current_task()
        while task is not None and task.cancelling():
            task.uncancel()


async def _first(name: str, steps: AsyncGenerator[None]) -> None:
    """Runs a lifespan up to its `yield`."""
    try:
        await anext(steps)
    except StopAsyncIteration:
        text = f"{name} ended without its `yield`. A @lifespan must yield once, and its agent runs during that yield."
        raise RuntimeError(text) from None


async def _rest(name: str, steps: AsyncGenerator[None]) -> None:
    """Runs a lifespan from its `yield` on."""
    try:
        await anext(steps)
    except StopAsyncIteration:
        return
    raise await _twice(name, steps)


async def _twice(name: str, steps: AsyncGenerator[None]) -> RuntimeError:
    """Closes a lifespan that has yielded twice, and returns the error to report."""
    await steps.aclose()
    return RuntimeError(f"{name} yielded twice. A @lifespan must yield once, and its agent runs during that yield.")
