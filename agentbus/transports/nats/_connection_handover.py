"""Two links of one transport for a moment, so that neither a message is lost nor one comes twice, nor out of order.

The new link subscribes to all subjects while the old one still receives. Messages on the new link wait until the old
one has unsubscribed, and both have received everything that the server had for them. Messages that came on both links
are then delivered once. Outgoing messages go to the new link, and wait until the server has read everything from the
old one.

A broker may accept an answer only on the connection that brought the request (`allow_responses`). So the old link stays
for a while, for the answers to its requests. It is closed when the server has read them all.

Invariants: messages wait for a round trip of both links, `ROUND_TRIP_S` at most. Their order is kept, except for
messages to a queue group that are under way at that moment. Two messages count as one only if all their bytes are
equal, which those of two frames never are.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping

from .._interface import Headers
from ._connection import Link
from ._protocol import Interest, View
from ._subscriptions import NatsSubscription

ROUND_TRIP_S = 2.0
"""Seconds that the old link is waited for."""
LINGER_S = 10.0
"""Seconds that the old link stays for answers."""
ORDER_S = 1.0
"""Seconds that the new link waits for the last answers on the old one. Its pings wait, too, and must not seem lost."""
MOST_ASKED = 65536
FRAME = b"\0"
"""The first byte of a frame, and of no other message."""

_Key = tuple[int, str, bytes, str]
_Held = tuple[int, str, bytes, str, Headers | None]


class Handover:
    """From one link to the next.

    Args:
        table: the transport's subscriptions, by number.
        failed: told of a receiver that raised.
    """

    def __init__(self, table: Mapping[int, NatsSubscription], failed: Callable[[Interest, Exception], None]) -> None:
        self._table = table
        self._failed = failed
        self._seen: Counter[_Key] = Counter()
        self._held: list[_Held] | None = []
        self._asked: set[str] = set()
        self.old: View = _Tapped(table, self._came_by_old)
        self.new: View = _Tapped(table, self._came_by_new)

    def begin(self) -> None:
        """The new link subscribes now. Earlier messages of the old one do not count."""
        self._seen.clear()

    def release(self) -> None:
        """Both links have received everything. Delivers the held messages, except those that the old link has received,
        too."""
        held, self._held = self._held or [], None
        for number, subject, body, reply, headers in held:
            interest = self._table.get(number)
            if interest is None or self._told(interest, (number, subject, body, reply)):
                continue
            self._note(reply)
            try:
                interest.receiver(subject, body, reply, headers)
            except Exception as error:
                self._failed(interest, error)
        # Another server may deliver later what the old link has received. Frames are never equal, so they show that.
        self._seen = Counter({key: count for key, count in self._seen.items() if key[2][:1] == FRAME and count > 0})

    def _told(self, interest: NatsSubscription, key: _Key) -> bool:
        """Whether the old link has brought it."""
        if interest.queue or self._seen[key] <= 0:
            return False
        self._seen[key] -= 1
        return True

    def by_old(self, reply: str) -> bool:
        """Whether an answer to `reply` has to go by the old link: no request with it has come by the new one."""
        return reply not in self._asked

    def _came_by_old(self, number: int, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        interest = self._table[number]
        if not interest.queue and self._held is not None:
            self._seen[number, subject, body, reply] += 1
        interest.receiver(subject, body, reply, headers)

    def _came_by_new(self, number: int, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if self._held is not None:
            self._held.append((number, subject, body, reply, headers))
            return
        interest = self._table[number]
        if self._seen and self._told(interest, (number, subject, body, reply)):
            return
        self._note(reply)
        interest.receiver(subject, body, reply, headers)

    def _note(self, reply: str) -> None:
        if reply and len(self._asked) < MOST_ASKED:
            self._asked.add(reply)


async def last_answers(old: Link, new: Link | None) -> None:
    """Waits until the server has read all that the old link has sent, for `LINGER_S` at most. Messages of the new link
    wait for that, so that they overtake nothing."""
    read = old.ping()
    if new is not None:
        new.hold_back()
        try:
            await asyncio.wait((read,), timeout=ORDER_S)
        finally:
            new.let_go()
    await asyncio.wait((read,), timeout=LINGER_S - ORDER_S)


class _Tapped:
    """The subscriptions as one link's reader sees them for the time being."""

    __slots__ = ("_table", "_take")

    def __init__(
        self,
        table: Mapping[int, NatsSubscription],
        take: Callable[[int, str, bytes, str, Headers | None], None],
    ) -> None:
        self._table = table
        self._take = take

    def get(self, number: int) -> Interest | None:
        if number not in self._table:
            return None
        take = self._take
        return Interest(lambda subject, body, reply, headers: take(number, subject, body, reply, headers))
