"""Converts messages to and from the JSON bodies of plain HTTP, and has the shared parts of the OpenAPI document."""

from __future__ import annotations

import asyncio
import json

from google.protobuf import json_format
from google.protobuf.message import Message

from ..errors import HandlerFailed, SchemaMismatch
from ._json_schema import Schema
from ._request_json import RequestBuilder

INLINE_BYTES = 16 << 10
"""Larger bodies are parsed in a thread, so that other clients do not wait."""
_ERROR_FIELDS = {"message": {"type": "string"}, "type": {"type": "string"}, "code": {"type": "integer"}}
_OPTIONAL_FIELDS = {"ending": {"enum": ["not_started", "partly_done"]}, "text": {"type": "string"}}
ERROR: Schema = {
    "type": "object",
    "properties": {
        "error": {"type": "object", "properties": _ERROR_FIELDS | _OPTIONAL_FIELDS, "required": list(_ERROR_FIELDS)}
    },
    "required": ["error"],
}
ERROR_REFERENCE = {"$ref": "#/components/schemas/Error"}


def json_content(schema: Schema) -> Schema:
    return {"content": {"application/json": {"schema": schema}}}


FAILURE: Schema = {"description": "An error. The status is the error's code.", **json_content(ERROR_REFERENCE)}


async def parse_body(kind: type[Message], body: bytes) -> Message:
    """Convert the body of a request. Raises `SchemaMismatch`."""
    return await asyncio.to_thread(_parse, kind, body) if len(body) > INLINE_BYTES else _parse(kind, body)


def _parse(kind: type[Message], body: bytes) -> Message:
    try:
        message = RequestBuilder().build(kind, json.loads(body or b"{}"))
        if message.IsInitialized():
            return message
        problem = "a required field is missing"
    except (SchemaMismatch, ValueError, RecursionError) as error:
        problem = " ".join(str(error).split()).removesuffix(".")
    raise SchemaMismatch(f"the body is not a {kind.DESCRIPTOR.full_name} in JSON ({problem[:500]}). See /openapi.json")


def as_json(message: Message) -> object:
    try:
        return json_format.MessageToDict(message, descriptor_pool=message.DESCRIPTOR.file.pool)  # pyright: ignore[reportArgumentType]
    except (json_format.Error, ValueError, TypeError) as error:
        raise HandlerFailed(f"the agent's reply cannot be written as JSON: {error}") from None
