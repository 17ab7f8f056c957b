"""Finds the submitted turns that no consumer reads, because no host of their method has started yet.

Such a request must stay in the log, and an operator must learn of it. Its subject names the agent and the method.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from ..._support._subjects import Subjects
from ...transports._interface import StreamLimits, Transport
from ._durable_streams import log_spec

TURN_TYPE = "agentbus.wire.v1.TurnAsked"


class UnreadRequests(NamedTuple):
    """The submitted requests of one method. `name` is the durable name that the method's hosts would use."""

    name: str
    pattern: str
    waiting: int


def submitted_patterns(filters: Collection[str], subjects: Subjects) -> list[str]:
    """Return those of a consumer's filters that match submitted requests."""
    return [each for each in filters if each.startswith(f"{subjects.durable(TURN_TYPE)}.") and each.endswith(".*")]


async def unread_requests(transport: Transport, realm: str, filters: Collection[str]) -> list[UnreadRequests]:
    """Return the requests that match none of the filters of the log's consumers."""
    root = Subjects(realm).durable(TURN_TYPE)
    subjects = await transport.subjects(log_spec(realm, StreamLimits()).name, f"{root}.*.*.*")
    counts = Counter(subject.removeprefix(f"{root}.").rpartition(".")[0] for subject in subjects)
    return [
        UnreadRequests(f"turns-{method.replace('.', '-')}", f"{root}.{method}.*", count)
        for method, count in sorted(counts.items())
        if f"{root}.{method}.*" not in filters and "*" not in method and ">" not in method
    ]
