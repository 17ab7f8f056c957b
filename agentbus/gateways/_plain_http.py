"""``POST /agents/NAME/BEHAVIOR`` with JSON, and the OpenAPI document that describes these routes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from google.protobuf import json_format
from google.protobuf.message import Message
from jsonschema import Draft202012Validator
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from .._version import __version__
from ..errors import AgentBusError, HandlerFailed, SchemaMismatch
from ._calls import Call
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._idempotency import idempotent
from ._json_schema import Schema, SchemaSet
from ._responses import EventStream, SlowResponse, error_event, event

if TYPE_CHECKING:
    from .. import BehaviorDescription

INLINE_BYTES = 16 << 10
"""Larger bodies are parsed in a thread, so that other clients do not wait."""
_ERROR_FIELDS = {"message": {"type": "string"}, "type": {"type": "string"}, "code": {"type": "integer"}}
_OPTIONAL_FIELDS = {"ending": {"enum": ["not_started", "partly_done"]}, "text": {"type": "string"}}
_ERROR: Schema = {
    "type": "object",
    "properties": {
        "error": {"type": "object", "properties": _ERROR_FIELDS | _OPTIONAL_FIELDS, "required": list(_ERROR_FIELDS)}
    },
    "required": ["error"],
}
_ERROR_REFERENCE = {"$ref": "#/components/schemas/Error"}


class _HttpApi:
    def __init__(self, frontend: Frontend) -> None:
        self._frontend = frontend

    async def call(self, request: Request) -> ASGIApp:
        return await idempotent(self._frontend, request, request.path_params["agent"], partial(self._respond, request))

    async def _respond(self, request: Request) -> ASGIApp:
        agent, name = request.path_params["agent"], request.path_params["behavior"]
        behaviors = {each.name: each for each in (await self._frontend.entry(request, agent)).description.behaviors}
        if name not in behaviors:
            known = ", ".join(behaviors) or "none"
            raise HTTPException(404, f"the agent {agent!r} has no behavior {name[:100]!r}. Its behaviors are: {known}")
        behavior, body = behaviors[name], await request.body()
        if len(body) > INLINE_BYTES:
            message = await asyncio.to_thread(_parse, behavior.request, body)
        else:
            message = _parse(behavior.request, body)
        call = self._frontend.calls.call(
            caller_of(request), message, behavior.reply, to=agent, behavior=behavior, trace=trace_of(request)
        )
        if behavior.parts:
            return EventStream(_events(call), call.ending, lambda ending: b"event: error\n" + error_event(ending))
        return SlowResponse(partial(_whole, call))

    async def openapi(self, request: Request) -> Response:
        paths: Schema = {}
        components: Schema = {"schemas": {"Error": _ERROR}}
        for agent, entry in (await self._frontend.catalog.running(client_of(request).agents)).items():
            requests, replies = SchemaSet(agent, request=True), SchemaSet(agent, request=False)
            for behavior in entry.description.behaviors:
                paths[f"/agents/{agent}/{behavior.name}"] = {"post": _operation(agent, behavior, requests, replies)}
            components["schemas"] |= requests.components | replies.components
        document: Schema = {
            "openapi": "3.1.0",
            "info": {"title": "agentbus gateway", "version": __version__},
            "servers": [{"url": self._frontend.base_url(request)}],
            "paths": paths,
            "components": components,
        }
        if self._frontend.needs_key:
            components["securitySchemes"] = {"key": {"type": "http", "scheme": "bearer"}}
            document["security"] = [{"key": []}]
        return JSONResponse(document)


def _operation(agent: str, behavior: BehaviorDescription, requests: SchemaSet, replies: SchemaSet) -> Schema:
    reply = replies.message(behavior.reply.DESCRIPTOR)
    success = {"description": "The reply. Fields that have their default value are omitted.", **_json_content(reply)}
    if behavior.parts:
        data = {"contentMediaType": "application/json", "contentSchema": {"anyOf": [reply, _ERROR_REFERENCE]}}
        fields = {"event": {"type": "string"}, "data": {"type": "string", **data}}
        success = {
            "description": "One event for each part of the reply. A failure ends the stream with the event `error`.",
            "content": {"text/event-stream": {"schema": {"type": "object", "properties": fields}}},
        }
    failure = {"description": "An error. The status is the error's code.", **_json_content(_ERROR_REFERENCE)}
    return {
        "operationId": f"{agent}.{behavior.name}",
        "tags": [agent],
        "description": behavior.doc,
        "requestBody": _json_content(requests.message(behavior.request.DESCRIPTOR)),
        "responses": {"200": success, "default": failure},
    }


def _json_content(schema: Schema) -> Schema:
    return {"content": {"application/json": {"schema": schema}}}


@lru_cache(maxsize=1024)
def _validator(kind: type[Message]) -> Any:
    schemas = SchemaSet("", request=True, aliases=True)
    root = schemas.message(kind.DESCRIPTOR)
    return Draft202012Validator({**root, "components": {"schemas": schemas.components}})


def _parse(kind: type[Message], body: bytes) -> Message:
    """Protobuf's parser alone would guess: it reads ``true`` as 1.0, and skips characters that are not base64."""
    try:
        data = json.loads(body or b"{}")
        if wrong := next(_validator(kind).iter_errors(data), None):
            problem = f"{wrong.json_path}: {wrong.message}"
        else:
            message = json_format.ParseDict(data, kind(), descriptor_pool=kind.DESCRIPTOR.file.pool)  # pyright: ignore[reportArgumentType]
            if message.IsInitialized():
                return message
            problem = "a required field is missing"
    except (json_format.Error, ValueError, TypeError, OverflowError, RecursionError) as error:
        problem = " ".join(str(error).split())
    raise SchemaMismatch(f"the body is not a {kind.DESCRIPTOR.full_name} in JSON ({problem[:500]}). See /openapi.json")


def _as_json(message: Message) -> object:
    try:
        return json_format.MessageToDict(message, descriptor_pool=message.DESCRIPTOR.file.pool)  # pyright: ignore[reportArgumentType]
    except (json_format.Error, ValueError, TypeError) as error:
        raise HandlerFailed(f"the agent's reply cannot be written as JSON: {error}") from None


async def _whole(call: Call[Any]) -> Response:
    try:
        async with call:
            replies = [reply async for reply in call]
        if len(replies) != 1:
            raise HandlerFailed("the behavior has changed, and now streams its reply")
        return JSONResponse(_as_json(replies[0]))
    except AgentBusError as error:
        return call.ending(error).http_response()


async def _events(call: Call[Any]) -> AsyncGenerator[bytes]:
    async with call:
        async for part in call:
            yield event(_as_json(part))


@asynccontextmanager
async def http_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    api = _HttpApi(frontend)
    yield [Route("/agents/{agent}/{behavior}", api.call, methods=["POST"]), Route("/openapi.json", api.openapi)]
