"""Parse the decisions about jobs that nodes send to ``agentbus why`` and to the dashboard."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, cast


def read_decisions(bodies: Iterable[bytes]) -> list[dict[str, Any]]:
    """Parse decisions and sort them by time. Skip anything else, because other programs may use the subject."""
    found: list[dict[str, Any]] = []
    for body in bodies:
        try:
            value: object = json.loads(body)
        except ValueError, RecursionError:
            continue
        if isinstance(value, dict) and _is_decision(entry := cast("dict[str, Any]", value)):
            found.append(entry)
    return sorted(found, key=lambda entry: entry["at_us"])


def _is_decision(entry: Mapping[str, Any]) -> bool:
    words = all(isinstance(entry.get(name), str) for name in ("job", "node", "agent", "what"))
    at_us = entry.get("at_us")
    in_time = isinstance(at_us, int) and not isinstance(at_us, bool) and 0 <= at_us < 1 << 57
    return words and in_time and isinstance(entry.get("facts"), dict)
