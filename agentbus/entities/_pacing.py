"""Keeps slow reminders from starving its key. Does no I/O.

A reminder counts its delay from the key's time. If its handler takes longer than that delay, the key's time falls
further behind with each run, and never reaches the next event or request.
"""

from __future__ import annotations

from ._model import KeyEntry

MAX_OVERRUNS = 8
RUN_OVERHEAD_S = 0.005


class ReminderPace:
    """How far, and in how many runs, the reminders of one lane have fallen behind."""

    def __init__(self) -> None:
        self._lag_s = 0.0
        self._overruns = 0

    def adjust(self, before: KeyEntry, entry: KeyEntry, time_s: float, took_s: float, present_s: float) -> KeyEntry:
        """Move a chain of reminders to the present if its handlers keep taking longer than its delays.

        A reminder that was due at `time_s` has changed `before` into `entry`. A series is never moved, because it
        merges the occurrences that it has missed.
        """
        added = next((each for each in entry.reminders if each.series is None and each not in before.reminders), None)
        if added is None:
            return entry
        lost_s = took_s + RUN_OVERHEAD_S - (entry.due_s - time_s)  # A key may have several chains.
        self._lag_s = max(0.0, self._lag_s + lost_s)
        self._overruns = self._overruns + (lost_s > 0) if self._lag_s else 0
        if self._overruns < MAX_OVERRUNS or self._lag_s + took_s < added.due_s - time_s:
            return entry
        moved = added._replace(due_s=max(added.due_s, present_s))
        reminders = (moved if each is added else each for each in entry.reminders)
        return entry.with_reminders(sorted(reminders, key=lambda each: each.due_s))
