"""Identifies the work that a framework may run again: a node of a graph, a tool call, or the run of an inner agent.

Frameworks name such work with random ids, which change when it is repeated. A scope is instead identified by its place
in the enclosing scope. Its key is `Context.idempotency_key`, and determines its approvals, steps and request ids.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from hashlib import sha256
from itertools import count
from typing import cast

from pydantic_core import to_jsonable_python

from ..._lowlevel import CallKey, attempt_at, current_call, hosted_work_key
from ..._lowlevel.storage import TurnContext, awaiting_turns, step_path
from ...agents._handler_context import Context

SCOPE: ContextVar[WorkScope] = ContextVar("agentbus_hosted_scope")


class WorkScope:
    """One attempt at a piece of work. Any thread may use it."""

    def __init__(self, ctx: Context, loop: asyncio.AbstractEventLoop, key: str) -> None:
        self.key = key
        self._ctx = ctx
        self._loop = loop
        self._path = ""  # the step path at which the scope was entered
        self._numbers = defaultdict[str, Iterator[int]](count)

    def placed(self, name: str) -> str:
        """Add the running steps to a name, because a replay skips the work within finished steps."""
        return step_path().removeprefix(self._path) + name

    def numbered(self, name: str) -> str:
        """Return a unique name for the next work with this name."""
        name = self.placed(name)
        return f"{name} {next(self._numbers[name])}"

    def child(self, unique_name: str) -> WorkScope:
        """Return a new attempt at the work that has this name within the scope."""
        return WorkScope(self._ctx, self._loop, hosted_work_key(self.key, unique_name))

    def next_child(self, name: str, arguments: object = None) -> WorkScope:
        """Return the scope of the next work with this name and these arguments."""
        return self.child(self.numbered(f"{name} {fingerprint(arguments)}"))

    @contextmanager
    def entered(self) -> Generator[None]:
        """Run the attempt. Its turn is not parked meanwhile, unless the attempt itself waits."""
        outer = current_call()
        is_durable = isinstance(self._ctx, TurnContext) or (outer is not None and outer.durable)
        with ExitStack() as stack:
            if isinstance(self._ctx, TurnContext):
                work = ExitStack()
                stack.callback(self._close_in_loop, work)
                stack.enter_context(work.enter_context(self._ctx.waits.open_work()).entered())
                stack.enter_context(self._ctx.replaying(self.key))
            stack.enter_context(attempt_at(CallKey.of(self.key, durable=is_durable, repeatable=True)))
            stack.enter_context(awaiting_turns(self._ctx))
            stack.callback(SCOPE.reset, SCOPE.set(self))
            self._path = step_path()
            yield

    def _close_in_loop(self, work: ExitStack) -> None:
        with suppress(RuntimeError):  # A thread may outlive the event loop.
            self._loop.call_soon_threadsafe(work.close)


def next_scope(name: str, arguments: object = None) -> WorkScope:
    """Return `WorkScope.next_child` of the running scope."""
    return SCOPE.get().next_child(name, arguments)


def fingerprint(value: object) -> str:
    """Return a digest that is equal in every process. An object without a JSON form counts only by its type."""
    return sha256(json.dumps(_canonical(value), sort_keys=True).encode()).hexdigest()[:32]


def _canonical(value: object) -> object:
    match value:
        case str() | int() | float() | None:
            return value
        case dict():
            return {str(key): _canonical(each) for key, each in cast("dict[object, object]", value).items()}
        case list() | tuple():
            return [_canonical(each) for each in cast("list[object]", value)]
        case set() | frozenset():
            return sorted(map(fingerprint, cast("set[object]", value)))
        case Iterator():  # Serializing would consume it.
            return "iterator"
        case _:
            with suppress(ValueError):
                return to_jsonable_python(value, fallback=lambda each: type(each).__name__, bytes_mode="base64")
            return type(value).__name__
