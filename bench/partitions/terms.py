"""Measures the terms of the singleton. A term is the time in which one holder works under one fencing token."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations, pairwise

from .history import Episode, History, Record


def work_of(history: History) -> list[Record]:
    """Return a record for each handler and each tick that the singleton has run, in the order of their times."""
    return sorted([*history.all("booked"), *history.all("tick")], key=lambda record: record.ended_s)


def longest_overlap_s(history: History, episode: Episode) -> float:
    """Return the longest time for which a holder went on working after a holder with a newer token had started."""
    times: dict[int, list[float]] = {}
    for record in work_of(history):
        if episode.contains(record.ended_s):
            times.setdefault(record["token"], []).append(record.ended_s)
    return max([0.0, *(times[older][-1] - times[newer][0] for older, newer in combinations(sorted(times), 2))])


def longest_gap_s(records: Iterable[Record], episode: Episode) -> float:
    """Return the longest part of an episode in which none of these ordered records ends."""
    times = [record.ended_s for record in records if episode.contains(record.ended_s)]
    return max(later - earlier for earlier, later in pairwise([episode.began_s, *times, episode.until_s]))
