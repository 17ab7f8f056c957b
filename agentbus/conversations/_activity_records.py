"""What an agent does in a turn without a message: it asks its model, and calls tools.

The node keeps it as if it were a message that the handled one has caused, so that ``agentbus why`` shows it in the
tree, and as a decision, which the audit log records whole. Nothing is sent.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass

from ..agents._context import Context
from ..bidding._job_records import JobRecords
from ..messaging._serialization import Cause, Frame, clip
from ._chat_values import Heard, Offer, Provider, Said, Usage

LONGEST = 100
"""Characters of an act in the tree. Its decision has more: ``agentbus why`` with the act's own id shows it."""


@contextmanager
def act(ctx: Context, what: str, **facts: object) -> Generator[dict[str, object]]:
    """Notes what is done in the block when it ends.

    Args:
        ctx: of the message that is handled.
        what: is done.
        facts: about it. The block may add some; an exception is added by its type.
    """
    bus, (hops, cause) = ctx._port().bus, ctx._cause()  # pyright: ignore[reportPrivateUsage]
    number, at_us = bus.take_numbers(1), bus.clock_us()
    try:
        yield facts
    except BaseException as error:
        facts["error"] = type(error).__name__ if isinstance(error, Exception) else "cancelled"
        raise
    finally:
        told = ", ".join([what, *(f"{name} {fact}" for name, fact in facts.items())])
        subject = f"{bus.subjects.realm}.does.{clip(told, LONGEST)}"
        causes = [(cause, 1)] if isinstance(cause, Cause) else []
        bus.causes.sent(subject, Frame("", ctx.me, bus.epoch, hops, number, at_us, [b""], causes=causes))
        facts["message"] = ctx.message_id
        key = (ctx.me, bus.epoch, number)
        bus.shared(JobRecords).decisions.note(ctx.log, key, ctx.me, what, tuple(facts), tuple(facts.values()), at_us)


@dataclass(frozen=True, slots=True)
class Noted:
    """A model whose answers are acts.

    Attributes:
        model: answers.
        ctx: of the turn.
    """

    model: Provider
    ctx: Context

    async def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], longest: int = 0
    ) -> AsyncGenerator[Heard | None, None]:
        """See `Provider`."""
        with act(self.ctx, "asks its model") as facts:
            async with aclosing(self.model.chat(said, offers, longest)) as pieces:
                async for piece in pieces:
                    if isinstance(piece, Usage):
                        facts["tokens"] = f"{piece.asked} + {piece.answered}"
                    yield piece
