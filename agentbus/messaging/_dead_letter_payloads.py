"""The content of dead letters whose events are larger than the broker takes.

The realm's stream of content drops it together with the event. So it is copied into the stream of dead letters, where
it stays as long as the letter. Each piece has the number of the one before, and the letter that of the last.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from ..errors import StorageFailed
from ..transports._interface import StoredMessage
from ._durable_streams import DEAD_CONTENT, DurableStreams

if TYPE_CHECKING:
    from ._bus import Bus
    from ._large_receive import LargeJob

REST = "rest"
"""In the subject of what is no letter of its own."""
HEAD = 1024
"""Bytes that headers take beside a piece, at most."""


async def keep_content(bus: Bus, job: LargeJob, identity: str) -> str:
    """Stores the content of an event among the dead letters. Returns the header that says where: its place in the
    stream of content, and the number of the last piece. Raises `StorageFailed`, `NotConnected`."""
    most, subject, last = bus.transport.max_payload, bus.subjects.dead(REST), 0
    size = max(most - HEAD, most // 2)
    for at in range(0, len(job.content), size):
        piece, before = job.content[at : at + size], {DEAD_CONTENT: f"{job.where} {last}"}
        last = (await bus.transport.store(subject, piece, message_id=f"{identity}:{at}", headers=before)).sequence
    return f"{job.where} {last}"


async def kept_content(bus: Bus, streams: DurableStreams, told: str) -> AsyncIterator[StoredMessage]:
    """The pieces that a header leads to, the last one first. What the stream has dropped is left out."""
    subject, number = f"{bus.subjects.realm}.dead.{REST}", _number(told)
    while number:
        piece = await bus.transport.after(streams.dead, subject, number - 1)
        if piece is None or piece.sequence != number:
            return
        yield piece
        before = _number((piece.headers or {}).get(DEAD_CONTENT, ""))
        number = before if before < number else 0  # else a false letter would never end


def _number(told: str) -> int:
    text = told.rpartition(" ")[2]
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else 0


async def give_back(bus: Bus, streams: DurableStreams, told: str) -> None:
    """Puts the content of a letter back to where its event refers to. Raises `StorageFailed`, `StorageFull`."""
    pieces = [piece async for piece in kept_content(bus, streams, told)]
    first = (pieces[-1].headers or {}).get(DEAD_CONTENT, "") if pieces else ""
    if not first.endswith(" 0"):
        raise StorageFailed(f"{streams.dead} has dropped the content of this event: drop the letter")
    if bus.departures is not None:
        content = b"".join(piece.body for piece in reversed(pieces))
        await bus.departures.keep("a dead letter's event", content, 5.0, told.rpartition(" ")[0])
