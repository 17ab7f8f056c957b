"""The JSON queries with which ``agentbus why`` traces the causes of a message, and a node's replies to them.

Queries are sent to ``{realm}.why``. They start with a brace, which distinguishes them from job ids on the same subject.
A node replies with one message for each `Sent` record, followed by an `End`.
Each is a JSON object with the record's fields, and with the node's name under ``node``.

* ``{"about": "desk:187:5"}`` finds the message or reply with that id, the messages that it caused, and all messages of
  the chain that it started.
* ``{"answers": {"187": [5, 6]}}`` finds the node's replies to the requests 5 and 6 of the caller with the epoch 187.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple, cast, get_type_hints

from .._concurrency._tasks import cancel
from ..errors import AgentBusError
from ..messaging._pipeline._causality_log import CauseHistory, Sent, SentAnswer, SentMessage, place_of
from ..transports._interface import Transport
from ..users import NO_CLAIM, UserClaim, claim_json

BATCH = 16
"""The number of records or search steps in one loop iteration. They take about a millisecond."""
WAITING = 64
"""The number of queries that may wait. Further queries are ignored."""
PAUSE_S = 0.01
"""Seconds to wait while the connection is congested."""


class CauseResponder:
    """Answers cause queries in small batches, so that a long search does not block the node's event loop.

    Args:
        node: the node's name.
        transport: sends the replies.
        causes: the messages that the node has sent recently.
    """

    def __init__(self, node: str, transport: Transport, causes: CauseHistory) -> None:
        self._node = node
        self._transport = transport
        self._causes = causes
        self._waiting: deque[Iterator[None]] = deque()
        self._next: asyncio.Handle | None = None

    def answer(self, question: bytes, reply: str) -> None:
        """Queues a query. Invalid queries are ignored."""
        if len(self._waiting) >= WAITING:
            return
        self._waiting.append(self._telling(question, reply))
        if self._next is None:
            self._next = asyncio.get_running_loop().call_soon(self._turn)

    def close(self) -> None:
        """Abandons all open queries."""
        self._waiting.clear()
        cancel(self._next)
        self._next = None

    def _turn(self) -> None:
        self._next = None
        loop = asyncio.get_running_loop()
        if self._transport.congested:
            self._next = loop.call_later(PAUSE_S, self._turn)
            return
        telling = self._waiting[0]
        steps = 0
        with suppress(AgentBusError):  # the connection is lost, and replies are best effort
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
        sent_count = 0
        for entry in entries:
            if entry is not None:
                self._transport.send(reply, written(self._node, entry))
                sent_count += 1
            yield
        self._transport.send(reply, written(self._node, End(sent_count)))


MOST_ASKED = 2000
"""The largest number of requests in one query."""
_LATEST_US = 1 << 57
"""The upper limit of valid timestamps, in microseconds."""


class End(NamedTuple):
    """Marks the end of a node's reply.

    Attributes:
        told: the number of records that the node has sent.
    """

    told: int


CauseRecord = SentMessage | SentAnswer | End
_FIELDS = {kind: get_type_hints(kind) for kind in (SentMessage, SentAnswer, End)}


def question_about(message_id: str) -> bytes:
    """Builds a query for a message, its effects, and the chain that it started."""
    return json.dumps({"about": message_id}).encode()


def questions_for_answers(requests: Iterable[str]) -> list[bytes]:
    """Builds queries for the replies to the requests with these ids, with at most `MOST_ASKED` ids in each."""
    places = sorted({place_of(request) for request in requests} - {(-1, -1)})
    questions: list[bytes] = []
    for start in range(0, len(places), MOST_ASKED):
        asked: dict[str, list[int]] = {}
        for epoch, number in places[start : start + MOST_ASKED]:
            asked.setdefault(str(epoch), []).append(number)
        questions.append(json.dumps({"answers": asked}, separators=(",", ":")).encode())
    return questions


def found(causes: CauseHistory, question: bytes) -> Iterator[Sent | None] | None:
    """Returns the records that match a query, or None if it is not a valid query."""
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


def written(node: str, record: CauseRecord) -> bytes:
    """Encodes one record of a node's reply."""
    fields: dict[str, Any] = {"node": node, **record._asdict()}
    if user := fields.pop("user", None):
        fields["user"] = claim_json(user)
    return json.dumps(fields).encode()


def read(body: bytes) -> tuple[str, CauseRecord] | None:
    """Decodes a record and the name of its node. Returns None for anything else, because anyone may publish on the
    subject.
    """
    value = _object(body)
    kind = SentMessage if "cause" in value else SentAnswer if "answers" in value else End
    value["user"] = _user(value["user"]) if "user" in value else NO_CLAIM
    if any(type(value.get(name)) is not wanted for name, wanted in _FIELDS[kind].items()):
        return None
    node = value.get("node")
    if not isinstance(node, str) or not 0 <= value.get("at_us", 0) < _LATEST_US:
        return None
    return node, kind(*(value[name] for name in kind._fields))


def _user(value: object) -> UserClaim | None:
    match value:
        case {"issuer": str(issuer), "subject": str(subject), "verified": bool(verified)}:
            return UserClaim(issuer, subject, verified)
        case _:
            return None


def _object(body: bytes) -> dict[str, Any]:
    try:
        value: object = json.loads(body)
    except ValueError, RecursionError:
        return {}
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}
