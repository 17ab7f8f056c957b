"""Functions and methods as tools of a model. Whatever goes wrong in a call becomes a text for the model."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from ...agents._context import Context
from ...agents._registration import BRINGS
from ...errors import AgentBusError, DefinitionError, said
from ...messaging._serialization import clip
from ...runtime._executor import Executor
from ...runtime._task_errors import let_go
from .._chat_values import Offer
from ._approvals import discreet, wait_for
from ._argument_schema import WrongArguments
from ._results import Failed, has_secrets, placed, text_of, worded
from ._tool_spec import Marked, described, marked
from ._waiting import Clock

GRACE_S = 1.0
"""Seconds that a tool has to end after its time is over, or its caller is gone."""


class Tool(Protocol):
    """What a model may call."""

    @property
    def offer(self) -> Offer:
        """The tool as a model sees it."""
        ...

    async def call(self, arguments: str, ctx: Context) -> str:
        """Calls it. Mistakes of the model and failures of the tool are in the text that it returns.

        Args:
            arguments: an object in JSON, as the model wrote it.
            ctx: the context of the turn.
        """
        ...


@dataclass(frozen=True, slots=True)
class FunctionTool:
    """A function, or a method of an agent."""

    function: Callable[..., Any]
    marked: Marked

    @property
    def offer(self) -> Offer:
        """The tool as a model sees it."""
        return self.marked.offer

    async def call(self, arguments: str, ctx: Context) -> str:
        """See `Tool.call`."""
        told, secret = self.marked, has_secrets(self.offer)
        try:
            given = told.arguments.read(arguments)
        except WrongArguments as error:
            return Failed(error)
        if told.approval is not None:
            approval = discreet(told.approval) if secret else told.approval
            left = {name: value for name, value in told.arguments.defaults.items() if name not in given}
            try:
                await wait_for(approval, told.offer.name, {**given, **left}, ctx)
            except (AgentBusError, ValueError) as error:
                ctx.log.info("tool not approved", tool=told.offer.name, error=worded(error, secret=secret))
                return Failed(f"{told.offer.name} was not called: {clip(said(error), 2000)}")
        if told.arguments.context:
            given[told.arguments.context] = ctx
        begin = partial(self.function, **given)
        work = begin if _is_async(self.function) else partial(_in_thread, begin, ctx)
        try:
            return text_of(await within(told.timeout_s, work, ctx, told.offer.name))
        except TimeoutUp:
            text = f"{told.offer.name} gave no result within {told.timeout_s:g} s. It may have done its work in part."
            return Failed(text)
        except Exception as error:
            log = ctx.log.bind(tool=told.offer.name, error=worded(error, secret=secret))
            if isinstance(error, AgentBusError):
                log.info("tool declined")
            else:
                log.error("tool failed", **placed(error, secret=secret))
            return Failed(f"{told.offer.name} failed: {type(error).__name__}: {clip(said(error), 1000)}")


class TimeoutUp(Exception):
    """A tool took longer than it may."""


def as_tool(given: object) -> Tool:
    """A function or method as a tool; a `Tool` as it is. Raises `DefinitionError` for what no model can call."""
    if hasattr(given, "offer") and hasattr(given, "call"):
        return given  # pyright: ignore[reportReturnType]
    if not callable(given):
        raise DefinitionError(f"tools: {given!r} is none: write [self.method], or a function")
    noted = marked(given)
    if inspect.isfunction(given) and hasattr(given, BRINGS):
        raise DefinitionError(f"tools: {given.__qualname__} has no agent: write self.{given.__name__}")
    return FunctionTool(given, noted or described(given))


def _is_async(function: Callable[..., Any]) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))


async def _in_thread(begin: Callable[[], Any], ctx: Context) -> Any:
    """Runs it outside the event loop, in a place of its own: one that hangs takes none from others."""
    place = Executor(ctx.me, asyncio.get_running_loop())
    return await place.work(begin, (), process=False, takes_s=0.0, limit=1, deadline_s=None)


async def within(limit_s: float, work: Callable[[], Coroutine[Any, Any, Any]], ctx: Context, name: str) -> Any:
    """What `work` returns or raises. It is cancelled when its time is over, or this task is cancelled. The time in
    which a person is being asked does not count. Raises `TimeoutUp`."""
    clock = Clock(limit_s)

    async def watched() -> Any:
        clock.watch(ctx)
        return await work()

    task = asyncio.create_task(watched(), name=f"{ctx.me}: tool {name}")
    try:
        await asyncio.wait({task, clock.expired}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        clock.close()
        late = not task.done()
        if late:
            task.cancel()
            await asyncio.wait({task}, timeout=GRACE_S)
            if not task.done():
                ctx.log.error("a tool ignores its cancellation: it is left behind", tool=name)
                let_go(task)
            elif not task.cancelled():
                task.exception()  # else asyncio reports that nobody heard it
    if late:
        raise TimeoutUp
    if task.cancelled():
        raise RuntimeError("it awaited a task that was cancelled elsewhere")
    return task.result()
