"""``python -m bench.growth``: how the cost of a piece of work grows with the fleet, compared with a release.

Each feature has a module that describes its method. Most results are counts, which hardly depend on the machine.
``--no-release --plot docs/images/growth.svg`` updates the plot in the manual.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from ..__main__ import BAD, UNSEEN_WIDTH, run
from .._harness import machine, table
from .._harness.checkout import extract
from .._harness.frame import Figure, Outcome, judge
from .._harness.processes import ROOT
from . import idle_entities, jobs, past_nodes, plot, signed_events
from .sweep import CURRENT, Sweep

SWEEPS: tuple[Sweep, ...] = (*signed_events.SWEEPS, *jobs.SWEEPS, *idle_entities.SWEEPS, *past_nodes.SWEEPS)


def arguments(argv: Sequence[str] | None = None) -> argparse.Namespace:
    names = [sweep.name for sweep in SWEEPS]
    parser = argparse.ArgumentParser(prog="python -m bench.growth", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, metavar="NAME", help=f"run only: {', '.join(names)}")
    parser.add_argument("--release", default="0.5.0", metavar="VERSION", help="the reference (default: %(default)s)")
    parser.add_argument("--no-release", action="store_true", help="measure only this checkout")
    parser.add_argument("--rounds", type=int, help="number of rounds (default: one for counts, more for times)")
    parser.add_argument("--quick", action="store_true", help="smoke test with the smallest size and few messages")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results as JSON")
    parser.add_argument(
        "--reuse", type=Path, nargs="+", default=(), metavar="FILE", help="do not repeat the sweeps in these JSON files"
    )
    parser.add_argument("--plot", type=Path, metavar="FILE", help="write the plot as SVG")
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a bar is missed")
    return parser.parse_args(argv)


def reused(figures: Sequence[Figure], files: Sequence[Path]) -> dict[str, Outcome]:
    """Return the outcome of each figure for which a file has all sides. A later file takes precedence."""
    stored = {each["name"]: each["runs"] for file in files for each in json.loads(file.read_text())["figures"]}
    outcomes: dict[str, Outcome] = {}
    for figure in figures:
        runs = stored.get(figure.name, {})
        if all(runs.get(side.name) for side in figure.sides):
            outcome = Outcome(figure, runs=runs)
            outcome.rows = [judge(comparison, outcome) for comparison in figure.comparisons]
            outcomes[figure.name] = outcome
    return outcomes


def main(argv: Sequence[str] | None = None) -> int:
    """Run the sweeps, and report the results. Returns 1 if a run failed, or if ``--check`` finds a missed bar."""
    asked = arguments(argv)
    console = Console(width=None if sys.stdout.isatty() else UNSEEN_WIDTH)
    sweeps = [sweep for sweep in SWEEPS if not asked.only or sweep.name in asked.only]
    if asked.quick:
        sweeps = [replace(sweep, sizes=sweep.sizes[:1]) for sweep in sweeps]
    about = machine.description()
    preliminary = machine.busy(about) or asked.quick
    with tempfile.TemporaryDirectory() as folder:
        versions = {CURRENT: ROOT}
        if not asked.no_release:
            extract(asked.release, Path(folder))
            versions[asked.release] = Path(folder)
        figures = [sweep.figure(versions) for sweep in sweeps]
        by_name = reused(figures, asked.reuse)
        missing = [figure for figure in figures if figure.name not in by_name]
        for outcome in asyncio.run(run(missing, asked.rounds, asked.quick, console)):
            by_name[outcome.figure.name] = outcome
    outcomes = [by_name[figure.name] for figure in figures]
    table.show(console, outcomes, about, preliminary)
    if asked.json:
        asked.json.write_text(json.dumps(table.document(outcomes, about, preliminary), indent=1) + "\n")
    if asked.plot:
        asked.plot.write_text(plot.picture(list(zip(sweeps, outcomes, strict=True)), list(versions)))
    bad = BAD | {"missed"} if asked.check else BAD
    return int(any(row.verdict in bad for outcome in outcomes for row in outcome.rows))


if __name__ == "__main__":
    sys.exit(main())
