"""The immutable events and effects of peer scoring."""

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
        key: Its public key, 32 bytes.
        kind: One of `KINDS`.
        count: How many times.
        topic: The topic of the event, which need not be listed in the settings.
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
        key: Its public key.
        level: The new level.
        before: The old level.
        score: Its score.
        why: The kind of fault that lowers the score most.
    """

    key: bytes
    level: Level
    before: Level
    score: float
    why: str
