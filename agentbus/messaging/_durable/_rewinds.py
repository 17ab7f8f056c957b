"""Decides whether a log was rewound, and how much of it has survived.

After a power failure, a restore or a recreation, a log uses some sequence numbers again. A reader that misses a rewind
skips new events. A reader that wrongly assumes a rewind handles old events twice.

A reader therefore keeps a *witness*: the sequence number and the storage time of the last message that it has passed.
**The log was rewound if it ends before the witness, or has another message in its place.** Times are compared only for
equality here, so a wrong clock cannot look like a rewind. Once a rewind is proven, the order of the times is used to
find the new messages.
"""

from __future__ import annotations

from ...errors import StorageFailed
from ...transports._current_reads import lost_by_leader, next_in_any_replica, read_current
from ...transports._interface import Transport
from ._log_witness import LogWitness
from ._restore_marks import TOLERANCE_S

CLOCK_TOLERANCE_S = 2.0
"""The clocks of servers may differ by this much. A larger step back means that a clock was wrong."""
MAX_SCANNED = 4096
"""The number of messages that are searched for such a step."""
STRIDE = 0.02
"""The step size of a search through the whole log, as a fraction of the distance from the witness."""


class LogHistory:
    """Examines a log once, and caches its reads. All methods raise as `read_current` does."""

    def __init__(self, transport: Transport, stream: str) -> None:
        self._transport = transport
        self._stream = stream
        self._reached = 0  # the log's last sequence number at the latest read
        self._found: dict[int, LogWitness | None] = {}
        self.downloaded_bytes = 0

    async def first_from(self, sequence: int) -> LogWitness | None:
        """Return the message with a sequence number, or else the next one that any replica has."""
        if sequence not in self._found:
            found = await next_in_any_replica(self._transport, self._stream, max(0, sequence - 1))
            self._found[sequence] = LogWitness(found.sequence, found.time_s) if found else None
            self.downloaded_bytes += len(found.body) if found else 0
        return self._found[sequence]

    async def witness_at(self, sequence: int) -> LogWitness:
        """Return the witness for a reader that continues after a sequence number."""
        found = await self.first_from(sequence)
        return found if found is not None and found.sequence == sequence else LogWitness(sequence)

    async def end(self) -> LogWitness:
        """Return the log's last message, without downloading it."""
        state = (await read_current(self._transport, self._stream)).state
        self._reached = state.last
        return LogWitness(state.last, state.last_s)

    async def has_lost(self, witness: LogWitness) -> bool:
        """Return whether the log was rewound past a witness. A message that has expired or was deleted is no proof."""
        if self._reached < witness.sequence:
            await self.end()
        last = self._reached
        if last >= witness.sequence:
            return witness.is_replaced_by(await self.witness_at(witness.sequence))
        hidden = await lost_by_leader(self._transport, self._stream, (), last)
        if hidden or (await self.end()).sequence >= witness.sequence:
            raise StorageFailed("the log's leader lacked events that this agent has read. Run `agentbus cluster`.")
        return True

    async def surviving_end(self, lost: LogWitness) -> int | None:
        """Return the sequence number after which the messages are new, or None if their times do not show it."""
        if not await self._is_later(lost.sequence, lost):
            return await self._before_clock_step(lost.sequence)
        # The search goes back in growing steps, because a wrong clock may have given much older messages later times.
        new = lost.sequence
        step = 1
        while (old := max(0, new - step)) and await self._is_later(old, lost):
            new = old
            step *= 2
        while new - old > 1:
            middle = (old + new) // 2
            if await self._is_later(middle, lost):
                new = middle
            else:
                old = middle
        now_s = (await read_current(self._transport, self._stream)).state.time_s
        if 0 < now_s < lost.time_s:
            return await self._end_while_behind(old, lost, now_s)
        return None if await self._follows_clock_step(old, lost) else old

    async def _follows_clock_step(self, old: int, lost: LogWitness) -> bool:
        """Return whether a message that seems old may have been stored by a clock that has caught up since."""
        distance = 0
        later = await self.first_from(old)
        while later is not None and (distance := distance + 1 + int(STRIDE * distance)) < old:
            earlier = await self.first_from(old - distance)
            # A step from beyond the witness's time is the correction of a clock that was ahead.
            if earlier and later.time_s + CLOCK_TOLERANCE_S < earlier.time_s <= lost.time_s:
                return True
            if earlier and earlier.sequence == (await self.first_from(1) or earlier).sequence:
                break
            later = earlier
        return False

    async def _end_while_behind(self, old: int, lost: LogWitness, now_s: float) -> int | None:
        """The clock is still behind the witness, so only a message with a future timestamp is certainly old."""
        last = await self.first_from(old)
        if last is None or last.sequence > old or last.time_s > now_s:
            return old
        end = await self._before_clock_step(old)
        if end is None or not now_s < (await self.witness_at(end)).time_s <= lost.time_s:
            return None
        return end

    async def _is_later(self, sequence: int, lost: LogWitness) -> bool:
        found = await self.first_from(sequence)
        return found is None or found.time_s > lost.time_s + TOLERANCE_S

    async def _before_clock_step(self, new: int) -> int | None:
        """Find the last old message, if the server has returned with a clock that is behind."""
        for sequence in range(new - 1, max(0, new - MAX_SCANNED), -1):
            earlier = await self.first_from(sequence)
            later = await self.first_from(sequence + 1)
            if earlier and later and earlier.time_s > later.time_s + CLOCK_TOLERANCE_S:
                return sequence
        return None
