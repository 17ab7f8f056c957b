"""Passes the cancellation of a turn on to the durable turns that its unfinished tool calls have started.

A durable turn outlives its caller, so its approval could otherwise cause a payment after the user has pressed "Stop".
Unlike a `sub_turn`, such a turn survives the failure of the calling turn, because a retry joins it.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, suppress

from ..agents._handler_context import Context, bus_of
from ..errors import PayloadTooLarge, TurnCancelled
from ..messaging._encoding._serialization import Signs
from ..messaging._ports._port_replies import send_note
from ..messaging._requests._request_call import ON_TURN
from ._codec import decode_outcome
from ._replay_state import ReplayState
from ._replaying_context import TurnContext


@contextmanager
def awaiting_turns(ctx: Context) -> Generator[None]:
    """Enclose a tool call in any thread. Outside a durable turn, its turns are reported to the handler's caller."""
    turns: set[str] = set()

    def record(turn: str, is_awaited: bool) -> None:
        if isinstance(ctx, TurnContext):
            with suppress(PayloadTooLarge):  # The turn's next step reports the full journal.
                ctx.record(_prefix(ctx.event_id) + turn, is_awaited)
        elif is_awaited:
            send_note(ctx._port(), ctx._inbound, ctx._index, Signs.Note(awaited_turn=turn))  # pyright: ignore[reportPrivateUsage]

    def started(turn: str) -> None:
        if turn not in turns:
            turns.add(turn)
            record(turn, True)

    before = ON_TURN.set(started)
    try:
        yield
    finally:
        ON_TURN.reset(before)
    for each in list(turns):  # A tool that has returned has left these turns running on purpose.
        bus_of(ctx).loop.call_soon_threadsafe(record, each, False)


def abandoned_turns(replay: ReplayState) -> set[str]:
    """Return the turns that must be cancelled together with an ended turn."""
    if replay.ended is None or not isinstance(replay.ended.failure, TurnCancelled):
        return set()
    prefix = _prefix(replay.event)
    return {
        step.name.removeprefix(prefix)
        for step, outcome in replay.outcomes.items()
        if step.name.startswith(prefix) and decode_outcome(outcome, step.name)
    }


def _prefix(event_id: str) -> str:
    return f"{event_id} awaits "
