"""Stores messages that are published together with one acknowledgement for many of them.

The first message of a burst is stored by itself, and the others follow as a batch (fast ingest). The acknowledgements
of the first and of the last tell the places of all, unless somebody else has written to the stream in between.

Invariants: a message is `Stored` only if the server has acknowledged it. In any other case its sender stores it by
itself, under the same id, which stores nothing twice. A burst that went wrong ends bursts for a while, so a stream to
which others write, or a server that refuses them, costs little. A message without others beside it waits for none.

Reference: NATS ADR-50, "Fast-ingest Batch Publishing"; tried with nats-server 2.14.0 and 2.15.1.
"""

from __future__ import annotations

import asyncio
import re
import secrets

from ...errors import AgentBusError
from .._interface import TOGETHER_S, Headers, Stored, Unplaced
from .._store_validation import MESSAGE_ID
from ._api_requests import Question, Wire

FEWEST = 4
"""Messages in a turn of the event loop that make the next turn's a burst."""
MOST = 32
"""Messages of a burst: while the server stores one burst, the next is on its way."""
PAUSE_S = 1.0
"""Seconds without bursts after one that went wrong; doubled each time up to `LONGEST_PAUSE_S`."""
LONGEST_PAUSE_S = 64.0

_STORED = re.compile(
    rb'\{"stream":"([^"\\]+)",(?: ?"domain":"[^"\\]*",)? ?"seq":(\d+)(?:,"batch":"[^"\\]*","count":(\d+))?\}'
)
_FLOW = b'{"type":"ack"'
"""Begins what the server says in between, of its speed."""
_ID = f"NATS/1.0\r\n{MESSAGE_ID}: "
_BEGIN, _GO_ON, _COMMIT = range(3)
_ENDS = tuple(f".{number}.{_BEGIN if number == 1 else _GO_ON}.$FI" for number in range(MOST))
"""The ends of the reply subjects of a burst, by the messages' numbers, except for the last."""

_Write = tuple[str, bytes, str, asyncio.Future[Stored | Unplaced]]
"""Subject, body, id, and what will be known of it."""


_SET_STREAM, _SET_SEQUENCE, _SET_DUPLICATE = (
    vars(Stored)[name].__set__ for name in ("stream", "sequence", "duplicate")
)


def _stored(stream: str, sequence: int) -> Stored:
    """A new message's place, in half the time of the constructor of a frozen class."""
    stored = object.__new__(Stored)
    _SET_STREAM(stored, stream)
    _SET_SEQUENCE(stored, sequence)
    _SET_DUPLICATE(stored, False)
    return stored


class _Burst:
    """A burst without its last acknowledgement. `first`: the place of its first message; 0 until it is known."""

    __slots__ = ("first", "timer", "writes")

    def __init__(self, writes: list[_Write], timer: asyncio.TimerHandle) -> None:
        self.writes = writes
        self.timer = timer
        self.first = 0


class Bursts:
    """The bursts of one transport to one stream. See `agentbus.transports._interface.Together`.

    Attributes:
        loop: where it stores.
    """

    __slots__ = (
        "_count",
        "_gathered",
        "_next",
        "_pause_s",
        "_prefix",
        "_resume_s",
        "_under_way",
        "_wire",
        "crowded",
        "loop",
    )

    def __init__(self, wire: Wire) -> None:
        self.loop = asyncio.get_running_loop()  # looking it up costs a system call
        self._wire = wire
        self._prefix = f"{wire.inbox}.b{secrets.token_hex(6)}"
        self._gathered: list[_Write] = []
        self._under_way: dict[str, _Burst] = {}
        self._next = self._count = 0
        self.crowded = False
        self._pause_s, self._resume_s = PAUSE_S, 0.0
        wire.subscribe(f"{self._prefix}.>", self._receive)

    def add(self, subject: str, body: bytes, message_id: str) -> asyncio.Future[Stored | Unplaced] | None:
        """Sends a message with the others of this turn; None: send it by itself."""
        if not self._count:
            self.loop.call_soon(self._end_turn)
        self._count += 1
        if not self.crowded:
            return None
        place: asyncio.Future[Stored | Unplaced] = self.loop.create_future()
        self._gathered.append((subject, body, message_id, place))
        return place

    def lose(self) -> None:
        """The link was lost: no acknowledgement will come."""
        for name in list(self._under_way):
            self._end(name)

    def _end_turn(self) -> None:
        self.crowded, self._count = self._count >= FEWEST and self.loop.time() >= self._resume_s, 0
        gathered, self._gathered = self._gathered, []
        for start in range(0, len(gathered), MOST):
            self._send(gathered[start : start + MOST])

    def _send(self, writes: list[_Write]) -> None:
        self._next += 1
        name, last = str(self._next), len(writes) - 1
        self._under_way[name] = _Burst(writes, self.loop.call_later(TOGETHER_S, self._fail, name))
        # The server reads the batch's name, how often it should tell its speed, what to do about a gap, the message's
        # number and the operation from the reply subject.
        alone = f"{self._prefix}.{name}"
        batch = f"{alone}.{self._prefix[-12:]}{name}.{MOST}.fail"
        questions: list[Question] = [
            (subject, body, batch + end, f"{_ID}{message_id}\r\n\r\n".encode())
            for (subject, body, message_id, _), end in zip(writes, _ENDS, strict=False)
        ]
        subject, body, _, block = questions[last]
        questions[last] = subject, body, f"{batch}.{last}.{_COMMIT}.$FI", block
        subject, body, _, block = questions[0]
        questions[0] = subject, body, alone, block
        try:
            self._wire.ask(questions)
        except AgentBusError:  # each sender learns of its own when it tries by itself
            self._end(name)

    def _receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        name = subject[len(self._prefix) + 1 :].partition(".")[0]
        burst = self._under_way.get(name)
        if burst is None or body.startswith(_FLOW):
            return
        told = _STORED.fullmatch(body)
        if told is None:
            self._fail(name)
            return
        more, place, count = len(burst.writes) - 1, int(told[2]), int(told[3] or 0)
        if not count:
            burst.first = place
            if more:
                return
        if count != more:
            self._fail(name)
        elif place - burst.first != more:
            self._fail(name, stored=True)
        else:
            self._end(name, told[1].decode())
            self._pause_s = PAUSE_S

    def _fail(self, name: str, *, stored: bool = False) -> None:
        self._resume_s = self.loop.time() + self._pause_s
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)
        self.crowded = False
        self._end(name, stored=stored)

    def _end(self, name: str, stream: str = "", *, stored: bool = False) -> None:
        """Tells the senders of a burst the places of their messages in `stream`, or else whether they are stored."""
        burst = self._under_way.pop(name)
        sent_s = burst.timer.when() - TOGETHER_S
        burst.timer.cancel()
        for sequence, (subject, body, message_id, place) in enumerate(burst.writes, burst.first):
            if place.done():
                continue
            if stream:
                place.set_result(_stored(stream, sequence))
            else:
                place.set_result(Unplaced(subject, body, message_id, stored, sent_s))
