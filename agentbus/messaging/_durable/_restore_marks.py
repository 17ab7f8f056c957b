"""Record the log's last sequence number in the log's metadata after each restore from a backup.

A stored position can be ahead of the restored log, as in a backup file of version 1. New events then reuse the sequence
numbers up to that position. The marks show an entity where those events start, even if it starts only after further
restores, and even if the clocks of the new servers are behind.

The history stream gets marks too. They show the dashboard where the shutdowns of nodes are missing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

KEY = "agentbus-restores"
MAX_MARKS = 32
TOLERANCE_S = 1e-5


class RestoreMark(NamedTuple):
    """A restore that left the log at the sequence number `end`.

    Attributes:
        backup_s: The time of the backup's end.
        states_s: The time at which the backup saved the states of the agents and the journals of their turns.
    """

    end: int
    backup_s: float
    states_s: float


def with_mark(metadata: Mapping[str, str], end: int, backup_s: float, states_s: float | None = None) -> dict[str, str]:
    """Add a `RestoreMark`. An old backup file has no `states_s`."""
    mark = RestoreMark(end, backup_s, states_s or backup_s)
    return {**metadata, KEY: json.dumps([*whole_marks(metadata), mark][-MAX_MARKS:])}


def restore_marks(metadata: Mapping[str, str]) -> list[tuple[int, float]]:
    """Return the log's end and the time of the backup for each restore, oldest first."""
    return [(mark.end, mark.backup_s) for mark in whole_marks(metadata)]


def whole_marks(metadata: Mapping[str, str]) -> list[RestoreMark]:
    """Return the marks, oldest first. The marks of agentbus 0.5.0 have only one time."""
    try:
        marks = json.loads(metadata.get(KEY, "[]"))
        return [RestoreMark(int(end), float(time_s), float(min([time_s, *rest]))) for end, time_s, *rest in marks]
    except TypeError, ValueError:  # Somebody has edited the metadata.
        return []
