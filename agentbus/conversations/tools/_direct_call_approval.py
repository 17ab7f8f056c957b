"""Makes direct calls of a tool wait for its approval while an agent of another framework runs.

Such a framework calls a method like any other function, so the check must be inside the method. `gated` wraps it, and
the wrapper does nothing unless a hosted turn has set `GATE`.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Generator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any, Protocol

from ..._support._validation import signature_of
from ._tool_spec import ToolSpec

type Gate = Callable[[ToolSpec, Mapping[str, Any], bool], "Future[str | None]"]
"""Takes a tool, its arguments, and whether the caller blocks. The result is None, or a string to return instead."""

GATE: ContextVar[Gate | None] = ContextVar("agentbus_approval_gate", default=None)
_approved: ContextVar[ToolSpec | None] = ContextVar("agentbus_approved_tool", default=None)


class RecordedCall(Protocol):
    """Makes a call under its own idempotency key, or returns the result of its earlier attempt."""

    def run(self, call: Callable[[], Any]) -> Any: ...
    async def arun(self, call: Callable[[], Awaitable[Any]]) -> Any: ...


RECORD: ContextVar[Callable[[str, Any], RecordedCall | None] | None] = ContextVar("agentbus_record_call", default=None)
"""Takes the name and the arguments of a call. A graph sets it, because its nodes run again without a failure."""


@contextmanager
def approved(tool: ToolSpec | None) -> Generator[None]:
    """Let calls of this tool in the block pass, because the caller has obtained the approval."""
    before = _approved.set(tool)
    try:
        yield
    finally:
        _approved.reset(before)


def is_async(function: Callable[..., Any]) -> bool:
    """Return whether a function, or the function that it wraps, is a coroutine function."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inspect.unwrap(function))


def gated(function: Callable[..., Any], tool: ToolSpec, *, method: bool) -> Callable[..., Any]:
    """Return a function with the same signature that asks the gate before it calls `function`."""
    signature = signature_of(function)
    hidden = {tool.arguments.context, *list(signature.parameters)[: int(method)]}

    def shown(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return {name: value for name, value in bound.arguments.items() if name not in hidden}

    def ask(args: tuple[Any, ...], kwargs: dict[str, Any], *, blocks: bool) -> Future[str | None] | None:
        gate = GATE.get()
        return None if gate is None or _approved.get() is tool else gate(tool, shown(args, kwargs), blocks)

    def recorded(args: tuple[Any, ...], kwargs: dict[str, Any]) -> RecordedCall | None:
        record = RECORD.get()
        return None if record is None or _approved.get() is tool else record(tool.offer.name, shown(args, kwargs))

    @wraps(function)
    async def awaiting(*args: Any, **kwargs: Any) -> Any:
        async def call() -> Any:
            if (asked := ask(args, kwargs, blocks=False)) and (refusal := await asyncio.wrap_future(asked)):
                return refusal
            with approved(None):
                return await function(*args, **kwargs)

        return await (record.arun(call) if (record := recorded(args, kwargs)) else call())

    @wraps(function)
    def blocking(*args: Any, **kwargs: Any) -> Any:
        def call() -> Any:
            if (asked := ask(args, kwargs, blocks=True)) and (refusal := asked.result()):
                return refusal
            with approved(None):
                return function(*args, **kwargs)

        return record.run(call) if (record := recorded(args, kwargs)) else call()

    return awaiting if is_async(function) else blocking
