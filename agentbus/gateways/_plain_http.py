"""``POST /agents/NAME/BEHAVIOR`` with JSON, and the OpenAPI document that describes these routes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from .._version import __version__
from ..errors import AgentBusError, HandlerFailed
from ._calls import Call
from ._frontend import Frontend, caller_of, client_of, trace_of
from ._http_messages import ERROR, ERROR_REFERENCE, FAILURE, as_json, json_content, parse_body
from ._http_turns import TurnApi, has_turn_routes
from ._idempotency import idempotent
from ._json_schema import Schema, SchemaSet
from ._responses import EventStream, SlowResponse, error_event, event
from ._turn_operations import turn_paths

if TYPE_CHECKING:
    from .. import BehaviorDescription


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
        behavior = behaviors[name]
        message = await parse_body(behavior.request, await request.body())
        call = self._frontend.calls.call(
            caller_of(request), message, behavior.reply, to=agent, behavior=behavior, trace=trace_of(request)
        )
        if behavior.parts:
            return EventStream(_events(call), call.ending, lambda ending: b"event: error\n" + error_event(ending))
        return SlowResponse(partial(_whole, call))

    async def openapi(self, request: Request) -> Response:
        paths: Schema = {}
        components: Schema = {"schemas": {"Error": ERROR}}
        for agent, entry in (await self._frontend.catalog.running(client_of(request).agents)).items():
            requests, replies = SchemaSet(agent, request=True), SchemaSet(agent, request=False)
            for behavior in entry.description.behaviors:
                paths[f"/agents/{agent}/{behavior.name}"] = {"post": _operation(agent, behavior, requests, replies)}
                if has_turn_routes(behavior):
                    paths |= turn_paths(agent, behavior, requests, replies)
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
    success = {"description": "The reply. Fields that have their default value are omitted.", **json_content(reply)}
    if behavior.parts:
        data = {"contentMediaType": "application/json", "contentSchema": {"anyOf": [reply, ERROR_REFERENCE]}}
        fields = {"event": {"type": "string"}, "data": {"type": "string", **data}}
        success = {
            "description": "One event for each part of the reply. A failure ends the stream with the event `error`.",
            "content": {"text/event-stream": {"schema": {"type": "object", "properties": fields}}},
        }
    return {
        "operationId": f"{agent}.{behavior.name}",
        "tags": [agent],
        "description": behavior.doc,
        "requestBody": json_content(requests.message(behavior.request.DESCRIPTOR)),
        "responses": {"200": success, "default": FAILURE},
    }


async def _whole(call: Call[Any]) -> Response:
    try:
        async with call:
            replies = [reply async for reply in call]
        if len(replies) != 1:
            raise HandlerFailed("the behavior has changed, and now streams its reply")
        return JSONResponse(as_json(replies[0]))
    except AgentBusError as error:
        return call.ending(error).http_response()


async def _events(call: Call[Any]) -> AsyncGenerator[bytes]:
    async with call:
        async for part in call:
            yield event(as_json(part))


@asynccontextmanager
async def http_routes(frontend: Frontend) -> AsyncGenerator[Sequence[BaseRoute]]:
    api = _HttpApi(frontend)
    yield [
        Route("/agents/{agent}/{behavior}", api.call, methods=["POST"]),
        *TurnApi(frontend).routes(),
        Route("/openapi.json", api.openapi),
    ]
