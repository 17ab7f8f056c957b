"""Gives each call of ``ctx.step`` outside a durable turn its own idempotency key.

Nothing stores such a step, so only its name identifies it in the next attempt. Its position cannot, because a retry may
skip the items that it has finished. A second step with the same name therefore gets no key, unless it is a retry.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from inspect import isawaitable
from typing import Any

from ..._support._variable_block import VariableBlock
from ...errors import ConfigurationError
from ...messaging._encoding._idempotency import Attempt, hosted_work_key
from .._enclosing_permits import pause_enclosing_limits


@dataclass(slots=True, eq=False)
class PlainStep:
    """One call.

    Attributes:
        names: The names of the enclosing steps, followed by its own.
        hook: The outermost step, if that step runs an `@on_final_failure` hook.
        has_inner_step: Set in such a step once the hook has called a step.
    """

    names: tuple[str, ...]
    function: Callable[..., Any]
    args: tuple[Any, ...]
    has_failed: bool = False
    hook: PlainStep | None = None
    has_inner_step: bool = False

    def retries(self, earlier: PlainStep) -> bool:
        """Return whether this call repeats one that has failed."""
        if not earlier.has_failed:
            return False
        try:
            return _call_of(self) == _call_of(earlier)
        except ValueError:  # Arrays have no single truth value, and a variable may be unset.
            return False


def _call_of(step: PlainStep) -> tuple[object, ...]:
    """Each pass of a loop creates a new lambda, so a function is identified by its name and its captured values."""
    function = step.function
    captured = [cell.cell_contents for cell in getattr(function, "__closure__", None) or ()]
    name = getattr(function, "__qualname__", None) or repr(function)
    return name, getattr(function, "__self__", None), getattr(function, "__defaults__", None), captured, step.args


_running: ContextVar[PlainStep | None] = ContextVar("agentbus_plain_step", default=None)

running_plain_step = _running.get


async def run_plain_step[T](name: str, function: Callable[..., Awaitable[T] | T], args: tuple[Any, ...]) -> T:
    """Call a function as a step."""
    outer = _running.get()
    step = PlainStep((*(outer.names if outer else ()), name), function, args)
    if outer is not None and outer.hook is not None:
        step.hook = outer.hook
        step.hook.has_inner_step = True
    return await call_step(step)


async def call_step(step: PlainStep) -> Any:
    """Call the function of a step."""
    try:
        with VariableBlock(_running, step):
            result: Any = step.function(*step.args)
            return await result if isawaitable(result) else result
    except BaseException as error:
        step.has_failed = True
        pause_enclosing_limits(error)
        raise


def key_of_step(step: PlainStep, work_key: str, attempt: Attempt) -> str:
    """Return the key of a step within the work that has `work_key`. Raises `ConfigurationError`."""
    key = work_key
    for name in step.names:
        key = hosted_work_key(key, name)
    reader = attempt.key_readers.setdefault(key, step)
    assert isinstance(reader, PlainStep)
    if reader is not step and not step.retries(reader):
        raise ConfigurationError(
            f"two steps named {step.names[-1]!r} read ctx.idempotency_key outside a durable turn, so they would share "
            "one key. Name each step after its item, as in f'pay {order.id}', or use @rpc(..., durable=True)."
        )
    attempt.key_readers[key] = step
    return key
