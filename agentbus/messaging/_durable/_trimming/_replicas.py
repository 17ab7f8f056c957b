"""Keeps a damaged leader from causing the removal of unfinished events on the healthy replicas.

Only the leader of a stream answers reads, but every replica applies a purge. If the leader has lost a reader's next
events, the reader seems to need nothing before a later event, and a purge would destroy the remaining copies.
"""

from __future__ import annotations

from collections.abc import Sequence

from ....transports._current_reads import lost_by_leader
from ....transports._interface import StreamState, Transport
from ._holds import Hold
from ._removal import for_each


class ReplicaCheck:
    """Asks the other replicas of one stream for the events that the leader has not shown."""

    def __init__(self, transport: Transport, stream: str) -> None:
        self._transport = transport
        self._stream = stream
        # For a pattern and a position, the sequence number up to which no replica has a later matching message. The
        # question takes several round trips, and a full stream is trimmed twice a second.
        self._empty_until: dict[tuple[str, int], int] = {}

    async def correct(self, holds: Sequence[Hold], state: StreamState, cut: int) -> None:
        """Lower `Hold.oldest` to the lost messages that a removal up to `cut` would delete. Raises `AgentBusError`."""
        if state.limits.replicas == 1:
            return
        current = {(pattern, hold.settled) for hold in holds for pattern in hold.filters}
        self._empty_until = {key: end for key, end in self._empty_until.items() if key in current and end <= state.last}

        async def check(hold: Hold) -> None:
            for pattern in hold.filters:
                key = pattern, hold.settled
                if self._empty_until.get(key, hold.settled) < min(cut, hold.oldest - 1):
                    if lost := await lost_by_leader(self._transport, self._stream, [pattern], hold.settled):
                        hold.oldest = min(hold.oldest, lost.sequence)
                    self._empty_until[key] = min(state.last, hold.oldest - 1)

        await for_each(check, holds)
