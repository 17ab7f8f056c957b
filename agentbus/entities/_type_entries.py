"""The syntax of the entries in `EntityTypes.types`.

A copy holds partitions only if it handles all entries. A change that the application's earlier releases must not work
with therefore adds a *fence*, an entry that only the new release claims to handle.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from .._support._subjects import ALL, Subjects, matches

STATE = "state:"
KEYS = "keys:"
KEPT = "kept:"
"""Marks a removed type whose events become dead letters. Every copy can handle such an entry."""
REMINDER = "reminder:"
_OBSOLETE = ("kept", "reminder:repeating-series")
"""These entries mean nothing, but the records that agentbus 0.4.0 and 0.5.0 have stored may list them."""


def is_fence(entry: str) -> bool:
    return entry.startswith((STATE, KEYS)) or needs_no_method(entry)


def needs_no_method(entry: str) -> bool:
    """Return whether every copy handles an entry, whatever its class declares."""
    return entry in _OBSOLETE or entry.startswith(KEPT)


def missing_types(recorded: Iterable[str], handled: Collection[str]) -> tuple[str, ...]:
    """Return the recorded types that are not handled. A type without a topic covers all its topics."""
    unhandled = (each for each in recorded if each not in handled and each.partition(":")[0] not in handled)
    return tuple(each for each in unhandled if not needs_no_method(each))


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
