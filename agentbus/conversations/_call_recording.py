"""Records the model calls and tool calls of a turn, which send no message of their own.

The node records each activity as if the handled message had caused another message, so that ``agentbus why`` shows it
in the tree. The node also records a decision, which the audit log stores in full. Nothing is sent.

The tree shows up to 100 characters of each call. With the id of a single call, ``agentbus why`` shows up to 500
characters of the arguments and up to 500 of the result.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from .._lowlevel import record_activity
from .._model_and_tool_metrics import call_elsewhere, model_call
from .._text._strings import clip
from ..agents._handler_context import Context
from ._chat_types import AnswerPiece, Provider, Said, ToolDefinition, Usage


@dataclass(frozen=True, slots=True)
class ActivityRecorder:
    """A `Provider` that records each call of `model` as an activity of the turn."""

    model: Provider
    ctx: Context

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """See `Provider`."""
        with record_activity(self.ctx, "asks its model") as facts:
            async with aclosing(self.model.chat(messages, offers, longest)) as pieces:
                async for piece in pieces:
                    if isinstance(piece, Usage):
                        facts["tokens"] = f"{piece.asked} + {piece.answered}"
                    yield piece


@dataclass(frozen=True, slots=True)
class MeteredProvider:
    """A `Provider` that counts the calls of `model`. If the model is `shared`, its host counts them, and they are only
    added to this turn."""

    model: Provider
    ctx: Context
    name: str
    price: tuple[float, ...] | None
    shared: bool = False
    api: str = "agentbus"

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """See `Provider`."""
        measure = call_elsewhere(self.ctx, "model", self.name, self.price) if self.shared else None
        with measure or model_call(self.ctx, self.name, self.price) as call:
            call.provider, answer = self.api, list[str]()
            try:
                async with aclosing(self.model.chat(messages, offers, longest)) as pieces:
                    async for piece in pieces:
                        if isinstance(piece, Usage):
                            call.used(piece.asked, piece.answered, piece.cached, piece.cache_written)
                        elif call.wants_content and isinstance(piece, str):
                            answer.append(piece)
                        yield piece
            finally:
                if call.wants_content:
                    call.content = {
                        "input": _messages(messages[-8:]),
                        "output": _messages([Said("assistant", "".join(answer))]),
                    }


def _messages(history: Sequence[Said]) -> str:
    """Return the beginning of each message, in the JSON format of OpenTelemetry's conventions."""
    messages = [{"role": each.role, "parts": [{"type": "text", "content": clip(each.text, 1000)}]} for each in history]
    return json.dumps(messages, ensure_ascii=False)
