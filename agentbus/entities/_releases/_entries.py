"""The syntax of the entries in `EntityTypes.types`.

A copy holds partitions only if it handles all entries. Every version of agentbus follows that rule, so a change that
older copies must not work with adds a *fence*, an entry that only newer copies claim to handle.
"""

from __future__ import annotations

from ..._support._subjects import ALL, Subjects, matches

STATE = "state:"
KEYS = "keys:"
KEPT = "kept:"
REMINDER = "reminder:"
ALL_KEPT = "kept"
"""A copy that can make dead letters of removed types lists this entry, which covers every `KEPT` fence."""
SERIES = "reminder:repeating-series"
"""Excludes the copies that would drop a reminder's schedule. It is recorded when the first series is set.

Those copies claim every fence with one of the other prefixes, and take this one for a reminder that they lack."""


def is_fence(entry: str) -> bool:
    return entry in (ALL_KEPT, SERIES) or entry.startswith((STATE, KEYS, KEPT))


def is_event(entry: str) -> bool:
    return not is_fence(entry) and not entry.startswith(REMINDER)


def type_of(entry: str) -> str:
    """Return the full name of an entry's message type."""
    return entry.removeprefix(KEPT).removeprefix(REMINDER).partition(":")[0].partition("#")[0]


def patterns_of(entry: str, subjects: Subjects) -> tuple[str, ...]:
    """Return the subjects of an entry's events."""
    _, has_topic, topic = entry.partition(":")
    return subjects.durables(type_of(entry), topic if has_topic else ALL)


def receives(entry: str, subject: str, subjects: Subjects) -> bool:
    return any(matches(pattern, subject) for pattern in patterns_of(entry, subjects))
