"""The rules by which model servers refuse a history, for ``ScriptedServer(strict=True)``. Pure.

No server has all of these rules, but each rule is enforced by a hosted API or by the chat template of a common open
model. A history that passes them has this form, in which each call has exactly one result::

    system? (user (assistant-with-calls tool+)* assistant)* user (assistant-with-calls tool+)*
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any, cast

from ._chat_format import Form

MAY_FOLLOW = {
    "": ("system", "user"),
    "system": ("user",),
    "user": ("assistant",),
    "assistant": ("user", "tool"),
    "tool": ("tool", "assistant"),
}
"""The roles that may follow each role. The empty role is the start of the history."""


def refusal(messages: Sequence[Form]) -> str:
    """Why a strict server refuses these ``messages``, or an empty string if it accepts them."""
    try:
        json.dumps(messages, ensure_ascii=False).encode()
        return next(_faults(messages), "")
    except UnicodeEncodeError:
        return "the messages contain half of a surrogate pair"
    except (TypeError, KeyError, AttributeError) as error:
        return f"the messages are not in the form of chat completions: {type(error).__name__}: {error}"


def _faults(messages: Sequence[Form]) -> Iterator[str]:
    previous = ""
    unanswered: list[str] = []
    for number, message in enumerate(messages):
        role, where = message["role"], f"messages[{number}]"
        if unanswered and role != "tool":
            yield f"{where}: the tool call {unanswered[0]!r} has no result"
        if role not in MAY_FOLLOW[previous]:
            place = f"follow the role {previous!r}" if previous else "come first"
            yield f"{where}: the role {role!r} cannot {place}; user and assistant must alternate"
        if role != "tool":
            yield from (f"{where}: {fault}" for fault in _content_faults(message))
            unanswered = [call["id"] for call in message.get("tool_calls") or ()]
        elif message.get("tool_call_id") not in unanswered:
            yield f"{where}: the result for {message.get('tool_call_id')!r} answers no open tool call"
        elif not isinstance(message.get("content"), str | list):
            yield f"{where}: a tool's result needs content"
        else:
            unanswered.remove(message["tool_call_id"])
        previous = role
    if unanswered:
        yield f"the tool call {unanswered[0]!r} has no result"
    if previous not in ("user", "tool"):
        yield "the last message must have the role 'user' or 'tool'"


def _content_faults(message: Form) -> Iterator[str]:
    calls: list[Form] = message.get("tool_calls") or []
    if "tool_calls" in message and message["tool_calls"] == []:
        yield "tool_calls must not be an empty list"
    if calls and message["role"] != "assistant":
        yield "only an assistant can call tools"
    if not calls and _is_empty(message.get("content")):
        yield f"a message of the role {message['role']!r} must not be empty"
    if len({call["id"] for call in calls if call.get("id")}) < len(calls):
        yield "each tool call needs an id of its own"
    for call in calls:
        if not call["function"]["name"]:
            yield f"the tool call {call['id']!r} has no name"
        if not _is_object(call["function"]["arguments"]):
            yield f"the arguments of the tool call {call['id']!r} are not a JSON object"


def _is_empty(content: Any) -> bool:
    if isinstance(content, list):
        parts = cast("list[Form]", content)
        return not parts or any(part["type"] == "text" and _is_empty(part["text"]) for part in parts)
    return not (content or "").strip()


def _is_object(arguments: str) -> bool:
    try:
        return isinstance(json.loads(arguments), dict)
    except (ValueError, RecursionError):
        return False
