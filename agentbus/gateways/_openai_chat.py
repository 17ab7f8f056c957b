"""Serves agents as the models of OpenAI's chat API."""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any, Literal

from pydantic import BaseModel, Field
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from ..conversations import Ask
from ._frontend import Frontend, client_of
from ._idempotency import idempotent
from ._openai_questions import COMPLETIONS_PATH, AnswerFormat, ChatMessage, OpenAiRequest, read_chat
from ._openai_turn import ChatTurn, chat_behavior
from ._responses import EventStream, SlowResponse, event


class _StreamOptions(BaseModel):
    include_usage: bool | None = None


class _ChatRequest(OpenAiRequest):
    messages: list[ChatMessage] = Field(min_length=1)
    n: Literal[1] | None = None
    stream_options: _StreamOptions | None = None
    response_format: AnswerFormat | None = None


class _ChatApi:
    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend

    async def models(self, request: Request) -> Response:
        running = await self._frontend.catalog.running(client_of(request).agents)
        return JSONResponse({"object": "list", "data": [_model(name) for name, each in running.items() if each.chat]})

    async def model(self, request: Request) -> Response:
        await chat_behavior(self._frontend, request, name := request.path_params["name"])
        return JSONResponse(_model(name))

    async def complete(self, request: Request) -> ASGIApp:
        asked = await _ChatRequest.receive(request)
        messages = read_chat(asked.messages, "messages")
        if asked.response_format is not None:
            asked.response_format.check("response_format")
        return await idempotent(self._frontend, request, asked.model, partial(self._respond, request, asked, messages))

    async def _respond(self, request: Request, asked: _ChatRequest, messages: Sequence[Ask.Message]) -> ASGIApp:
        behavior = await chat_behavior(self._frontend, request, asked.model)
        turn = ChatTurn(self._frontend, request, asked.model, behavior, messages)
        created = int(self._frontend.ctx.clock())
        head = {"id": f"chatcmpl-{secrets.token_hex(16)}", "created": created, "model": asked.model}
        if asked.stream:
            usage = bool(asked.stream_options and asked.stream_options.include_usage)
            return EventStream(_chunks(turn, head, usage), turn.call.ending)
        return SlowResponse(partial(_completion, turn, head))


def _model(name: str) -> dict[str, Any]:
    return {"id": name, "object": "model", "created": 0, "owned_by": "agentbus"}


def _usage(turn: ChatTurn) -> dict[str, int]:
    return {"prompt_tokens": turn.input_tokens, "completion_tokens": turn.output_tokens, "total_tokens": turn.tokens}


async def _completion(turn: ChatTurn, head: dict[str, Any]) -> Response:
    ending = await turn.whole()
    if ending.error is not None:
        return ending.http_response()
    message = {"role": "assistant", "content": ending.text}
    choice = {"index": 0, "message": message, "finish_reason": turn.finish_reason}
    return JSONResponse({**head, "object": "chat.completion", "choices": [choice], "usage": _usage(turn)})


async def _chunks(turn: ChatTurn, head: dict[str, Any], usage: bool) -> AsyncGenerator[bytes]:
    head, role = {**head, "object": "chat.completion.chunk"}, {"role": "assistant"}
    async with aclosing(turn.parts()) as parts:
        async for part in parts:
            if part.text:
                delta, role = {**role, "content": part.text}, {}
                yield event({**head, "choices": [{"index": 0, "delta": delta, "finish_reason": None}]})
    yield event({**head, "choices": [{"index": 0, "delta": role, "finish_reason": turn.finish_reason}]})
    if usage:
        yield event({**head, "choices": [], "usage": _usage(turn)})
    yield b"data: [DONE]\n\n"


@asynccontextmanager
async def chat_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    api = _ChatApi(frontend)
    yield [
        Route("/v1/models", api.models),
        Route("/v1/models/{name}", api.model),
        Route(COMPLETIONS_PATH, api.complete, methods=["POST"]),
    ]
