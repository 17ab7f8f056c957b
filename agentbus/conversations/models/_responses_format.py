"""Translates between chat completions and OpenAI's Responses API. Pure.

Some models can use tools only through the Responses API. A request is built as a chat completion and then translated,
and each event becomes a chunk of a chat completion, so both APIs share their limits and checks.

Requests have ``store=false``, so the model keeps its reasoning only if the next request repeats the encrypted items.
An answer therefore stores an *outline* of its output as an unknown field. The outline has the reasoning items, and the
ids and positions of the messages and calls, whose content is in the session anyway. A message in the phase
``commentary`` can hold a draft, so it is no part of the answer's text. Only the outline keeps its text.

Reference: the package ``openai.types.responses``, which is generated from OpenAI's API specification.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ...errors import ModelRefused
from ._openai_chat_format import Form
from ._server_dialects import LIMITS

OUTLINE = "reasoning_items"
"""The field with the outline. Because of this name, `without_reasoning` removes it if the session has no room."""
MIN_OUTPUT_TOKENS = 16
"""The API refuses a lower limit."""

_CHAT_SETTINGS = ("stop", "seed", "frequency_penalty", "presence_penalty", "logit_bias", "logprobs", "prediction")
"""The settings that the Responses API lacks. Some servers would ignore them."""
_SEPARATOR = "\n\n"  # between the messages of one answer
_NESTED_SETTINGS = {
    "reasoning_effort": ("reasoning", "effort"),
    "verbosity": ("text", "verbosity"),
    "response_format": ("text", "format"),
}


def responses_body(chat: Form) -> Form:
    """Translate the body of a chat completion request. Unknown settings are passed on unchanged.

    Raises:
        ModelRefused: A setting has no equivalent in the Responses API.
    """
    if lacking := [name for name in _CHAT_SETTINGS if chat.get(name) is not None]:
        raise ModelRefused(
            f'the Responses API has no setting {lacking[0]!r}. Remove the setting, or write Model(..., api="chat")'
        )
    replaced = ("messages", "stream_options", *LIMITS, *_NESTED_SETTINGS)
    body: Form = {"store": False, "include": ["reasoning.encrypted_content"]}
    body |= {name: value for name, value in chat.items() if name not in replaced}
    body["input"] = [item for message in chat["messages"] for item in _input_items(message)]
    if "tools" in chat:  # Strict mode is the default here, and would make optional arguments required.
        body["tools"] = [{**_flattened(tool), "strict": False} for tool in chat["tools"]]
    if "tool_choice" in chat:
        body["tool_choice"] = _flattened(chat["tool_choice"])
    if longest := max(chat.get(name, 0) for name in LIMITS):
        body["max_output_tokens"] = max(longest, MIN_OUTPUT_TOKENS)
    for name, (group, key) in _NESTED_SETTINGS.items():
        if name in chat:
            body[group] = {**body.get(group, {}), key: _flattened(chat[name])}
    return body


def _flattened(value: Any) -> Any:
    """Convert ``{"type": "function", "function": {"name": ...}}`` to ``{"type": "function", "name": ...}``."""
    if value.__class__ is not dict or not isinstance(value.get(value.get("type")), dict):
        return value
    flat: Form = {"type": value["type"], **value[value["type"]]}
    if flat["type"] == "json_schema":
        flat.setdefault("strict", False)
    if flat["type"] == "allowed_tools":
        flat["tools"] = [_flattened(tool) for tool in flat.get("tools", ())]
    return flat


def _input_items(message: Form) -> list[Form]:
    content = message["content"] or ""
    if message["role"] == "tool":
        return [{"type": "function_call_output", "call_id": message["tool_call_id"], "output": content}]
    if message["role"] != "assistant":
        parts = content if isinstance(content, str) else [_input_part(part) for part in content]
        return [{"role": message["role"], "content": parts}]
    calls: list[Form] = [
        {"type": "function_call", "call_id": call["id"], **call["function"]} for call in message.get("tool_calls", ())
    ]
    if _describes(outline := message.get(OUTLINE, []), content, calls):
        return list(_output_items(outline, content, calls))
    return [{"type": "message", "role": "assistant", "content": content}, *calls] if content else calls


def _input_part(part: Form) -> Form:
    if part["type"] == "text":
        return {"type": "input_text", "text": part["text"]}
    return {"type": "input_image", "image_url": part["image_url"]["url"], "detail": "auto"}


def _describes(outline: list[Form], text: str, calls: list[Form]) -> bool:
    """Return whether an outline fits an answer, which may have been shortened, and whether the server can accept it."""
    return (
        bool(outline)
        and outline[-1]["type"] != "reasoning"
        and all(item.get("encrypted_content") for item in outline if item["type"] == "reasoning")
        and sum(item["type"] == "function_call" for item in outline) == len(calls)
        and max(item.get("end", 0) for item in outline) == len(text)
    )


def _output_items(outline: list[Form], text: str, calls: list[Form]) -> Iterator[Form]:
    remaining = iter(calls)
    for entry in outline:
        item = {name: value for name, value in entry.items() if name not in ("index", "start", "end", "commentary")}
        if item["type"] == "message":
            content = entry["commentary"] if "commentary" in entry else text[entry["start"] : entry["end"]]
            part: Form = {"type": "output_text", "text": content, "annotations": []}
            item |= {"role": "assistant", "status": "completed", "content": [part]}
        elif item["type"] == "function_call":
            item |= next(remaining)
        yield item


class ResponseFailed(Exception):
    """An event has reported an error, whose fields are in `body`."""

    def __init__(self, body: Form) -> None:
        super().__init__(f"{body.get('message') or 'the response has failed'} (code: {body.get('code')})")
        self.body = body


class EventTranslator:
    """Converts the events of one response to the chunks of a chat completion.

    Attributes:
        has_output: Whether the model has started to work, even if only on hidden reasoning.
    """

    def __init__(self) -> None:
        self.has_output = False
        self._characters = 0
        self._finished_items = 0
        self._message_start: int | None = None  # the position of the current message in the answer's text
        self._is_commentary = False  # whether the current message is commentary
        self._streamed_calls: set[int] = set()  # the output indexes of the calls whose arguments have come as deltas

    def chunk_of(self, event: Form) -> Form:
        """Return the chunk for an event. Raises `ResponseFailed`, or another exception if the event is malformed."""
        response: Form = event.get("response") or {}
        match event["type"]:
            case "error":
                raise ResponseFailed(event.get("error") or event)
            case "response.failed":
                raise ResponseFailed(response.get("error") or {})
            case "response.completed":
                choice = {"finish_reason": "stop"}
            case "response.incomplete":
                details: Form = response.get("incomplete_details") or {}
                choice = {"finish_reason": details.get("reason") or "incomplete"}
            case _:
                self.has_output = self.has_output or "output_index" in event or "item" in event
                choice = {"delta": self._delta(event)}
        return {"choices": [choice], "usage": response.get("usage")}

    def _delta(self, event: Form) -> Form:
        match event["type"]:
            case "response.output_item.added":
                self._is_commentary = event["item"].get("phase") == "commentary"
                return {}
            case "response.output_text.delta" if not self._is_commentary:
                return {"content": self._text(event["delta"])}
            case "response.refusal.delta":
                return {"refusal": self._text(event["delta"])}
            case "response.function_call_arguments.delta" if event["delta"] and "output_index" in event:
                self._streamed_calls.add(event["output_index"])
                return {"tool_calls": [{"index": event["output_index"], "function": {"arguments": event["delta"]}}]}
            case "response.output_item.done":  # Only this event has the whole encrypted reasoning.
                self._finished_items += 1  # llama.cpp does not number its items.
                return self._finished_item(event.get("output_index", self._finished_items - 1), event["item"])
            case _:
                return {}

    def _text(self, text: str) -> str:
        if text and self._message_start is None:
            separator = _SEPARATOR if self._characters else ""
            self._message_start = self._characters + len(separator)
            text = separator + text
        self._characters += len(text)
        return text

    def _finished_item(self, index: int, item: Form) -> Form:
        """Return the item's entry in the outline, and any content that no delta has delivered."""
        names = ("type", "id", "phase", "summary", "encrypted_content")
        entry: Form = {"index": index, **{name: item[name] for name in names if item.get(name) is not None}}
        delta: Form = {OUTLINE: [entry]}
        if item["type"] == "function_call":
            function = {"name": item["name"], "arguments": "" if index in self._streamed_calls else item["arguments"]}
            delta["tool_calls"] = [{"index": index, "id": item["call_id"], "function": function}]
        elif item["type"] == "message":
            if self._message_start is None:
                text = "".join(part.get("text", "") for part in item["content"])
                if item.get("phase") == "commentary":
                    entry["commentary"] = text
                    return delta
                delta["content"] = self._text(text)
            entry["start"] = self._characters if self._message_start is None else self._message_start
            entry["end"] = self._characters
            self._message_start = None
        elif item["type"] != "reasoning":
            return {}
        return delta
