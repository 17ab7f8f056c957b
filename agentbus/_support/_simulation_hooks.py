"""Connects the rule for repeated work to a running `Simulation`, which the core must not import."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import NamedTuple


class _SimulatedRun(NamedTuple):
    started_s: float
    on_stop: Callable[[Exception], object]


_runs: list[_SimulatedRun] = []


@contextmanager
def simulating(on_stop: Callable[[Exception], object]) -> Generator[None]:
    """Mark the time for which a simulation runs. `on_stop` receives each error with which agentbus stops work."""
    run = _SimulatedRun(time.time(), on_stop)
    _runs.append(run)
    try:
        yield
    finally:
        _runs.remove(run)


def report_stop(error: Exception) -> None:
    """Pass the error of stopped work to the running simulation, if there is one."""
    for run in _runs:
        run.on_stop(error)


def system_time_spans() -> list[tuple[float, float]]:
    """Return the Unix times that `time.time` has covered in a running simulation, whose nodes have another clock."""
    return [(run.started_s, time.time()) for run in _runs]
