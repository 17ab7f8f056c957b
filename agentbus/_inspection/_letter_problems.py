"""Reports dead letters as problems, with one problem for each behavior."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import NamedTuple

from .._support._subjects import Subjects
from ..entities._follower import PacedFollower
from ..messaging._durable._burial import REST
from ..messaging._durable._durable_streams import DEAD_BEHAVIOR, DEAD_REASON, dead_spec
from ..transports._current_reads import read_current
from ..transports._interface import StreamLimits, Transport
from ._problem_tracking import Problem

COUNTED_LETTERS = 10_000
"""The most letters that `read_failures` reads, because each letter contains its event."""
PAGE = 256
MAX_CAUSES = 5
"""The number of exception types that a problem lists."""


class LetterFailure(NamedTuple):
    """When and why a behavior has given up on an event."""

    behavior: str
    at_s: float
    reason: str


def letter_problems(failures: Iterable[LetterFailure], realm: str = "") -> Iterator[Problem]:
    """`failures` start with the oldest. With `realm`, the remedy is a command."""
    groups: dict[str, list[LetterFailure]] = {}
    for each in failures:
        groups.setdefault(each.behavior, []).append(each)
    command = realm and Subjects(realm).command("dead ls")
    for behavior, group in groups.items():
        yield Problem(
            key=f"dead/{behavior}",
            title=f"{behavior} has dead letters",
            since_s=group[0].at_s,
            count=len(group),
            error=_causes(group),
            view=("dead-letters", {}),
            own_remedy=command and f"List the letters with {command}. Fix the cause, and then retry or drop them.",
            causes=(f"failure/{behavior.replace('.', '/')}",),
        )


def _causes(group: list[LetterFailure]) -> str:
    """Return the latest reason of each exception type, with the most frequent type first."""
    by_type: dict[str, list[str]] = {}
    for each in group:
        by_type.setdefault(each.reason.partition(":")[0], []).append(each.reason)
    if len(by_type) == 1:
        return group[-1].reason
    frequent = sorted(by_type.values(), key=len, reverse=True)[:MAX_CAUSES]
    return "\n".join(f"{len(reasons):,} with {' '.join(reasons[-1].split())}" for reasons in frequent)


async def read_failures(transport: Transport, realm: str) -> list[LetterFailure]:
    """Read the oldest `COUNTED_LETTERS` letters of an existing stream. Raises the errors of the storage."""
    stream, prefix = dead_spec(realm, StreamLimits()).name, f"{realm}.dead."

    async def last_sequence() -> int:
        _, (newest,) = await read_current(transport, stream, [f"{prefix}>"])
        return newest.sequence if newest else 0

    found: list[LetterFailure] = []
    position = 0
    end = await last_sequence()
    with closing(PacedFollower(transport, stream, [f"{prefix}>"])) as follower:
        while position < end and len(found) < COUNTED_LETTERS:
            if not (messages := await follower.read(position, PAGE)):
                end = min(end, await last_sequence())  # An operator may have dropped letters.
                follower.expected = end
            for message in messages:
                position = message.sequence
                if message.subject != prefix + REST:
                    headers = message.headers or {}
                    behavior, reason = headers.get(DEAD_BEHAVIOR, "")[:200], headers.get(DEAD_REASON, "")[:400]
                    found.append(LetterFailure(behavior, message.time_s, reason))
    return found[:COUNTED_LETTERS]
