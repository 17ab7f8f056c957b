"""Explores a faulty application and its corrected version, and replays the failure in another process."""

from __future__ import annotations

import ast
import multiprocessing
import re
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any

from agentbus.testing import Simulation, explore

from .interruptions import Scenario


def failure_of(run: Callable[[Scenario], object], scenario: Scenario) -> Exception | None:
    try:
        run(scenario)
    except Exception as error:
        return error
    return None


def story_of(failure: Exception) -> str:
    return "\n".join([repr(failure), *getattr(failure, "__notes__", ())])


def replay_arguments(failure: Exception) -> tuple[int, list[Any]]:
    """Return the seed and the faults from the replay line, as a user would copy them."""
    line = re.search(r"Simulation\(seed=(\d+), faults=(\[.*\])\)\.run", story_of(failure), re.DOTALL)
    if line is None:
        raise failure
    return int(line[1]), ast.literal_eval(line[2])


def replay(scenario: Scenario, seed: int, faults: list[Any]) -> str:
    return repr(failure_of(Simulation(seed=seed, faults=faults).run, scenario))


def measure(scenario: Scenario, *, stories: bool) -> None:
    """Print one row of the table."""
    Simulation(faults=[]).run(scenario)  # The mistake must not show without faults.
    started_s = time.process_time()
    failure = failure_of(explore, scenario)
    cpu_s = time.process_time() - started_s
    found, left, replays = "no", "-", "-"
    if failure is not None:
        seed, faults = replay_arguments(failure)
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            replayed = process.submit(replay, scenario, seed, faults).result()
        found, left, replays = "yes", str(len(faults)), "yes" if replayed == repr(failure) else "no"
    false_alarm = failure_of(explore, partial(scenario, corrected=True))
    print_row(scenario.__name__, found, f"{cpu_s:.1f}", left, replays, "fails" if false_alarm else "passes")
    for error in (failure, false_alarm):
        if stories and error is not None:
            print(story_of(error), end="\n\n")


def print_row(name: str, *cells: str) -> None:
    print(f"{name:<22}", *(f"{cell:>9}" for cell in cells), flush=True)
