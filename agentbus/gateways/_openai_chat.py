"""Serves agents as the models of OpenAI's chat API.

A client of this API sends the whole chat each time, and that history is the truth. We pass it on in the `Ask`, and
never use the content or the field ``user`` to find an earlier request. Only a header can name a chat. The agent then
stores a session, which counts for as long as it matches the client's messages.
"""

from __future__ import annotations

import binascii
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from pydantic import BaseModel, Field, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from ..conversations import Ask, Attachment, Part
from ..conversations.sessions._image_attachments import MOST, MOST_BYTES, media_type_of
from ..errors import AgentBusError
from ._calls import Call
from ._clients_file import first_problem
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._idempotency import idempotent
from ._responses import EventStream, SlowResponse, event

if TYPE_CHECKING:
    from .. import BehaviorDescription

COMPLETIONS_PATH = "/v1/chat/completions"
COMPLETIONS_BYTES = 48 << 20
"""The largest request. It holds all images of the chat, in base64."""
SYSTEM_ROLES = ("system", "developer")
LEFT_OUT = "[An attachment was left out here, because its format is not supported.]"


class _ImageUrl(BaseModel):
    url: str


class _ContentPart(BaseModel):
    type: str
    text: str = ""
    refusal: str = ""
    image_url: _ImageUrl | str = ""

    def image(self) -> dict[str, Any]:
        head, _, data = (self.image_url if isinstance(self.image_url, str) else self.image_url.url).partition(",")
        if not head.lower().startswith("data:") or not head.lower().endswith(";base64"):
            raise HTTPException(400, "the gateway fetches no URL. Send the image inline, as data:image/png;base64,...")
        try:
            decoded = binascii.a2b_base64("".join(data.split()), strict_mode=True)
        except ValueError:
            raise HTTPException(400, "the data of an image is not valid base64. Encode the image again") from None
        kind = media_type_of(Attachment(media_type=head[len("data:") :], data=decoded))
        return {"media_type": kind, "data": decoded}


class _ChatMessage(BaseModel):
    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: str | list[_ContentPart] | None = None

    def read(self, *, strict: bool = False) -> tuple[str, list[dict[str, Any]]]:
        """Return the text and the images. Any other part is refused if `strict` is set, and otherwise becomes a note.

        A chat program keeps a message that was refused, so refusing it in the history would end the chat for good.
        """
        if not isinstance(self.content, list):
            return (self.content or "").strip(), []
        texts, images = list[str](), list[dict[str, Any]]()
        for part in self.content:
            try:
                if part.type in ("text", "refusal"):
                    texts.append(part.text or part.refusal)
                elif part.type == "image_url" and self.role == "user":
                    images.append(part.image())
                else:
                    text = f"a question cannot have a part of the type {part.type[:40]!r}"
                    raise HTTPException(400, f"{text}. Send only text and inline images")
            except (HTTPException, AgentBusError):
                if strict:
                    raise
                texts.append(LEFT_OUT)
        return "\n".join(texts).strip(), images

    @property
    def may_follow_question(self) -> bool:
        """Chat programs append reminders as system messages, and an empty placeholder for the answer."""
        return self.role in SYSTEM_ROLES or (self.role == "assistant" and not self.read()[0])


class _StreamOptions(BaseModel):
    include_usage: bool | None = None


class _ResponseFormat(BaseModel):
    type: str


class _ChatRequest(BaseModel):
    """Other fields, such as `temperature` and `tools`, are ignored, because the agent decides these things."""

    model: str
    messages: list[_ChatMessage] = Field(min_length=1)
    n: Literal[1] | None = None
    stream: bool | None = None
    stream_options: _StreamOptions | None = None
    response_format: _ResponseFormat | None = None

    def ask(self, chat: str) -> Ask:
        """Return the question. The client's tool calls and their results are left out, because they could be forged."""
        question = next((each for each in reversed(self.messages) if not each.may_follow_question), None)
        if question is None or question.role != "user":
            raise HTTPException(400, "an agent answers questions. End `messages` with a message of the role `user`")
        if self.response_format is not None and self.response_format.type != "text":
            raise HTTPException(400, "an agent chooses the format of its answer. Remove `response_format`")
        text, images = question.read(strict=True)
        if len(images) > MOST or sum(len(image["data"]) for image in images) > MOST_BYTES:
            raise HTTPException(
                413, f"a question is limited to {MOST} images and {MOST_BYTES >> 20} MiB of images. Send fewer images"
            )
        # A single completion has a name too, because a handler may keep its own state under that name.
        ask = Ask(text=text, session=f"chat-{chat or secrets.token_hex(16)}", attachments=images)
        ask.history.SetInParent()
        ask.history.temporary = not chat
        for message in (each for each in self.messages if each is not question):
            text, images = ("", []) if message.role in ("tool", "function") else message.read()
            if text and message.role in SYSTEM_ROLES:
                ask.system_messages.append(text)
            elif text or images:
                ask.history.messages.add(role=message.role, text=text, images=images)
        return ask


class _ChatApi:
    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend

    async def models(self, request: Request) -> Response:
        running = await self._frontend.catalog.running(client_of(request).agents)
        return JSONResponse({"object": "list", "data": [_model(name) for name, each in running.items() if each.chat]})

    async def model(self, request: Request) -> Response:
        await self._behavior(request, name := request.path_params["name"])
        return JSONResponse(_model(name))

    async def complete(self, request: Request) -> ASGIApp:
        try:
            asked = _ChatRequest.model_validate_json(await request.body())
        except ValidationError as error:
            raise HTTPException(400, f"the chat request is not valid: {first_problem(error)}") from None
        ask = asked.ask(request.headers.get(self._frontend.chat_header, ""))
        return await idempotent(self._frontend, request, asked.model, partial(self._respond, request, asked, ask))

    async def _respond(self, request: Request, asked: _ChatRequest, ask: Ask) -> ASGIApp:
        behavior = await self._behavior(request, asked.model)
        call = self._frontend.calls.call(
            caller_of(request), ask, Part, to=asked.model, behavior=behavior, trace=trace_of(request)
        )
        created = int(self._frontend.ctx.clock())
        head = {"id": f"chatcmpl-{secrets.token_hex(16)}", "created": created, "model": asked.model}
        if asked.stream:
            usage = bool(asked.stream_options and asked.stream_options.include_usage)
            return EventStream(_chunks(call, head, usage), call.ending)
        return SlowResponse(partial(_completion, call, head))

    async def _behavior(self, request: Request, name: str) -> BehaviorDescription:
        if (behavior := (await self._frontend.entry(request, name)).chat) is None:
            raise HTTPException(404, f"the agent {name!r} does not answer `Ask`. Choose a model from /v1/models")
        return behavior


def _model(name: str) -> dict[str, Any]:
    return {"id": name, "object": "model", "created": 0, "owned_by": "agentbus"}


def _usage(tokens: int) -> dict[str, int]:
    """An agent reports only the total."""
    return {"prompt_tokens": 0, "completion_tokens": 0, "total_tokens": tokens}


async def _completion(call: Call[Part], head: dict[str, Any]) -> Response:
    texts, tokens, error = list[str](), 0, None
    try:
        async with call:
            async for part in call:
                if part.HasField("output"):
                    texts = [part.output]
                else:
                    texts.append(part.text)
                tokens = max(tokens, part.tokens)
    except AgentBusError as raised:
        error = raised
    ending = call.ending(error, "".join(texts))
    if ending.finish_reason is None:
        return ending.http_response()
    message = {"role": "assistant", "content": ending.text}
    choice = {"index": 0, "message": message, "finish_reason": ending.finish_reason}
    return JSONResponse({**head, "object": "chat.completion", "choices": [choice], "usage": _usage(tokens)})


async def _chunks(call: Call[Part], head: dict[str, Any], usage: bool) -> AsyncGenerator[bytes, None]:
    head, role, tokens, reason = {**head, "object": "chat.completion.chunk"}, {"role": "assistant"}, 0, "stop"
    try:
        async with call:
            async for part in call:
                tokens = max(tokens, part.tokens)
                if part.text:
                    delta, role = {**role, "content": part.text}, {}
                    yield event({**head, "choices": [{"index": 0, "delta": delta, "finish_reason": None}]})
    except AgentBusError as error:
        if (reason := call.ending(error).finish_reason) is None:
            raise
    yield event({**head, "choices": [{"index": 0, "delta": role, "finish_reason": reason}]})
    if usage:
        yield event({**head, "choices": [], "usage": _usage(tokens)})
    yield b"data: [DONE]\n\n"


@asynccontextmanager
async def chat_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute], None]:
    api = _ChatApi(frontend)
    yield [
        Route("/v1/models", api.models),
        Route("/v1/models/{name}", api.model),
        Route(COMPLETIONS_PATH, api.complete, methods=["POST"]),
    ]
