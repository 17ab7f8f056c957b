"""Options, result tables and exit handling that the swarm examples share."""

from __future__ import annotations

import argparse
import importlib
import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import fmean
from types import ModuleType
from typing import Any

from rich import box
from rich.console import Console
from rich.table import Table

from agentbus import AgentBusError
from agentbus.observability import configure

Figures = dict[str, dict[str, float]]
"""The results of one seed, by method and then by the name of the figure."""


class ExampleError(Exception):
    """The example cannot go on. The message is shown without a traceback."""


def require(module: str, extra: str) -> Any:
    """Import an optional package, or name the extra that installs it."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        remedy = f"Install the extra '{extra}': pip install -e '.[{extra}]'"
        raise ExampleError(f"{module} cannot be imported ({error}). {remedy}") from error


def between(low: float, high: float, kind: Callable[[str], float] = int) -> Callable[[str], float]:
    """Return an argparse type for a number within limits."""

    def number(text: str) -> float:
        if not low <= kind(text) <= high:
            raise argparse.ArgumentTypeError(f"{text} is out of range. Use {low} to {high}.")
        return kind(text)

    return number


def parser(example: ModuleType, *, svg: bool = True) -> argparse.ArgumentParser:
    """Create a parser with the common options. The example's docstring is the help text."""
    command = argparse.ArgumentParser(f"python -m {example.__name__}", description=example.__doc__, allow_abbrev=False)
    command.add_argument("--seed", type=between(0, 10**9), default=1, metavar="N", help="the first seed (default 1)")
    command.add_argument("--runs", type=between(1, 1000), default=1, metavar="N", help="number of seeds (default 1)")
    command.add_argument("--json", type=_output_file, metavar="FILE", help="write the figures as JSON")
    if svg:
        command.add_argument("--svg", type=_output_file, metavar="FILE", help="write a picture of the first seed")
    return command


def run(options: argparse.Namespace, measure: Callable[[int], Figures]) -> int:
    """Call `measure` for each seed, report the figures, and return the exit status."""
    configure("warning")
    seeds = range(options.seed, options.seed + options.runs)
    try:
        runs = [measure(seed) for seed in seeds]
        mean = {row: _mean([each[row] for each in runs]) for row in runs[0]}
        _print(seeds, mean)
        if options.json:
            document = {"mean": mean, "seeds": dict(zip(seeds, runs, strict=True))}
            options.json.write_text(json.dumps(document, indent=1) + "\n", "utf-8")
    except KeyboardInterrupt:
        return 130
    except (ExampleError, AgentBusError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0


def _mean(rows: Sequence[dict[str, float]]) -> dict[str, float]:
    """Return the mean of each figure that every seed has."""
    return {name: fmean(row[name] for row in rows) for name in rows[0] if all(name in row for row in rows)}


def _print(seeds: Sequence[int], mean: Figures) -> None:
    columns = list(dict.fromkeys(name for figures in mean.values() for name in figures))
    title = f"seed {seeds[0]}" if len(seeds) == 1 else f"mean of seeds {seeds[0]} to {seeds[-1]}"
    table = Table(title, *columns, box=box.SIMPLE_HEAD)
    for row, figures in mean.items():
        table.add_row(row, *(f"{round(figures[name], 3):g}" if name in figures else "" for name in columns))
    Console(width=None if sys.stdout.isatty() else 140).print(table)


def _output_file(text: str) -> Path:
    path = Path(text)
    if path.is_dir() or not path.absolute().parent.is_dir():
        raise argparse.ArgumentTypeError(f"{path} cannot be written. Name a file in an existing folder.")
    return path
