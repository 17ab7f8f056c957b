"""The agent that hosts a shared model."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any

from google.protobuf.message import Message

from ..._lowlevel.decorators import built_in
from ...agents._agent import Agent
from ...agents._decorators import rpc
from ...agents._handler_context import Context
from ...agents._middleware import Handler
from ...errors import ModelRefused, Unauthorized
from .._chat_types import DEFAULTS, AnswerProgress, Extra, Options, Provider, Said, Scale, ToolDefinition, request_size
from .._context_window import CERTAINLY, ContextWindow
from .._durable_steps import answered
from ._codec import AskModel, AskModelOnce, ModelPiece, decode_options, decode_question, encode

AT_ONCE = 256
"""Maximum concurrent questions per handler. The model's `rate=` limits the request rate."""


@built_in
def _of_the_asker(handler: Handler) -> Handler:
    """Middleware that keeps a caller from reading or replacing the durable question of another caller."""

    async def checked(asked: AskModelOnce, ctx: Context) -> Message | None:
        if not asked.id.startswith(f"{ctx.sender}:"):
            raise Unauthorized(
                f"a question to a model has the id {asked.id!r}. The id must start with the caller's name"
            )
        return await handler(asked, ctx)

    return checked


class HostedModel(Agent):
    """Answers the questions of other agents. A question from a durable turn is answered only once."""

    settings: dict[str, Any]
    context: int
    longest: int

    @abstractmethod
    def _answering(self, ctx: Context, *, session: str, turn: str, options: Options = DEFAULTS) -> Provider:
        """Return the provider for a question from this session and turn."""

    @rpc(AskModel, ModelPiece, concurrency=AT_ONCE)
    async def _answer(self, asked: AskModel, ctx: Context) -> AsyncIterator[ModelPiece]:
        async with aclosing(self._pieces(asked, ctx)) as pieces:
            async for piece in pieces:
                yield piece

    @rpc(AskModelOnce, ModelPiece, concurrency=AT_ONCE, durable=lambda asked: asked.id, middleware=(_of_the_asker,))
    async def _answer_once(self, asked: AskModelOnce, ctx: Context) -> AsyncIterator[ModelPiece]:
        async with aclosing(self._pieces(asked.question, ctx)) as pieces:
            async for piece in pieces:
                yield piece

    async def _pieces(self, asked: AskModel, ctx: Context) -> AsyncGenerator[ModelPiece]:
        messages, offers = decode_question(asked)
        session, turn = (f"{ctx.sender}/{name}" for name in (asked.session, asked.turn))
        options, has_options = decode_options(asked), asked.HasField("options")
        if has_options and self.context:
            self._check_size(messages, offers, asked.options.context)
        options = replace(options, settings={**options.settings, **self.settings})
        model = self._answering(ctx, session=session, turn=turn, options=options)
        async with aclosing(answered(ctx, model, messages, offers, asked.longest)) as pieces:
            async for piece in pieces:
                if has_options or not isinstance(piece, Extra | AnswerProgress):
                    yield encode(piece)

    def _check_size(self, messages: Sequence[Said], offers: Sequence[ToolDefinition], assumed: int) -> None:
        """Refuse a long history as a server would, so that the caller learns the context size and shortens it."""
        scale, size = Scale.of(messages), request_size(messages, offers)
        can_shorten = not 0 < assumed <= self.context and any(each.role == "assistant" for each in messages)
        room = ContextWindow(self.context, self.longest).room(scale)
        if size > (room if can_shorten else scale.size_of(round(CERTAINLY * self.context))):
            raise ModelRefused(
                f"the model's maximum context length is {self.context} tokens, and the question has about"
                f" {scale.tokens_of(size)}. Ask a shorter question"
            )
