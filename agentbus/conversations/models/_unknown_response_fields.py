"""The fields of an answer that agentbus does not know. Pure.

Reasoning models add fields to their answers, and refuse a history that has lost them: DeepSeek's ``reasoning_content``,
Gemini's signature on a tool call, and Mistral's ``thinking`` parts of the content. The fields are put together from the
chunks, stored with the message, and sent back to the model that wrote them.

If the reasoning does not fit within the session's size limit, only its start is stored, but signatures stay whole. If
that still does not fit, the answer is stored without any extra fields.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, cast

from .._surrogates import without_surrogates
from ._openai_chat_format import Form, is_shallow

PROSE = frozenset({"reasoning_content", "reasoning", "reasoning_text", "thinking", "text", "summary", "content"})
"""The fields whose strings are pieces of one text. Other strings may be repeated in each chunk."""


@dataclass(slots=True)
class Fields:
    """The unknown fields of one answer.

    Attributes:
        message: the fields of the message. Under ``content`` are its typed parts that are not text.
        calls: the fields of each tool call, in the order of the calls.
    """

    message: Form = field(default_factory=dict[str, Any])
    calls: list[Form] = field(default_factory=list[Form])

    @property
    def names(self) -> set[str]:
        """The names of all fields."""
        return {name for fields in (self.message, *self.calls) for name in fields}

    def encode(self, identity: str) -> str:
        """The fields as `Said.extra` holds them, or an empty string if there are none."""
        if not self.names:
            return ""
        text = json.dumps({"model": identity, "message": self.message, "calls": self.calls}, ensure_ascii=False)
        return without_surrogates(text)

    @classmethod
    def decode(cls, extra: str, identity: str) -> Fields | None:
        """The fields in `Said.extra`, or None unless the model with this identity wrote them."""
        try:
            read: Any = json.loads(extra) if extra else None
            if read is None or read["model"] != identity:
                return None
            return cls(dict(read["message"]), [dict(fields) for fields in read["calls"]])
        except ValueError, TypeError, KeyError, RecursionError:
            return None

    def added_to(self, message: Form, omitted: frozenset[str]) -> Form:
        """A copy of a request's message with the fields, except the omitted ones."""
        own, *of_calls = (
            {k: v for k, v in fields.items() if k not in omitted} for fields in (self.message, *self.calls)
        )
        found = {**own, **message}
        if isinstance(parts := own.get("content"), list):
            found["content"] = [*parts, *([{"type": "text", "text": message["content"]}] if message["content"] else [])]
        if of_calls and len(of_calls) == len(message.get("tool_calls", ())):
            found["tool_calls"] = [{**more, **call} for call, more in zip(message["tool_calls"], of_calls, strict=True)]
        return found


def without_reasoning(extra: str) -> str:
    """`Said.extra` with its signatures, but with only the start of its reasoning: a server may demand the field."""
    try:
        read: Any = json.loads(extra)
        fields: Form = read["message"]
        read["message"] = {
            name: value[:200] if isinstance(value, str) and name in PROSE else value
            for name, value in fields.items()
            if isinstance(value, str) or not _is_reasoning(name, value)
        }
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        return ""
    return json.dumps(read, ensure_ascii=False)


def collect(fields: Form, piece: Mapping[str, Any], known: frozenset[str]) -> None:
    """Adds the unknown fields of a chunk's piece to those that came before."""
    for name, value in piece.items():
        if name not in known and value is not None and _is_portable(value):
            fields[name] = _merged(name, fields.get(name), value)


def prose_bytes(piece: Mapping[str, Any]) -> int:
    """Bytes of reasoning in a delta. Some servers send it under several names, so the longest field counts."""
    return max((_prose_bytes(value) for name, value in piece.items() if _is_reasoning(name, value)), default=0)


def _is_reasoning(name: str, value: object) -> bool:
    return (name in PROSE or "reason" in name or "think" in name or "thought" in name) and (
        "signature" not in name and "opaque" not in name and is_shallow(value)
    )


def _prose_bytes(value: Any) -> int:
    if isinstance(value, str):
        return len(value.encode("utf-8", "replace"))
    if isinstance(value, list):
        return sum(map(_prose_bytes, cast("list[Any]", value)))
    if isinstance(value, dict):
        return sum(_prose_bytes(inner) for name, inner in cast("Form", value).items() if name in PROSE)
    return 0


def _is_portable(value: object) -> bool:
    """Whether the value can be sent back as JSON."""
    if isinstance(value, str):
        return True
    try:
        return is_shallow(value) and bool(json.dumps(value, allow_nan=False))
    except ValueError, TypeError:
        return False


def _merged(name: str, old: Any, new: Any) -> Any:
    if isinstance(old, str) and isinstance(new, str):
        return old if old == new and name not in PROSE else old + new
    if isinstance(old, dict) and isinstance(new, dict):
        fields = cast("Form", old)
        collect(fields, cast("Form", new), frozenset())
        return fields
    if isinstance(old, list) and isinstance(new, list):
        items = cast("list[Any]", old)
        for item in cast("list[Any]", new):
            if items and _continues(items[-1], item):
                _merged(name, items[-1], item)
            else:
                items.append(item)
        return items
    return new


def _continues(last: Any, item: Any) -> bool:
    """Whether an item of a list is the next piece of the text in the item before it."""
    if not (isinstance(last, dict) and isinstance(item, dict)):
        return False
    before, after = cast("Form", last), cast("Form", item)
    same = all(before.get(name) == after.get(name) for name in ("type", "index"))
    return same and not before.get("signature") and not PROSE.isdisjoint(before)
