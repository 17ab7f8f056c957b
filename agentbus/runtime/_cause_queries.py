"""What is said on ``{realm}.why`` about causes, in JSON. Pure.

A question is an object with a brace at its beginning, which no job's id has. A node answers with a message for each
`Sent`, and with an `End` after the last.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple, cast, get_type_hints

from ..errors import AgentBusError
from ..messaging._cause_history import CauseHistory, Sent, SentAnswer, SentMessage, place_of
from ..transports._interface import Transport

BATCH = 16
"""Messages that are told, or steps of a search, in one turn: about a millisecond."""
WAITING = 64
"""Questions that may wait; more are not answered."""
PAUSE_S = 0.01
"""How long it waits while the connection is full."""


class CauseResponder:
    """One node's.

    Args:
        node: its name.
        transport: where answers go.
        causes: what the node has sent lately.
    """

    def __init__(self, node: str, transport: Transport, causes: CauseHistory) -> None:
        self._node = node
        self._transport = transport
        self._causes = causes
        self._waiting: deque[Iterator[None]] = deque()
        self._next: asyncio.Handle | None = None

    def answer(self, question: bytes, reply: str) -> None:
        """Begins to answer; what is no question is ignored."""
        if len(self._waiting) >= WAITING:
            return
        self._waiting.append(self._telling(question, reply))
        if self._next is None:
            self._next = asyncio.get_running_loop().call_soon(self._turn)

    def close(self) -> None:
        """Ends all answers."""
        self._waiting.clear()
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _turn(self) -> None:
        self._next = None
        loop = asyncio.get_running_loop()
        if self._transport.congested:
            self._next = loop.call_later(PAUSE_S, self._turn)
            return
        telling = self._waiting[0]
        steps = 0
        with suppress(AgentBusError):  # best effort: no link
            for _ in islice(telling, BATCH):
                steps += 1
        if steps < BATCH:
            self._waiting.popleft()
        if self._waiting:
            self._next = loop.call_soon(self._turn)

    def _telling(self, question: bytes, reply: str) -> Iterator[None]:

        entries = found(self._causes, question)
        if entries is None:
            return
        told = 0
        for entry in entries:
            if entry is not None:
                self._transport.send(reply, written(self._node, entry))
                told += 1
            yield
        self._transport.send(reply, written(self._node, End(told)))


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
