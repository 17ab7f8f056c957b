# pyright: reportPrivateUsage=false
"""Runs the calls of a framework's own tools as attempts, and decides which outages a hosted turn waits out.

Such a tool may run in a thread, or in an event loop of its own. Its records are stored from the node's event loop.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent.futures import wait
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from threading import Event

from ..._lowlevel.attempts import RecordedAttempt
from ..._lowlevel.storage import is_outage
from ..._support._repeatable_errors import never_began
from .._outages import outlasting
from ..tools._retried_calls import StartedCall, ToolRequest
from ._turn import HostedTurn

BLOCKED_S = 1.0
"""Seconds for which a thread waits for the event loop. The code that waits for the thread may be blocking that loop."""
STORE_S = 30.0
"""Seconds for which a thread waits until its call is compared and stored."""

_IS_KEYED = "__agentbus_keyed__"
"""The attribute that marks the error of a tool or a node which has read its key, or has sent a message."""


def mark_if_keyed(error: Exception, attempt: RecordedAttempt) -> None:
    """Note whether the innermost tool or node that has raised an error has used its key."""
    vars(error).setdefault(_IS_KEYED, attempt.record.has_effect)


@asynccontextmanager
async def own_call(turn: HostedTurn, request: ToolRequest) -> AsyncGenerator[StartedCall]:
    """Enclose a call of an asynchronous tool."""
    calls = turn._retries
    call = calls.begin(request)
    try:
        with calls.running(call):
            await turn._on_loop(partial(calls.confirm, call))
            yield call
    except Exception as error:
        mark_if_keyed(error, call.attempt)
        await turn._on_loop(partial(calls.finish, call, error))
        raise
    await turn._on_loop(partial(calls.finish, call, None))


@contextmanager
def blocking_own_call(turn: HostedTurn, request: ToolRequest) -> Generator[StartedCall]:
    """Enclose a call of a synchronous tool."""
    calls = turn._retries
    call = calls.begin(request)
    try:
        with calls.running(call):
            _store(turn, call, partial(calls.confirm, call))
            yield call
    except Exception as error:
        mark_if_keyed(error, call.attempt)
        _store(turn, call, partial(calls.finish, call, error))
        raise
    _store(turn, call, partial(calls.finish, call, None))


def _store(turn: HostedTurn, call: StartedCall, work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` in the node's event loop, and wait for it unless that loop is blocked."""
    if call.earlier is None and not call.followed and not call.attempt.record.has_effect:
        return
    has_started = Event()

    async def run() -> None:
        has_started.set()
        await work()

    stored = turn._submit(run)
    if not turn._in_loop() and has_started.wait(BLOCKED_S) and wait([stored], STORE_S).done:
        stored.result()


async def outlasting_in[T](
    turn: HostedTurn, name: str, attempt: Callable[[], Awaitable[T]], excluded: tuple[type[Exception], ...] = ()
) -> T:
    """Repeat a model call, a tool call or a node of a durable turn during an outage, if that cannot repeat an effect.

    Work in another thread leaves the wait to the enclosing tool or node. The framework handles the `excluded` errors.
    """

    def is_safe(error: Exception) -> bool:
        if isinstance(error, excluded):
            return False
        is_harmless = never_began(error) or vars(error).get(_IS_KEYED, False)
        return turn._costs.is_model_outage(error) or (is_harmless and is_outage(error))

    return await (outlasting(turn.ctx, name, attempt, is_safe) if turn._in_loop() else attempt())
