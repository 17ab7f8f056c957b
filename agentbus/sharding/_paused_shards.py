"""Tracks the shards on which the user's code has failed in one worker. Does no I/O.

A worker cannot know whether the input or its own code is at fault, so it leaves such a shard to the other workers for
a while. The pause grows, because each new attempt adds a claim to a log that is never trimmed.
"""

from __future__ import annotations

from math import inf

FIRST_PAUSE_S = 5.0
LONGEST_PAUSE_S = 600.0


class PausedShards:
    """The shards that one worker does not take at present."""

    def __init__(self) -> None:
        self._pauses: dict[int, tuple[float, float]] = {}  # the length and the end of each shard's latest pause

    def add(self, shard: int, now: float) -> float:
        """Pause a shard, and return the seconds of the pause. A failure that was long ago does not lengthen it."""
        previous_s, until_s = self._pauses.get(shard, (0.0, -inf))
        pause_s = min(2 * previous_s, LONGEST_PAUSE_S) if now - until_s < LONGEST_PAUSE_S else FIRST_PAUSE_S
        self._pauses[shard] = pause_s, now + pause_s
        return pause_s

    def at(self, now: float) -> frozenset[int]:
        """Return the shards that are paused at the time `now`."""
        return frozenset(shard for shard, (_, until_s) in self._pauses.items() if now < until_s)
