"""Record the log's last sequence number in the log's metadata after each restore from a backup.

A stored position can be ahead of the restored log, as in a backup file of version 1. New events then reuse the sequence
numbers up to that position. The marks show an entity where those events start, even if it starts only after further
restores, and even if the clocks of the new servers are behind.

The history stream gets marks too. They show the dashboard where the shutdowns of nodes are missing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

KEY = "agentbus-restores"
MAX_MARKS = 32
TOLERANCE_S = 1e-5


def with_mark(metadata: Mapping[str, str], end: int, backup_s: float) -> dict[str, str]:
    """Add a restore that has left the log at the sequence number `end`. `backup_s` is the time of the backup's end."""
    return {**metadata, KEY: json.dumps([*restore_marks(metadata), (end, backup_s)][-MAX_MARKS:])}


def restore_marks(metadata: Mapping[str, str]) -> list[tuple[int, float]]:
    """Return the log's end and the time of the backup for each restore, oldest first."""
    try:
        return [(int(end), float(time_s)) for end, time_s in json.loads(metadata.get(KEY, "[]"))]
    except TypeError, ValueError:  # Somebody has edited the metadata.
        return []
