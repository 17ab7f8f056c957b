"""The record of one `@cron` method, and the decision about its next run. Does no I/O."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, fields, replace
from datetime import UTC, datetime

from ...errors import CheckpointInvalid
from .._model import Schedule
from .._schedules import count_occurrences, next_occurrence


def run_id(due_s: float) -> str:
    """Return the id of the turn for a due time."""
    return datetime.fromtimestamp(due_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


@dataclass(frozen=True, slots=True)
class CronRecord:
    """All copies of an agent change this record by compare-and-set. Its times are Unix times on the broker's clock.

    Attributes:
        cron, timezone: The schedule of the copy that has started last, or has claimed the latest run.
        counted_until_s: No later run covers an occurrence up to this time.
        since_s: When that schedule was deployed. Its earlier occurrences were not missed.
        due_s, occurrences: The latest run that was claimed, or 0.
        is_submitted: Whether the request of that run is stored.
        running_s: The due time of the run whose handler has started last, or 0. It may be a retry of an old run.
    """

    cron: str
    timezone: str
    since_s: float
    counted_until_s: float = 0.0
    due_s: float = 0.0
    occurrences: int = 0
    is_submitted: bool = True
    running_s: float = 0.0

    @property
    def schedule(self) -> Schedule:
        return Schedule(cron=self.cron, timezone=self.timezone)

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, value: bytes, key: str) -> CronRecord:
        """Parse the result of `encode`. Raises `CheckpointInvalid`."""
        try:
            stored = json.loads(value)
            return cls(**{each.name: stored[each.name] for each in fields(cls)})
        except ValueError, TypeError, KeyError:
            raise CheckpointInvalid(f"the key {key} holds no schedule. Delete it, or restore a backup.") from None

    def next_due_s(self) -> float:
        """Return the first occurrence that no run covers."""
        return next_occurrence(self.schedule, max(self.counted_until_s, self.since_s))

    def following(self, schedule: Schedule, since_s: float) -> CronRecord:
        """Return the record with another schedule."""
        return replace(self, cron=schedule.cron, timezone=schedule.timezone, since_s=since_s)

    def claimed(self, until_s: float) -> CronRecord:
        """Return the record with a new run, which covers all occurrences from `next_due_s` up to a time."""
        due_s = self.next_due_s()
        occurrences, _ = count_occurrences(self.schedule, due_s, until_s)
        return replace(self, counted_until_s=until_s, due_s=due_s, occurrences=occurrences, is_submitted=False)
