"""Calls a model that another agent hosts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

from ...agents._handler_context import Context
from ...errors import Busy, DeadlineExceeded, NoResponders, NotConnected
from ...storage.turns import TurnInterrupted, sub_turn
from .._chat_types import DEFAULTS, AnswerPiece, Options, Said, ToolDefinition
from .._context_window import ContextWindow
from .._handled_request import retry_suffix
from .._outages import MODEL, outage_wait
from .._remote_errors import own_errors
from ._codec import AskModel, AskModelOnce, ModelPiece, decode, encode_question

PATIENCE_S = 30.0
"""Seconds for which a durable turn waits for a node that hosts the model, if there is none."""
PAUSE_S = 0.5
"""Seconds between attempts to reach a host."""


@dataclass(frozen=True, slots=True)
class SharedModel:
    """A `Provider` of answers that sends one turn's model calls to the hosting agent, `to`.

    Attributes:
        longest: The maximum number of tokens in an answer, or 0 for the model's own limit.
        options: The caller's settings, answer schema and timeout.
        window: The known context window, to which the caller shortens the history.
    """

    ctx: Context
    to: str
    session: str
    longest: int = 0
    options: Options = DEFAULTS
    window: ContextWindow = field(default_factory=ContextWindow)

    async def chat(
        self, said: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """Stream the model's answer to the history `said`. The model may call the tools in `offers`.

        The host stores a durable turn's answer, so a resumed turn gets the same answer.

        Raises:
            ModelFailed: There is no complete answer.
            NoResponders: No node hosts the model.
            DeadlineExceeded: The host's process was lost, or the deadline of the turn's own request has passed.
            BudgetExceeded, HandlerFailed: The host replied with this error.
        """
        longest, turn = longest or self.longest, self.ctx.message_id
        question = encode_question(
            said,
            offers,
            longest=longest,
            session=self.session,
            turn=turn,
            options=self.options,
            context=self.window.tokens,
        )
        wait = outage_wait(self.ctx, MODEL)
        attempt = (
            f" attempt {wait.attempts}" if wait and wait.attempts else ""
        )  # The host has stored the earlier errors.
        with own_errors(), sub_turn(self.ctx, f"ask {self.to}{retry_suffix(self.ctx)}{attempt}") as once:
            answer = self._once(AskModelOnce(id=once, question=question)) if once else self._now(question)
            async with aclosing(answer) as pieces:
                async for piece in pieces:
                    yield decode(piece)

    async def _now(self, question: AskModel | AskModelOnce) -> AsyncGenerator[ModelPiece]:
        async with self.ctx.stream(question, ModelPiece, to=self.to) as answer:
            async for piece in answer:
                yield piece

    async def _once(self, question: AskModelOnce) -> AsyncGenerator[ModelPiece]:
        """Stream the complete answer. If the host dies, another host of the model continues the answer."""
        got, alone_s = 0, self.ctx.now()
        while True:
            number, begun_s = 0, self.ctx.now()
            try:
                async with aclosing(self._now(question)) as pieces:
                    async for piece in pieces:
                        number += 1
                        if number > got:  # skip the pieces that were already yielded
                            yield piece
                return
            except TurnInterrupted:  # the stream has waited for another host already
                raise
            except NoResponders, DeadlineExceeded, Busy, NotConnected:
                now = self.ctx.now()
                if number > got or now - begun_s > PATIENCE_S:
                    alone_s = now
                elif now - alone_s > PATIENCE_S:
                    raise
            got = max(got, number)
            await asyncio.sleep(PAUSE_S)
