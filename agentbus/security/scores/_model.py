"""The events and effects of peer scores: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from ...limits import BROKEN, FLOOD, FORGED, INVALID, KEPT

KINDS: tuple[str, ...] = (KEPT, BROKEN, INVALID, FLOOD, FORGED)
"""The counters of a key."""


class Level(IntEnum):
    """How far a key is trusted."""

    GRAYLISTED = 0
    """Its messages are dropped unread."""
    IDLE = 1
    """It gets no work, has no vote, and its reports about others are ignored."""
    UNBELIEVED = 2
    """It has no vote, and its reports about others are ignored."""
    FULL = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Did:
    """Event: a key has done something.

    Attributes:
        key: its public key, 32 bytes.
        kind: one of `KINDS`.
        count: how many times.
        topic: where; one of the config's, or any other.
    """

    key: bytes
    kind: str
    count: float = 1.0
    topic: str = ""


class Introduced(NamedTuple):
    """Event: a key is enrolled, with its sponsor's key; empty for none."""

    key: bytes
    sponsor: bytes = b""


class Departed(NamedTuple):
    """Event: a key is no longer enrolled. Its counts stay until they have decayed."""

    key: bytes


Event = Did | Introduced | Departed


@dataclass(frozen=True, slots=True, kw_only=True)
class Moved:
    """Effect: a key's level has changed.

    Attributes:
        key: its public key.
        level: the new level.
        before: the old level.
        score: its score.
        why: what counts most against it, for people.
    """

    key: bytes
    level: Level
    before: Level
    score: float
    why: str
