"""Compares a singleton in this checkout with the same program in an earlier version.

Each version has three servers that sync every write, a process that runs the `workloads`, and processes that host the
`accounts`. The versions take turns. A rate includes the wait for the last commit, and its first round is not counted.
"""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from .._harness.processes import ROOT, Child, child
from . import workloads
from .accounts import LIFETIME_S, MEDIUM, SMALL
from .figure import Figure, alternating, compared
from .fleet import PATIENCE_S, source_of

REFERENCE = "0.5.0"
LARGE_BYTES = 30 << 20
_CURRENT = "this checkout"
_RATES: tuple[tuple[str, str, dict[str, int | str], float | None], ...] = (
    ("durable events, stored and handled", "durable_events", {"count": 3000}, 0.7),
    ("one request at a time", "requests", {"count": 100, "at_once": 1}, None),
    ("64 requests at once", "requests", {"count": 2000, "at_once": 64}, None),
    ("one read-only request at a time", "reads", {"count": 200, "at_once": 1}, None),
    ("64 read-only requests at once", "reads", {"count": 2000, "at_once": 64}, None),
    ("live events", "live_events", {"count": 5000}, None),
    ("a backlog of durable events", "backlog", {"count": 3000, "agent": SMALL}, None),
)
"""The title, the method of `Workloads` with its arguments, and the lowest acceptable ratio."""

Versions = Mapping[str, Child]


@asynccontextmanager
async def _versions(folder: Path, commit: str, *, identities: bool) -> AsyncGenerator[Versions]:
    versions: dict[str, Child] = {}
    options = {"folder": str(folder), "identities": identities}
    async with AsyncExitStack() as stack:
        for name, source in ((_CURRENT, ROOT), (commit, source_of(commit, folder))):
            process = child(f"{workloads.__name__}:serve", options, deadline_s=LIFETIME_S, packages=source)
            versions[name] = await stack.enter_async_context(process)
            await versions[name].expect("ready")
        yield versions
        for version in versions.values():
            version.tell()
            await version.ended(timeout_s=PATIENCE_S)


async def _rounds(
    versions: Versions, workload: str, rounds: Sequence[Mapping[str, object]]
) -> dict[str, list[workloads.Measures]]:
    """Run a workload with the arguments of each round."""
    measured = {name: list[workloads.Measures]() for name in versions}
    for number, name in alternating([*versions], len(rounds)):
        versions[name].tell(workload=workload, arguments=rounds[number])
        measured[name].append(await versions[name].expect("measured"))
    return measured


def _series(measured: Mapping[str, list[workloads.Measures]], field: str, skip: int = 0) -> dict[str, list[float]]:
    return {name: [round(each[field], 1) for each in rounds[skip:]] for name, rounds in measured.items()}


def _damaged(title: str, measured: Mapping[str, list[workloads.Measures]]) -> Figure:
    return Figure(f"{title}, damaged states", sum(each["damaged"] for each in measured[_CURRENT]), at_most=0)


async def rates(folder: Path, *, identities: bool, rounds: int, commit: str) -> list[Figure]:
    figures: list[Figure] = []
    async with _versions(folder, commit, identities=identities) as versions:
        for title, workload, arguments, limit in _RATES:
            measured = await _rounds(versions, workload, [arguments] * (1 + rounds))
            figures += compared(title, "a second", _series(measured, "rate", skip=1), at_least=limit)
        measured = await _rounds(versions, "backlog", [{"count": 3000, "agent": MEDIUM}] * (1 + rounds))
    title = "CPU time for an event of a backlog, with a state of 338 kB"
    return [*figures, *compared(title, "µs", _series(measured, "cpu_us", skip=1), at_most=10)]


async def handover(folder: Path, *, identities: bool, rounds: int, commit: str) -> list[Figure]:
    """Both versions get the same pauses, which keep the faults out of step with the standby's checks."""
    figures: list[Figure] = []
    async with _versions(folder, commit, identities=identities) as versions:
        for title, kill in (("takeover after a graceful stop", False), ("takeover after a kill", True)):
            pauses = [{"kill": kill, "pause_s": random.uniform(0.5, 1.5)} for _ in range(rounds)]
            measured = await _rounds(versions, "takeover", pauses)
            figures += [*compared(title, "ms", _series(measured, "ms"), at_most=1.2), _damaged(title, measured)]
        measured = await _rounds(versions, "large_takeover", [{"size": LARGE_BYTES}])
    title = "takeover after a kill, with a state of 30 MiB"
    return [*figures, *compared(title, "ms", _series(measured, "ms")), _damaged(title, measured)]
