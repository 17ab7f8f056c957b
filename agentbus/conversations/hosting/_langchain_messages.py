# pyright: reportUnknownMemberType=false
"""Converts and repairs the messages of LangChain."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from langchain_core.messages import (
    AIMessage,
    AIMessageChunk,
    BaseMessage,
    HumanMessage,
    ToolMessage,
    convert_to_openai_messages,
)
from langchain_core.messages.tool import invalid_tool_call

from .._chat_types import Call, Role, Said
from .._history_repair import NO_ANSWER
from ._history import MessageFormat, data_url

ROLES: dict[str, Role] = {"human": "user", "system": "system", "tool": "tool"}
INVALID = "Not called: the arguments are not a valid JSON object."


def _view(message: BaseMessage) -> Said:
    calls = message.tool_calls if isinstance(message, AIMessage) else []
    shown = tuple(Call(call["id"] or "", call["name"], str(call["args"])) for call in calls)
    return Said(ROLES.get(message.type, "assistant"), str(message.text), shown, getattr(message, "tool_call_id", ""))


def _plain(message: Said) -> BaseMessage:
    name = (
        f"agentbus-settings-{message.role}" if message.pinned else None
    )  # `add_messages` replaces a message by its id
    if message.role != "user":
        return AIMessage(message.text, id=name)
    content: list[Any] = [{"type": "text", "text": message.text}] if message.text else []
    content += [{"type": "image_url", "image_url": {"url": data_url(image)}} for image in message.images]
    return HumanMessage(content if message.images else message.text, id=name)


def _dump(message: BaseMessage) -> Any:
    return {"type": message.type, "data": filled(message).model_dump(mode="json", fallback=str)}


def _with_text(message: BaseMessage, text: str) -> BaseMessage:
    return message.model_copy(update={"content": text})


FORMAT = MessageFormat[BaseMessage](_view, _plain, _dump, _with_text)


def filled(message: BaseMessage) -> BaseMessage:
    """Replace an empty answer, which servers refuse."""
    is_empty = isinstance(message, AIMessage) and not (
        message.tool_calls or message.additional_kwargs.get("tool_calls")
    )
    has_content = message.content.strip() if isinstance(message.content, str) else message.content
    return _with_text(message, NO_ANSWER.text) if is_empty and not has_content else message


def in_form_of(own: Sequence[object], messages: list[Any]) -> list[Any]:
    """Convert messages for a graph whose own messages are dictionaries."""
    if own and all(isinstance(each, dict) for each in own):
        return [convert_to_openai_messages(each) for each in messages]
    return messages


def repair_calls(message: BaseMessage, chunks: list[AIMessageChunk]) -> None:
    """Treat the calls of an answer that was streamed in `chunks` as if it had arrived in one piece.

    LangChain completes streamed arguments whose JSON breaks off, so that ``{"cents": 5`` would run a tool. Some servers
    also stream one call twice.
    """
    if not isinstance(message, AIMessage):
        return
    pieces = (chunks[0] + chunks[1:]).tool_call_chunks if chunks else []
    if broken := [each for each in pieces if each["args"] and not is_json(each["args"], strict=False)]:
        whole = AIMessageChunk(content="", tool_call_chunks=[each for each in pieces if each not in broken])
        invalid = [invalid_tool_call(name=it["name"], args=it["args"], id=it["id"], error=INVALID) for it in broken]
        message.tool_calls, message.invalid_tool_calls = whole.tool_calls, [*whole.invalid_tool_calls, *invalid]
    if len(calls := message.tool_calls) > 1:
        message.tool_calls = [call for at, call in enumerate(calls) if not call["id"] or call not in calls[:at]]


def is_json(text: str, *, strict: bool = True) -> bool:
    """Return whether a text is valid JSON. Without `strict`, strings may contain control characters."""
    try:
        json.loads(text, strict=strict)
    except ValueError, RecursionError:
        return False
    return True


def open_calls(messages: Sequence[BaseMessage], field: str = "tool_calls") -> list[Any]:
    """Return the calls in a field of the last answer that have no result."""
    answered: set[str] = set()
    for message in reversed(messages):
        if not isinstance(message, ToolMessage):
            return [call for call in getattr(message, field, ()) if call["id"] not in answered]
        answered.add(message.tool_call_id)
    return []


def closing(messages: Sequence[BaseMessage], ran: Mapping[str, Any], missing: str, answer: str) -> list[BaseMessage]:
    """Return the messages that must follow the last turn before a server accepts another question.

    Args:
        messages: The history.
        ran: The name, the arguments and the result of the tools that a failed turn has called, by the id of the call.
        missing: The result of any other open call.
        answer: The text that ends the turn.
    """
    waiting = [call["id"] for call in open_calls(messages)]
    found: list[BaseMessage] = [
        ToolMessage(ran[key][2] if key in ran else missing, tool_call_id=key) for key in waiting
    ]
    found += [
        ToolMessage(INVALID, tool_call_id=each["id"])
        for each in open_calls(messages, "invalid_tool_calls")
        if each["id"]
    ]
    for key, (name, arguments, result) in ran.items():
        if key not in waiting:  # a subgraph has made this call
            found.append(AIMessage("", tool_calls=[{"id": key, "name": name, "args": arguments}]))
            found.append(ToolMessage(result, tool_call_id=key))
    if found or (messages and messages[-1].type in ("human", "tool")):
        found.append(AIMessage(answer or NO_ANSWER.text))
    return found
