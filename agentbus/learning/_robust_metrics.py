"""Combine the learners' metrics so that a minority cannot choose the result. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from math import isnan, nan
from statistics import median


def by_identity(names: Iterable[str], keys: Mapping[str, bytes]) -> list[list[str]]:
    """Group the learners by identity. Without identities, each learner is a group of its own."""
    groups: dict[bytes | str, list[str]] = {}
    for name in names:
        groups.setdefault(keys.get(name) or name, []).append(name)
    return list(groups.values())


def medians(reports: Mapping[str, Mapping[str, float]], keys: Mapping[str, bytes]) -> dict[str, float]:
    """Return the median of each metric in the learners' reports, with one vote for each identity."""
    found: dict[str, float] = {}
    for metric in sorted({metric for report in reports.values() for metric in report}):
        groups = by_identity((name for name, report in reports.items() if metric in report), keys)
        found[metric] = _median([_median([reports[name][metric] for name in group]) for group in groups])
    return found


def _median(values: Sequence[float]) -> float:
    """Omit NaN, unless only a minority would remain. If a model diverges, only a liar still reports a number."""
    numbers = [value for value in values if not isnan(value)]
    return median(numbers) if 2 * len(numbers) >= len(values) else nan
