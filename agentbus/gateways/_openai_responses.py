"""Serves agents through OpenAI's Responses API. The output of a response is one message with one text."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import count
from typing import Any

from pydantic import BaseModel, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from .._web import error_response
from ..conversations import Ask
from ..errors import AgentBusError, error_text
from ._clients_file import first_problem
from ._endings import Ending
from ._frontend import Frontend, caller_of
from ._idempotency import idempotent
from ._openai_questions import RESPONSES_PATH, AnswerFormat, ChatMessage, OpenAiRequest, read_chat
from ._openai_turn import ChatTurn, chat_behavior
from ._response_store import ResponseStore, check_size
from ._responses import EventStream, SlowResponse, event

UNSUPPORTED = ("tools", "background", "conversation", "prompt", "context_management")
INCOMPLETE_REASONS = {"length": "max_output_tokens", "content_filter": "content_filter"}
ONLY_CREATE = (
    f"the gateway's Responses API supports only POST {RESPONSES_PATH} and DELETE {RESPONSES_PATH}/ID. "
    "Continue a response with `previous_response_id`, and disconnect to cancel a response"
)


class _TextOptions(BaseModel):
    format: AnswerFormat | None = None


class _ResponsesRequest(OpenAiRequest, extra="allow"):
    input: str | list[dict[str, Any]]
    instructions: str | None = None
    store: bool | None = None
    previous_response_id: str | None = None
    text: _TextOptions | None = None
    metadata: dict[str, str] | None = None

    def check_supported(self) -> None:
        for field in UNSUPPORTED:
            if getattr(self, field, None):
                raise HTTPException(400, f"the gateway does not support `{field}`. Remove it from the request")
        if self.text and self.text.format:
            self.text.format.check("text.format")

    async def messages(self, store: ResponseStore) -> list[Ask.Message]:
        """Return the whole chat, with stored messages in place of their ids."""
        raw = [{"role": "user", "content": self.input}] if isinstance(self.input, str) else self.input
        check_size(len(raw))
        items = list(map(_parse_item, raw))
        ids = [item for item in items if isinstance(item, str)]
        messages, answers = await store.load(self.previous_response_id, ids)
        by_id = dict(zip(ids, answers, strict=True))
        messages += read_chat([by_id[item] if isinstance(item, str) else item for item in items], "input")
        check_size(len(messages), sum(message.ByteSize() for message in messages))
        return messages


def _parse_item(item: dict[str, Any]) -> ChatMessage | str:
    """Return a message, or the id of a stored answer. Both kinds of items may omit their type."""
    kind = item.get("type") or ("item_reference" if "id" in item and "role" not in item else "message")
    if kind == "item_reference":
        return str(item.get("id", ""))
    if kind in ("reasoning", "function_call", "function_call_output"):  # Another model may have started the chat.
        return ChatMessage(role="tool")
    if kind != "message":
        text = f"the gateway does not support items of type {str(kind)[:40]!r}"
        raise HTTPException(400, f"{text}. Send only messages and `item_reference`")
    try:
        return ChatMessage.model_validate(item)
    except ValidationError as error:
        raise HTTPException(400, f"a message in `input` is not valid: {first_problem(error)}") from None


class _ResponseWriter:
    """Sends the answer of one turn, and stores it if there is a `store`."""

    def __init__(
        self, frontend: Frontend, asked: _ResponsesRequest, turn: ChatTurn, store: ResponseStore | None
    ) -> None:
        self._frontend, self._turn, self._store = frontend, turn, store
        self._token, self._numbers = secrets.token_hex(16), count()
        self._message = {"id": f"msg_{self._token}", "type": "message", "role": "assistant"}
        self._position = {"item_id": self._message["id"], "output_index": 0, "content_index": 0}
        self._response: dict[str, Any] = {
            "id": f"resp_{self._token}",
            "object": "response",
            "created_at": int(frontend.ctx.clock()),
            "status": "in_progress",
            "output": [],
            "error": None,
            "incomplete_details": None,
            "store": store is not None,
            "tools": [],
            "tool_choice": "auto",
            "parallel_tool_calls": False,
            **asked.model_dump(include={"model", "instructions", "previous_response_id", "metadata"}),
        }

    async def whole(self) -> Response:
        ending = await self._turn.whole()
        if ending.error is not None:  # A late error may have status 200, so the body must also be a valid response.
            failed = self._response | {"status": "failed", "store": False, "error": _error(ending)}
            return JSONResponse(failed, ending.status, ending.headers)
        await self._save(ending.text)
        return JSONResponse(self._finished(ending.text))

    async def events(self) -> AsyncGenerator[bytes]:
        """The opening events wait for the first text, so that an early error can have its own status."""
        texts = list[str]()
        try:
            async with aclosing(self._turn.parts()) as parts:
                async for part in parts:
                    if part.text:
                        opening = b"" if texts else self._opening()
                        texts.append(part.text)
                        yield opening + self._text_event("delta", delta=part.text)
        except BaseException:
            if texts:  # The client has the ids, and may refer to the unfinished answer in its next question.
                self._save("".join(texts))
            raise
        await self._save(text := "".join(texts))
        yield (b"" if texts else self._opening()) + self._closing(text)

    def error_event(self, ending: Ending) -> bytes:
        """The API documents the fields at the top level, but OpenAI's clients raise an error only for ``error``."""
        error = _error(ending)
        return self._event("error", code=error["code"], message=error["message"], param=None, error=error)

    def _save(self, text: str) -> asyncio.Future[None]:
        """Start to store the answer. A disconnect does not interrupt this."""

        async def save() -> None:
            try:
                if self._store is not None:
                    await self._store.save_answer(self._token, text, await self._turn.tool_record())
            except AgentBusError as error:
                self._response["store"] = False
                self._frontend.ctx.log.warning("a response was not stored", error=error_text(error))

        return asyncio.shield(self._frontend.drain.spawn(save(), "store a response"))

    def _finished(self, text: str) -> dict[str, Any]:
        turn, reason = self._turn, INCOMPLETE_REASONS.get(self._turn.finish_reason)
        status = "incomplete" if reason else "completed"
        return self._response | {
            "status": status,
            "incomplete_details": reason and {"reason": reason},
            "output": [{**self._message, "status": status, "content": [_output_text(text)]}],
            "usage": {
                "input_tokens": turn.input_tokens,
                "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
                "output_tokens": turn.output_tokens,
                "output_tokens_details": {"reasoning_tokens": 0},
                "total_tokens": turn.tokens,
            },
        }

    def _opening(self) -> bytes:
        item = {**self._message, "status": "in_progress", "content": ()}
        return (
            self._event("response.created", response=self._response)
            + self._event("response.in_progress", response=self._response)
            + self._event("response.output_item.added", output_index=0, item=item)
            + self._event("response.content_part.added", **self._position, part=_output_text(""))
        )

    def _closing(self, text: str) -> bytes:
        response = self._finished(text)
        return (
            self._text_event("done", text=text)
            + self._event("response.content_part.done", **self._position, part=_output_text(text))
            + self._event("response.output_item.done", output_index=0, item=response["output"][0])
            + self._event(f"response.{response['status']}", response=response)
        )

    def _text_event(self, step: str, **fields: str) -> bytes:
        return self._event(f"response.output_text.{step}", **self._position, **fields, logprobs=[])

    def _event(self, kind: str, /, **fields: object) -> bytes:
        return f"event: {kind}\n".encode() + event({"type": kind, "sequence_number": next(self._numbers), **fields})


def _output_text(text: str) -> dict[str, Any]:
    return {"type": "output_text", "text": text, "annotations": []}


def _error(ending: Ending) -> dict[str, Any]:
    """The code is a string in this API. Vercel's AI SDK retries a failed stream unless the code is a final status."""
    return ending.http_error | {"code": str(ending.status)}


async def _create(frontend: Frontend, request: Request) -> ASGIApp:
    asked = await _ResponsesRequest.receive(request)
    asked.check_supported()
    return await idempotent(frontend, request, asked.model, partial(_respond, frontend, request, asked))


async def _respond(frontend: Frontend, request: Request, asked: _ResponsesRequest) -> ASGIApp:
    behavior = await chat_behavior(frontend, request, asked.model)
    store = ResponseStore(frontend, caller_of(request))
    messages = await asked.messages(store)
    instructions = ChatMessage(role="system", content=asked.instructions).read()
    is_stored = asked.store is not False
    turn = ChatTurn(frontend, request, asked.model, behavior, [instructions, *messages], keeps_tools=is_stored)
    if is_stored:
        await store.save_history(messages)
    writer = _ResponseWriter(frontend, asked, turn, store if is_stored else None)
    if asked.stream:
        return EventStream(writer.events(), turn.call.ending, writer.error_event)
    return SlowResponse(writer.whole)


async def _delete(frontend: Frontend, request: Request) -> Response:
    name = request.path_params["id"]
    await ResponseStore(frontend, caller_of(request)).delete(name)
    return JSONResponse({"id": name, "object": "response", "deleted": True})


@asynccontextmanager
async def responses_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    async def refuse(_: Request) -> Response:
        return error_response(400, ONLY_CREATE)

    yield [
        Route(RESPONSES_PATH, partial(_create, frontend), methods=["POST"]),
        Route(RESPONSES_PATH + "/{id}", partial(_delete, frontend), methods=["DELETE"]),
        Route(RESPONSES_PATH + "{rest:path}", refuse, methods=["GET", "POST", "DELETE"]),
    ]
