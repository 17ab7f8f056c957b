"""Charges model calls to budgets. The maximum cost is reserved before a call, and the unused part is released."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from .._lowlevel import Handling
from ..agents._handler_context import Context
from ..errors import BudgetExceeded, Busy, ModelRefused, ModelUnavailable, NoResponders
from ._chat_types import (
    AROUND,
    AnswerPiece,
    AnswerProgress,
    Call,
    Provider,
    Said,
    Scale,
    ToolDefinition,
    Usage,
    bytes_of,
    request_size,
)
from .budgets import Budget, Price, reserve
from .models._server_dialects import LONGEST

TOKEN_BYTES = 3
"""Bytes per token in the estimate for a stopped answer. English has about four, so the estimate is on the high side."""


@dataclass(frozen=True, slots=True)
class BudgetedProvider:
    """A `Provider` that charges the model calls of one turn to their budgets.

    Attributes:
        model: The provider that answers.
        ctx: The context of the turn.
        session: The name of the session.
        budget: The model's own budget.
        price: The model's price.
        longest: The maximum tokens of an answer, or 0 for no limit.
        turn: The id of the turn. The default is the id of the message being handled.
    """

    model: Provider
    ctx: Context
    session: str
    budget: Budget | None
    price: Price | None
    longest: int
    turn: str = ""

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """See `Provider`. `BudgetExceeded` is raised before the model is called."""
        longest = min(filter(None, (longest, self.longest)), default=0)
        most = Usage(request_size(messages, offers), longest or LONGEST)
        paid = reserve(self.ctx, self.budget, most=most, price=self.price, session=self.session, turn=self.turn)
        async with paid as spending:
            meter = UsageMeter(most, Scale.of(messages))
            try:
                async with aclosing(
                    self.model.chat(messages, offers, most.answered if spending.metered else longest)
                ) as it:
                    async for piece in it:
                        meter.count(piece)
                        yield piece
            except (ModelRefused, ModelUnavailable, BudgetExceeded, NoResponders, Busy) as error:
                was_read = meter.chunks or isinstance(error.__cause__, TimeoutError)
                meter.usage = meter.usage or (meter.estimate() if was_read else Usage(0, 0))
                raise
            except BaseException as error:
                if not isinstance(error, Exception):  # the reader has stopped the answer
                    meter.usage = meter.usage or meter.estimate()
                raise
            finally:
                spending.used(meter.usage or meter.bound())


class UsageMeter:
    """Counts what a model streams, in case its server reports no usage."""

    def __init__(self, most: Usage, scale: Scale) -> None:
        self.usage: Usage | None = None
        self.chunks = 0
        self._most = most
        self._scale = scale
        self._text = self._unseen = self._calls = 0

    def count(self, piece: AnswerPiece | None) -> None:
        if isinstance(piece, Usage):
            self.usage = piece
        elif isinstance(piece, Call):
            self._calls += bytes_of(piece.name + piece.arguments)
        elif isinstance(piece, str):
            self.chunks += 1
            self._text += bytes_of(piece)
        elif isinstance(piece, AnswerProgress):
            self.chunks += 1
            self._unseen += piece.size

    @property
    def _streamed(self) -> int:
        return self._text + max(self._unseen, self._calls)  # a server's progress includes its calls

    def bound(self) -> Usage:
        """Return an upper bound of the usage, with one token per byte."""
        return Usage(self._most.asked, self._streamed + AROUND)

    def estimate(self) -> Usage:
        """Estimate the usage so far."""
        size = self._most.asked
        asked = max(size // TOKEN_BYTES, self._scale.tokens_of(size))
        return Usage(asked, max(self.chunks, self._streamed // TOKEN_BYTES) + AROUND)


class OwnBudgetContext(Context):
    """A context that charges only the model's own budget. The model's host charges the budget of the message."""

    __slots__ = ("_turn",)

    def __init__(self, turn: Context) -> None:
        super().__init__(Handling(turn).host)
        self._turn = turn

    def _remaining_s(self) -> float | None:
        return self._turn.deadline_s
