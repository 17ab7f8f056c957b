"""Reports the outages of a turn to its caller, and finds out whether that caller still waits.

A person must not wait for a model through a long outage. So the turn stores a numbered question in a `CallOutage`
entry. The reader that serves the caller finds the entry, and answers by storing the number beside the journal. The turn
waits briefly for that answer. A later answer wakes the turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

from .._concurrency._tasks import cancel, spawn, wait_for_event
from ..agents._handler_context import Context, bus_of, host_of
from ..errors import AgentBusError
from ..messaging._encoding._serialization import Pace, Signs
from ..messaging._ports._port_replies import send_note
from ..storage._bucket_reserve import using_reserve
from ..storage._store_access import get_confirmed
from ._journal_reader import JournalReader
from ._journal_store import ENDED_S, JournalStore
from ._journal_writer import key_of
from ._machine import CallOutage
from ._parked_turns import wake_turn

LEAVING_S = 0.2
LEAVING_ROUND_TRIPS = 4
"""A caller that leaves after a chunk gets this much time to do so, because the next step can fail at once."""
ANSWER_PAUSES_S = (0.3, 0.3, 0.6, 0.8)
"""The pauses between the checks for an answer."""
BEFORE_ERROR = " waits out an outage, after "
"""Separates the call from its error in `CallOutage.status`. Journals contain it, so it must never change."""


def serving_caller(ctx: Context, reader: JournalReader[Any]) -> AbstractAsyncContextManager[None]:
    """Enclose the part of a request's handler that streams the reply of a turn."""
    port = host_of(ctx).port
    inbound = ctx._inbound  # pyright: ignore[reportPrivateUsage]
    index = ctx._index  # pyright: ignore[reportPrivateUsage]

    async def answer(question: int) -> None:
        has_left = asyncio.Event()
        if inbound is not None and inbound.reply and not inbound.foreign:  # The handler outlives a dead caller.
            port.notify(inbound.inbox, Pace(), has_left.set)
        sent_s = ctx.now()
        await ctx.transport.flush()
        if not await wait_for_event(has_left, LEAVING_S + LEAVING_ROUND_TRIPS * (ctx.now() - sent_s)):
            await store_answer(ctx, reader.turn, question)

    return watching_outages(reader, lambda status: send_note(port, inbound, index, Signs.Note(status=status)), answer)


@asynccontextmanager
async def watching_outages(
    reader: JournalReader[Any], report: Callable[[str], None], answer: Callable[[int], Awaitable[None]]
) -> AsyncGenerator[None]:
    """Pass the latest open outage to `report`, and call `answer` in the background with each question."""
    outages: dict[str, str] = {}
    tasks: dict[str, asyncio.Task[None]] = {}  # by the name of the outage

    async def send(question: int) -> None:
        with suppress(AgentBusError):  # The caller then waits for the next attempt.
            await answer(question)

    def on_outage(outage: CallOutage) -> None:
        outages.pop(outage.name, None)
        if outage.attempts:
            outages[outage.name] = _without_error_text(outage.status)
        report(next(reversed(outages.values()), ""))
        cancel(tasks.pop(outage.name, None))
        if outage.question:
            tasks[outage.name] = spawn(send(outage.question), "answer the question of a turn")

    reader.on_outage = on_outage
    try:
        yield
    finally:
        reader.on_outage = None
        cancel(*tasks.values())


def _without_error_text(status: str) -> str:
    """Keep only the error's class. Its text is for operators, because it has not passed the middleware."""
    call, separator, error = status.partition(BEFORE_ERROR)
    return call + separator + error.partition(":")[0]


async def store_answer(ctx: Context, turn: str, question: int) -> None:
    """Store that a caller was waiting when it read this question, and wake the turn."""
    bucket = await bus_of(ctx).shared(JournalStore).bucket()
    with using_reserve():
        await bucket.put(_answer_key(ctx.me, turn), b"%d" % question, ttl_s=ENDED_S)
    await wake_turn(ctx, turn)


async def was_answered(ctx: Context, turn: str, question: int) -> bool:
    """Return whether a caller has answered this question or a later one."""
    with suppress(AgentBusError):
        stored = await get_confirmed(await bus_of(ctx).shared(JournalStore).bucket(), _answer_key(ctx.me, turn))
        return stored is not None and int(stored.value) >= question
    return False


async def wait_for_answer(ctx: Context, turn: str, question: int) -> bool:
    """Return whether a caller answers a question that has just been stored."""
    for pause_s in ANSWER_PAUSES_S:
        await asyncio.sleep(pause_s)
        if await was_answered(ctx, turn, question):
            return True
    return False


def _answer_key(agent: str, turn: str) -> str:
    return f"{key_of(agent, turn)}-waiting"
