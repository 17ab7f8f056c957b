"""Model calls that budgets pay for: room is made before a call, and what it did not take is given back."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from ..agents._context import Context
from ..errors import BudgetExceeded, Busy, ModelRefused, ModelUnavailable, NoResponders
from ._chat_values import AROUND, Call, Heard, Offer, Progress, Provider, Said, Scale, Usage, bytes_of, request_size
from .budgets import Budget, Price, reserve
from .models._dialect import LONGEST

TOKEN_BYTES = 3
"""Bytes of a token in the estimate for a stopped answer. English has about four, so the estimate is rather high."""


@dataclass(frozen=True, slots=True)
class Paying:
    """A model in one turn.

    Attributes:
        model: answers.
        ctx: of the turn.
        session: the session's name.
        budget: the model's own.
        price: cents for a million tokens of the question, and of the answer.
        longest: tokens of the longest answer; 0: the model sets no limit.
        turn: names the turn; by default the message that is handled.
    """

    model: Provider
    ctx: Context
    session: str
    budget: Budget | None
    price: Price | None
    longest: int
    turn: str = ""

    async def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], longest: int = 0
    ) -> AsyncGenerator[Heard | None, None]:
        """See `Provider`. Raises `BudgetExceeded`, before the model is asked."""
        longest = min(filter(None, (longest, self.longest)), default=0)
        most = Usage(request_size(said, offers), longest or LONGEST)
        paid = reserve(self.ctx, self.budget, most=most, price=self.price, session=self.session, turn=self.turn)
        async with paid as spending:
            meter = _Meter(most, Scale.of(said))
            try:
                async with aclosing(
                    self.model.chat(said, offers, most.answered if spending.metered else longest)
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


class _Meter:
    """Counts what a model streams, for the case that its server reports no usage."""

    def __init__(self, most: Usage, scale: Scale) -> None:
        self.usage: Usage | None = None
        self.chunks = 0
        self._most = most
        self._scale = scale
        self._text = self._unseen = self._calls = 0

    def count(self, piece: Heard | None) -> None:
        if isinstance(piece, Usage):
            self.usage = piece
        elif isinstance(piece, Call):
            self._calls += bytes_of(piece.name + piece.arguments)
        elif isinstance(piece, str):
            self.chunks += 1
            self._text += bytes_of(piece)
        elif isinstance(piece, Progress):
            self.chunks += 1
            self._unseen += piece.size

    @property
    def _streamed(self) -> int:
        return self._text + max(self._unseen, self._calls)  # a server's progress includes its calls

    def bound(self) -> Usage:
        """A token for each byte."""
        return Usage(self._most.asked, self._streamed + AROUND)

    def estimate(self) -> Usage:
        """About what was used so far."""
        size = self._most.asked
        asked = max(size // TOKEN_BYTES, self._scale.tokens_of(size))
        return Usage(asked, max(self.chunks, self._streamed // TOKEN_BYTES) + AROUND)


class OwnMoney(Context):
    """A turn that pays only with the model's own budget: whoever hosts the model charges the one that pays for the
    message."""

    __slots__ = ("_turn",)

    def __init__(self, turn: Context) -> None:
        super().__init__(turn._host)  # pyright: ignore[reportPrivateUsage]
        self._turn = turn

    def _remaining_s(self) -> float | None:
        return self._turn.deadline_s
