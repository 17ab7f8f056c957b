"""Frees the handler that streams the reply of a parked turn to its caller.

Callers of every release read the journal themselves after an error that means that their agent was interrupted (see
`_resumable_reply`). So the handler sends such an error, which the caller's program never sees, and ends. A plain NATS
client cannot read the journal, and keeps its handler.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

from ...agents._handler_context import Context, host_of
from ...errors import Busy
from ...runtime._behaviors._behavior_worker import answer
from ...runtime._requests._reply_stream_writer import StreamingContext
from ._parked_turns import ParkedTurnsByBehavior


def handing_over(ctx: Context, behavior: str, turn: str) -> AbstractContextManager[None]:
    """Cancel the request's handler if its turn is parked during the block."""
    parked = host_of(ctx).port.bus.shared(ParkedTurnsByBehavior).get((ctx.me, behavior))
    if parked is None or not isinstance(ctx, StreamingContext):
        return nullcontext()
    writer = ctx.speech
    if writer.inbound.foreign or writer.inbound.frame.asking is None or writer.inbound.engagement is not None:
        return nullcontext()

    def hand_over() -> None:
        if writer.handling.speech is writer and not writer.handling.rang:
            error = Busy(f"the durable turn {turn!r} is waiting. Read its reply with follow({turn!r}, ...).")
            answer(writer.host, writer.inbound, writer.index, error)
            writer.handling.stop()

    return parked.on_parked(turn, hand_over)
