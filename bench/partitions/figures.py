"""Measures how long the work pauses during a fault and the recovery after it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import product

from .history import HOSTS, MAJORITY, VICTIM, Episode, History

STORES = ("publish", "write", "input")
"""The calls that are one unconditional write: a durable event, `Bucket.put`, and an input of a sharded job."""


def longest_pause_s(history: History, episode: Episode, kind: str, host: str) -> float:
    """Return the longest time from the start of a call to the next success, or infinity if the calls never recover.

    The time between a success and the next call does not count, because the workload itself waits then.
    """
    longest_s, since_s, recovered = 0.0, None, False
    for call in history.all(kind, host):
        if call.ended_s < episode.began_s:
            continue
        if since_s is None:
            if call.began_s > episode.until_s:
                break
            since_s = max(call.began_s, episode.began_s)
        if not call.error:
            longest_s, since_s = max(longest_s, call.ended_s - since_s), None
            recovered = call.ended_s > episode.healed_s
    return longest_s if recovered else float("inf")


@dataclass(frozen=True, slots=True)
class Figure:
    """The longest pause of some calls on some hosts, in one fault or, if `fault` is empty, in every fault."""

    title: str
    limit_s: float
    kinds: Sequence[str]
    hosts: Sequence[str]
    fault: str = ""

    def applies(self, episode: Episode) -> bool:
        return self.fault in ("", episode.fault)

    def measure(self, history: History, episode: Episode) -> float:
        return max(longest_pause_s(history, episode, *pair) for pair in product(self.kinds, self.hosts))


FIGURES = (
    Figure("the majority stores again", 15, STORES, MAJORITY),
    Figure("a node whose server is cut off stores again", 30, STORES, (VICTIM,), "server-alone"),
    Figure("longest pause of turns in the fault bridge", 45, ("turn",), HOSTS, "bridge"),
)
