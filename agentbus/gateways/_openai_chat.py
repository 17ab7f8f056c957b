"""Serves agents as the models of OpenAI's chat API.

A client of this API sends the whole chat each time, and no id. An agent expects only the new question, and the name of
a session. So after each answer we store the session's name under a hash of the chat. The next request finds the hash
and uses it up. Any other request, such as an edited chat or a second branch, begins a new session with the earlier
messages as text. A session therefore never holds a message that is missing from the client's chat.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, asynccontextmanager
from hashlib import sha256
from typing import Any, Literal

from pydantic import BaseModel, Field, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from ..conversations import Ask, Part
from ..errors import AgentBusError, Conflict, said
from ..storage import Bucket
from ._clients_file import first_problem
from ._frontend import Frontend, client_of, trace_of
from ._responses import EventStream, event, while_connected

Chat = list[tuple[str, str]]
"""The role and the text of each message."""

KEEP_S = 7 * 86400.0
"""Seconds for which a hash finds its session. Sessions are stored for longer."""
USED_S = 60.0


class _ContentPart(BaseModel):
    type: str
    text: str = ""


class _ChatMessage(BaseModel):
    role: str
    content: str | list[_ContentPart] | None = None

    def text(self) -> str:
        if not isinstance(self.content, list):
            return (self.content or "").strip()
        if any(part.type != "text" for part in self.content):
            raise HTTPException(400, "the gateway accepts only text. Remove images, audio and files from the chat")
        return "\n".join(part.text for part in self.content).strip()


class _StreamOptions(BaseModel):
    include_usage: bool | None = None


class _ChatRequest(BaseModel):
    """Other fields, such as `temperature` and `tools`, are ignored, because the agent decides these things."""

    model: str
    messages: list[_ChatMessage] = Field(min_length=1)
    n: Literal[1] | None = None
    stream: bool | None = None
    stream_options: _StreamOptions | None = None


class _ChatSessions:
    """Maps hashes of chats to sessions, in the realm's storage, so that all gateway processes share them.

    If the storage fails, chats still work: each request then begins a new session.
    """

    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend
        self._bucket: Bucket | None = None

    async def take(self, client: str, agent: str, chat: Chat) -> str:
        """Return the session of a chat, or an empty string. Of several callers, only one gets the session."""
        try:
            bucket, key = await self._place(client, agent, chat)
            if (entry := await bucket.get(key)) is not None and entry.value:
                await bucket.update(key, b"", entry.revision, ttl_s=USED_S)
                return entry.value.decode()
        except Conflict:
            pass
        except AgentBusError as error:
            self._frontend.ctx.log.warning("cannot look up the session of a chat", error=said(error))
        return ""

    async def put(self, client: str, agent: str, chat: Chat, session: str) -> None:
        try:
            bucket, key = await self._place(client, agent, chat)
            await bucket.put(key, session.encode(), ttl_s=KEEP_S)
        except AgentBusError as error:
            self._frontend.ctx.log.warning("cannot store the session of a chat", error=said(error))

    async def _place(self, *hashed: object) -> tuple[Bucket, str]:
        self._bucket = self._bucket or await self._frontend.bucket()
        return self._bucket, f"{self._frontend.ctx.me}.chats.{sha256(json.dumps(hashed).encode()).hexdigest()}"


class _ChatApi:
    def __init__(self, frontend: Frontend) -> None:
        self._frontend, self._sessions = frontend, _ChatSessions(frontend)

    async def models(self, request: Request) -> Response:
        running = await self._frontend.catalog.running(client_of(request).agents)
        return JSONResponse({"object": "list", "data": [_model(name) for name, each in running.items() if each.chat]})

    async def model(self, request: Request) -> Response:
        await self._check_model(request, name := request.path_params["name"])
        return JSONResponse(_model(name))

    async def complete(self, request: Request) -> Response:
        try:
            asked = _ChatRequest.model_validate_json(await request.body())
        except ValidationError as error:
            raise HTTPException(400, f"the chat request is not valid: {first_problem(error)}") from None
        chat = [(message.role, message.text()) for message in asked.messages]
        if chat[-1][0] != "user":
            raise HTTPException(400, "an agent answers questions. End `messages` with a message of the role `user`")
        await self._check_model(request, asked.model)
        created = int(self._frontend.ctx.clock())
        head = {"id": f"chatcmpl-{secrets.token_hex(16)}", "created": created, "model": asked.model}
        parts = self._answer(request, asked.model, chat)
        if asked.stream:
            return EventStream(_chunks(parts, head, bool(asked.stream_options and asked.stream_options.include_usage)))
        return await while_connected(request, _completion(parts, head))

    async def _check_model(self, request: Request, name: str) -> None:
        if not (await self._frontend.entry(request, name)).chat:
            raise HTTPException(404, f"the agent {name!r} does not answer `Ask`. Choose a model from /v1/models")

    async def _answer(self, request: Request, agent: str, chat: Chat) -> AsyncGenerator[Part, None]:
        client, (*earlier, (_, text)) = client_of(request), chat
        session = await self._sessions.take(client.name, agent, earlier) if earlier else ""
        if earlier and not session:
            history = "\n\n".join(f"{role}: {content}" for role, content in earlier)
            text = f"The conversation so far:\n\n{history}\n\nThe user's new message:\n\n{text}"
        session = session or f"chat-{secrets.token_hex(16)}"
        texts: list[str] = []
        async with client.stream(Ask(text=text, session=session), Part, to=agent, trace=trace_of(request)) as answer:
            async for part in answer:
                texts.append(part.text)
                yield part
        await self._sessions.put(client.name, agent, [*chat, ("assistant", "".join(texts).strip())], session)


def _model(name: str) -> dict[str, Any]:
    return {"id": name, "object": "model", "created": 0, "owned_by": "agentbus"}


def _usage(tokens: int) -> dict[str, int]:
    """An agent reports only the total."""
    return {"prompt_tokens": 0, "completion_tokens": 0, "total_tokens": tokens}


async def _completion(parts: AsyncGenerator[Part, None], head: dict[str, Any]) -> Response:
    read = [(part.text, part.tokens) async for part in parts]
    message = {"role": "assistant", "content": "".join(text for text, _ in read)}
    choice = {"index": 0, "message": message, "finish_reason": "stop"}
    usage = _usage(max((tokens for _, tokens in read), default=0))
    return JSONResponse({**head, "object": "chat.completion", "choices": [choice], "usage": usage})


async def _chunks(parts: AsyncGenerator[Part, None], head: dict[str, Any], usage: bool) -> AsyncGenerator[bytes, None]:
    head, role, tokens = {**head, "object": "chat.completion.chunk"}, {"role": "assistant"}, 0
    async with aclosing(parts):
        async for part in parts:
            tokens = max(tokens, part.tokens)
            if part.text:
                delta, role = {**role, "content": part.text}, {}
                yield event({**head, "choices": [{"index": 0, "delta": delta, "finish_reason": None}]})
    yield event({**head, "choices": [{"index": 0, "delta": role, "finish_reason": "stop"}]})
    if usage:
        yield event({**head, "choices": [], "usage": _usage(tokens)})
    yield b"data: [DONE]\n\n"


@asynccontextmanager
async def chat_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute], None]:
    api = _ChatApi(frontend)
    yield [
        Route("/v1/models", api.models),
        Route("/v1/models/{name}", api.model),
        Route("/v1/chat/completions", api.complete, methods=["POST"]),
    ]
