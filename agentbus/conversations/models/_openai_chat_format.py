"""Conversations in the form of OpenAI's chat completions: plain dictionaries, ready for JSON. Pure.

Reference: the requests and messages of https://platform.openai.com/docs/api-reference/chat.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import Any, cast

from ..._support._validation import shown
from ...errors import ConfigurationError
from .._chat_types import Call, Image, Said, ToolDefinition

type Form = dict[str, Any]
DEEPEST = 64
"""Levels of JSON that are sent back to a server. Common parsers stop at 100 or 128."""


def messages_of(messages: Sequence[Said]) -> list[Form]:
    """The conversation as the ``messages`` of a request."""
    return [_message(one) for one in messages]


def tools_of(offers: Sequence[ToolDefinition]) -> list[Form]:
    """The tools as the ``tools`` of a request."""
    return [
        {
            "type": "function",
            "function": {"name": one.name, "description": one.description, "parameters": dict(one.schema)},
        }
        for one in offers
    ]


def _message(message: Said) -> Form:
    if message.role == "tool":
        return {"role": "tool", "tool_call_id": message.call_id, "content": message.text}
    if message.images:
        text = [{"type": "text", "text": message.text}] if message.text.strip() else []
        return {"role": message.role, "content": [*text, *map(_image, message.images)]}
    if not message.calls:
        return {"role": message.role, "content": message.text}
    calls = [
        {"id": call.id, "type": "function", "function": {"name": call.name, "arguments": _object(call.arguments)}}
        for call in message.calls
    ]
    return {"role": message.role, "content": message.text or None, "tool_calls": calls}


def _image(image: Image) -> Form:
    return {
        "type": "image_url",
        "image_url": {"url": f"data:{image.media_type};base64,{b64encode(image.data).decode()}"},
    }


def _object(arguments: str) -> str:
    """Return the arguments of an earlier call as a JSON object.

    Many servers refuse the whole conversation if they cannot parse the arguments as an object. Invalid arguments are
    therefore wrapped in an object as a string.
    """
    try:
        value: object = json.loads(arguments)
        if isinstance(value, dict) and is_shallow(cast("Form", value)):
            json.dumps(value, allow_nan=False, ensure_ascii=False).encode()  # NaN and lone surrogates are not portable
            return arguments
    except ValueError, RecursionError:
        pass
    return json.dumps({"not_an_object": arguments})


def is_shallow(value: object) -> bool:
    """Whether a JSON value has at most `DEEPEST` levels."""
    level: list[Any] = [value]
    for _ in range(DEEPEST + 1):
        containers: list[Any] = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return True
        level = [inner for each in containers for inner in (each.values() if hasattr(each, "values") else each)]
    return False


def call_of(given: Mapping[str, Any], number: int) -> Call:
    """Convert a dictionary to a `Call`.

    Args:
        given: An element of OpenAI's ``tool_calls``, or only its ``function``, such as ``{"name": "lookup",
            "arguments": {"query": "tea"}}``. The arguments are a dictionary or a JSON string.
        number: The position of the call in its answer. It is used for the id if the call has none.

    Raises:
        ConfigurationError: The call has no name.
    """
    inner: object = given.get("function", given)
    function: Mapping[str, Any] = cast("Mapping[str, Any]", inner) if isinstance(inner, Mapping) else {}
    name = function.get("name")
    if not isinstance(name, str) or not name:
        raise ConfigurationError(
            f'{shown(given)} is not a tool call. Write {{"name": "lookup", "arguments": {{"query": "tea"}}}}'
        )
    arguments: object = function.get("arguments") or {}
    text = arguments if isinstance(arguments, str) else json.dumps(arguments)
    return Call(str(given.get("id") or f"call_{number}"), name, text)
