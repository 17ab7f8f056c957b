"""Reads the stored messages of an agent's turns, so that a starting release can check that it can read them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress

from ..errors import CheckpointInvalid
from ..messaging._bus import Bus
from ..storage._declarations import Refusal
from ..transports._interface import StoredMessage
from ._codec import SUBMITTED_FORMAT, TurnAsked, TurnRecord, decode
from ._journal_store import JournalStore
from ._journal_values import read_values
from ._journal_writer import key_of
from ._machine import Entry, PartEntry, StepFinished, TurnClaimed, TurnEnded
from ._renamed_fields import misread_outcome


class StoredTurn:
    """A turn whose event is in the log. Raises `DecodeError`.

    Args:
        payload: The payload of that event, or None if it cannot be read yet. The request is then None too.
    """

    def __init__(self, bus: Bus, agent: str, payload: bytes | None, event: StoredMessage) -> None:
        self._bus = bus
        asked = TurnAsked.FromString(payload or b"")
        if asked.format == SUBMITTED_FORMAT:
            asked.id = str(bus.reading.open(event.subject, event.body, "", "", True, event.time_s)[0].message_id(0))
        self._key = key_of(agent, asked.id)
        self.request = None if payload is None else asked.request
        self.stored_s = event.time_s

    async def has_ended(self) -> bool:
        _, entries = await _read_journal(self._bus, self._key)
        return _has_ended(entries)

    async def misread_result(self) -> Refusal | None:
        """Return why a replay would misread the result of a step."""
        _, entries = await _read_journal(self._bus, self._key)
        if _has_ended(entries):
            return None
        outcomes = {each.step: each.outcome for each in entries if isinstance(each, StepFinished)}
        return next(filter(None, map(misread_outcome, outcomes.values())), None)


async def stored_replies(bus: Bus, agent: str, method: str) -> AsyncIterator[tuple[bytes | None, float]]:
    """Yield the chunks that a replay or a repeated request can still return. Their storage times are given as 0."""
    bucket = await bus.shared(JournalStore).bucket()
    for first in await bucket.keys(f"{agent}.turns.*.0"):
        has_id, entries = await _read_journal(bus, first.removesuffix(".0"))
        # Journals of version 0.5.0 do not name their method.
        is_own = any(isinstance(each, TurnClaimed) and each.behavior in (method, "") for each in entries)
        if is_own and (has_id or not _has_ended(entries)):
            for entry in entries:
                if isinstance(entry, PartEntry):
                    yield entry.payload, 0.0


async def _read_journal(bus: Bus, key: str) -> tuple[bool, list[Entry]]:
    """Return whether a journal's request has an id, and the journal's entries."""
    values = await read_values(await bus.shared(JournalStore).bucket(), key)
    with suppress(CheckpointInvalid):  # A damaged journal fails its own turn, and must not prevent a start.
        entries = [entry for each in values for entry in decode(each.value, key)]
        first = TurnRecord.FromString(values[0].value if values else b"")
        return first.chosen or bool(first.receipt_key), entries
    return False, []


def _has_ended(entries: list[Entry]) -> bool:
    return any(isinstance(each, TurnEnded) for each in entries)
