"""Keeps the caller of a waiting turn connected, and frees the handler of its request if the turn is parked.

Callers read the journal themselves after an error that means that their agent was interrupted (see
`_resumable_reply`). So the handler sends such an error, which the caller's program never sees, and ends. A plain NATS
client cannot read the journal, and keeps its handler.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext

from google.protobuf.message import Message

from .._text._strings import clip
from ..agents._handler_context import Context, host_of
from ..errors import Busy
from ..messaging._encoding._serialization import Signs
from ..messaging._ports._port_replies import send_note
from ..runtime._behaviors._behavior_worker import answer
from ..runtime._requests._deadline_pause import deadline_paused
from ..runtime._requests._reply_stream_writer import JoiningStreamWriter, StreamingContext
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


@contextmanager
def reporting_waits(ctx: Context) -> Generator[Callable[[Message], None]]:
    """Yield a function that takes each chunk. A caller that gets one joined reply learns of waits by notes."""
    reported = ""

    def inspect(part: Message) -> None:
        nonlocal reported
        if isinstance(ctx, StreamingContext) and isinstance(writer := ctx.speech, JoiningStreamWriter):
            wait.close()
            request = writer.host.port, writer.inbound, writer.index
            if isinstance(status := getattr(part, "status", ""), str) and status != reported:
                reported = status
                send_note(*request, Signs.Note(status=clip(status, 400)))
            if isinstance(approval := getattr(part, "waits_for", ""), str) and approval:
                send_note(*request, Signs.Note(waits_for=approval, question_id=str(getattr(part, "question_id", ""))))
                wait.callback(send_note, *request, Signs.Note(waits_for=""))
                wait.enter_context(deadline_paused(ctx))

    with ExitStack() as wait:
        yield inspect
