"""What is said on ``{realm}.why`` about causes, in JSON. Pure.

A question is an object with a brace at its beginning, which no job's id has. A node answers with a message for each
`Sent`, and with an `End` after the last.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, cast, get_type_hints

from ..messaging._cause_history import CauseHistory, Sent, SentAnswer, SentMessage, place_of

MOST_ASKED = 2000
"""Requests that one question names."""
_LATEST_US = 1 << 57
"""Times are before."""


class End(NamedTuple):
    """The end of a node's answer.

    Attributes:
        told: messages and answers that it has told of.
    """

    told: int


Told = SentMessage | SentAnswer | End
_FIELDS = {kind: get_type_hints(kind) for kind in (SentMessage, SentAnswer, End)}


def question_about(message_id: str) -> bytes:
    """Asks for a message, for what it has caused, and for the chain that began with it."""
    return json.dumps({"about": message_id}).encode()


def questions_for_answers(requests: Iterable[str]) -> list[bytes]:
    """Asks for the answers to requests, given by their ids; `MOST_ASKED` at a time."""
    places = sorted({place_of(request) for request in requests} - {(-1, -1)})
    questions: list[bytes] = []
    for start in range(0, len(places), MOST_ASKED):
        asked: dict[str, list[int]] = {}
        for epoch, number in places[start : start + MOST_ASKED]:
            asked.setdefault(str(epoch), []).append(number)
        questions.append(json.dumps({"answers": asked}, separators=(",", ":")).encode())
    return questions


def found(causes: CauseHistory, question: bytes) -> Iterator[Sent | None] | None:
    """What a node has to tell; None if that is no question about causes."""
    asked = _object(question)
    about, answers = asked.get("about"), asked.get("answers")
    if isinstance(about, str) and about:
        return causes.about(about)
    if not isinstance(answers, dict):
        return None
    requests = {
        int(epoch): frozenset(cast("list[int]", numbers))
        for epoch, numbers in cast("Mapping[str, object]", answers).items()
        if epoch.isascii() and epoch.isdecimal() and len(epoch) <= 20 and _are_numbers(numbers)
    }
    return causes.answers(requests)


def _are_numbers(value: object) -> bool:
    return isinstance(value, list) and all(type(each) is int for each in cast("list[object]", value))


def written(node: str, told: Told) -> bytes:
    """As a node tells it."""
    return json.dumps({"node": node, **told._asdict()}).encode()


def read(body: bytes) -> tuple[str, Told] | None:
    """The node, and what it tells; None for anything else: others may speak on the subject."""
    value = _object(body)
    kind = SentMessage if "cause" in value else SentAnswer if "answers" in value else End
    if any(type(value.get(name)) is not wanted for name, wanted in _FIELDS[kind].items()):
        return None
    node = value.get("node")
    if not isinstance(node, str) or not 0 <= value.get("at_us", 0) < _LATEST_US:
        return None
    return node, kind(*(value[name] for name in kind._fields))


def _object(body: bytes) -> dict[str, Any]:
    try:
        value: object = json.loads(body)
    except (ValueError, RecursionError):
        return {}
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}
