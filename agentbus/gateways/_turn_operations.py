"""Describes the routes of `_http_turns` in the OpenAPI document."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._http_messages import ERROR, FAILURE, json_content
from ._http_turns import LONGEST_WAIT_S, TURN_PATH, WAIT_S, signal_types
from ._idempotency import LONGEST_KEY
from ._json_schema import Schema, SchemaSet

if TYPE_CHECKING:
    from .. import BehaviorDescription

_STRING: Schema = {"type": "string"}
_KEY: Schema = {"type": "string", "minLength": 1, "maxLength": LONGEST_KEY}
_ID = {"name": "id", "in": "path", "required": True, "description": "The id that the caller chooses.", "schema": _KEY}
_SIGNAL_ID = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": "The turn receives only the first signal of this type with this key.",
    "schema": _KEY,
}
_WAIT = {
    "name": "wait_s",
    "in": "query",
    "description": "The maximum number of seconds to wait for the turn to end.",
    "schema": {"type": "number", "minimum": 0, "maximum": LONGEST_WAIT_S, "default": WAIT_S},
}


def _object(properties: Schema, *required: str) -> Schema:
    return {"type": "object", "properties": properties, "required": list(required)}


def _response(description: str, schema: Schema) -> Schema:
    return {"description": description, **json_content(schema)}


_STORED = _response("The message is stored, even if no agent is running.", _object({"id": _STRING}, "id"))
_ENTRY = _object(
    dict.fromkeys(("time", "kind", "name", "status", "ended", "due", "node", "error"), _STRING)
    | {"attempts": {"type": "integer"}, "winners": {"type": "array", "items": _STRING}},
    "time",
    "kind",
)
_TIMELINE = _object(
    dict.fromkeys(("agent", "method", "id", "status", "activity", "error"), _STRING)
    | {"entries": {"type": "array", "items": _ENTRY}, "gaps": {"type": "array", "items": _STRING}},
    "id",
    "status",
    "entries",
)


def turn_paths(agent: str, behavior: BehaviorDescription, requests: SchemaSet, replies: SchemaSet) -> Schema:
    """Return the paths of one durable behavior."""

    def operation(name: str, description: str, responses: Schema, *parameters: Schema) -> Schema:
        return {
            "operationId": f"{agent}.{behavior.name}.{name}",
            "tags": [agent],
            "description": description,
            "parameters": [_ID, *parameters],
            "responses": {**responses, "default": FAILURE},
        }

    path = TURN_PATH.format(agent=agent, behavior=behavior.name, id="{id}")
    reply = replies.message(behavior.reply.DESCRIPTOR)
    state = _state(reply)
    submit = operation("submit", "Start a turn. Repeating the request starts no second turn.", {"202": _STORED})
    paths: Schema = {
        path: {
            "put": submit | {"requestBody": json_content(requests.message(behavior.request.DESCRIPTOR))},
            "get": operation("state", "Read a turn's state.", {"200": _response("The state.", state)}),
        }
    }
    timeline = {"200": _response("The history, without messages, results or the texts of errors.", _TIMELINE)}
    paths[f"{path}/timeline"] = {"get": operation("timeline", "Read what has happened to a turn.", timeline)}
    if behavior.joins or not behavior.parts:
        responses = {"200": _response("The reply.", reply), "202": _response("The turn has not ended yet.", state)}
        paths[f"{path}/result"] = {"get": operation("result", "Wait for a turn's reply.", responses, _WAIT)}
    for name, kind in signal_types(behavior).items():
        signal = operation(f"signal.{name}", "Send a signal to a turn.", {"202": _STORED}, _SIGNAL_ID)
        body = json_content(requests.message(kind.DESCRIPTOR))
        paths[f"{path}/signals/{name}"] = {"post": signal | {"requestBody": body}}
    return paths


def _state(reply: Schema) -> Schema:
    fields: Schema = {
        "id": _STRING,
        "status": {"enum": ["waiting", "running", "completed", "failed", "cancelled"]},
        "parts": {"type": "array", "items": reply},
        "error": ERROR["properties"]["error"],
    }
    return _object(fields, "id", "status", "parts")
