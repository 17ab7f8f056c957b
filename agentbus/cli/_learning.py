"""The subcommands of ``agentbus learning``."""

from __future__ import annotations

import json
from argparse import Namespace
from typing import Any

from agentbus.errors import ConfigurationError
from agentbus.learning import SavedRun, drop_run, list_runs

from . import _output as output
from ._temporary_node import a_node

SETTINGS = ("rule", "server", "sample", "privacy")
COLUMNS = ("NAME", "STATE", "ROUND", "EPSILON", *(name.upper() for name in SETTINGS), "PLAN")


async def ls(arguments: Namespace) -> None:
    """Print one line for each saved run."""
    async with a_node(arguments) as node:
        runs = await list_runs(node)
    records = [_record(run, arguments.delta) for run in runs]
    if arguments.json:
        for record in records:
            output.record(record)
    else:
        output.table(COLUMNS, [_row(record) for record in records], ("ROUND", "EPSILON"))


async def drop(arguments: Namespace) -> None:
    """Give up a run, and print the epsilon that it has spent."""
    async with a_node(arguments) as node:
        run = await drop_run(node, arguments.name)
    record = _record(run, arguments.delta)
    if arguments.json:
        output.record(record)
    else:
        spent = f"Its epsilon is {_shown(record['epsilon'])} at delta {arguments.delta:g}."
        output.line(f"Dropped the run of {run.name!r} after round {run.round}. {spent}")


def _record(run: SavedRun, delta: float) -> dict[str, Any]:
    try:
        epsilon = run.epsilon(delta)
    except ConfigurationError as error:  # the extra `privacy` is missing
        output.note(f"The epsilon of {run.name!r} is unknown: {error}")
        epsilon = None
    return {
        "name": run.name,
        "state": run.state,
        "round": run.round,
        "epsilon": epsilon,
        "delta": delta,
        "settings": dict(run.settings),
        "plan": json.loads(run.plan) if run.plan else None,
    }


def _row(record: dict[str, Any]) -> list[str]:
    settings = [str(record["settings"].get(name) or "") for name in SETTINGS]
    plan = output.compact(record["plan"]) if record["plan"] else ""
    return [record["name"], record["state"], str(record["round"]), _shown(record["epsilon"]), *settings, plan]


def _shown(epsilon: float | None) -> str:
    return "unknown" if epsilon is None else f"{epsilon:.4g}"
