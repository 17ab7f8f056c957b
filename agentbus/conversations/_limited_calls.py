"""Lets each call of a model wait for a permit of its `limit`.

The OpenAI client would retry without a permit, and would keep ``Retry-After`` from the other copies. Its retries are
therefore turned off, and this module retries instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import count
from typing import Any

from .._concurrency._backoff import backoff_s
from .._lowlevel.limits import FleetLimit, permit_for
from .._support._retry_after import retry_after_of
from .._support._validation import shown
from ..agents._handler_context import Context
from ..errors import DefinitionError, ModelUnavailable
from ._chat_types import AnswerPiece, Provider, Said, ToolDefinition
from ._handled_request import handled
from .models._openai_client import FIRST_DELAY_S, MAX_DELAY_S
from .sharing._codec import AskModel

LONGEST_PAUSE_S = 120.0
"""If ``Retry-After`` asks for a longer pause, the call fails instead of being retried here."""
_END: Any = object()


def check_limit(limit: object) -> None:
    """Raise `DefinitionError` unless the value is the result of `limit`."""
    if not isinstance(limit, FleetLimit):
        raise DefinitionError(
            f"Model: limit={shown(limit)} is not a limit. Write limit=limit(10), with limit from agentbus.middleware"
        )


@dataclass(frozen=True, slots=True)
class LimitedProvider:
    """A `Provider` that takes a permit for each request, and holds it until the answer has ended.

    Attributes:
        prepare: Loads the client, which would otherwise delay a request that already counts as started.
        retries: How often a request is repeated if the server is unavailable.
    """

    model: Provider
    ctx: Context
    limit: FleetLimit
    prepare: Callable[[], Awaitable[None]]
    retries: int

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        await self.prepare()
        is_hosted = handled(self.ctx, AskModel) is not None  # Such a request consists of this call alone.
        for attempt in count():
            has_begun = False
            try:
                with permit_for(self.ctx, self.limit) as permit:
                    permit.may_return_request = is_hosted
                    await permit.start()
                    async with aclosing(self.model.chat(messages, offers, longest)) as pieces:
                        while (piece := await permit.guard(anext, pieces, _END)) is not _END:
                            has_begun = True
                            yield piece
                return
            except ModelUnavailable as error:
                pause_s = retry_after_of(error).wait_s(self.ctx.clock())
                if has_begun or attempt >= self.retries or pause_s > LONGEST_PAUSE_S:
                    raise
            if not pause_s:  # Otherwise the limit is paused, and the next permit waits.
                await asyncio.sleep(backoff_s(attempt, FIRST_DELAY_S, MAX_DELAY_S, random=self.ctx.rng.random))
