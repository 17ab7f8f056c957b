"""``python -m agentbus.demos.selfhealing``: see `agentbus.demos.selfhealing`.

Exit status: 0 when every fault was healed and the answer is the plain loop's; 1 when not, or when the run failed; 2 for
wrong options or data; 130 after Ctrl-C, 143 after SIGTERM.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from argparse import Namespace
from pathlib import Path

from rich.console import Console
from rich.live import Live

from agentbus.demos import NUMPY

try:
    import numpy  # noqa: F401  # pyright: ignore[reportUnusedImport]
except ImportError:
    print(NUMPY, file=sys.stderr)
    sys.exit(2)

from agentbus import AgentBusError
from agentbus.demos._signals import interruptible
from agentbus.demos.shuttle._telemetry import BadData, load
from agentbus.observability._log_setup import configure
from agentbus.observability._terminal import json_text

from ._child_processes import MemberFailed
from ._html_report import page
from ._options import parse
from ._plan import RUSH, Plan
from ._plot import Drawing
from ._runner import Stalled, perform
from ._screen import Lines, Picture, Silent, show_verdict
from ._summary import Verdict

FAILED, USAGE = 1, 2


async def _shown(plan: Plan, options: Namespace, console: Console, folder: Path) -> Verdict:
    if options.json:
        return await perform(plan, folder, Silent())
    if not console.is_terminal:
        return await perform(plan, folder, Lines(console))
    with Live(console=console, auto_refresh=False, vertical_overflow="crop") as live:
        return await perform(plan, folder, Picture(live, plan))


def main() -> int:
    """Runs the demo as the command line says; returns the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    configure("error")
    console = Console(width=None if sys.stdout.isatty() else 140)
    try:
        telemetry = load(options.data, options.label, options.limit)
    except BadData as error:
        print(error, file=sys.stderr)
        return USAGE
    plan = Plan(
        records=telemetry.records,
        source=telemetry.source,
        faults=options.fault,
        agents=options.agents,
        shards=options.shards,
        seed=options.seed,
        pace=options.pace,
        rush=max(options.pace, RUSH),
        secure=options.secure,
    )
    folder = Path(tempfile.mkdtemp(prefix="agentbus-selfhealing-")).resolve()
    try:
        verdict, status = asyncio.run(interruptible(_shown(plan, options, console, folder)))
    except (AgentBusError, MemberFailed, Stalled) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return FAILED
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    if verdict is None:
        return status
    if options.report is not None:
        options.report.write_text(page(verdict, plan.brokers), "utf-8")
    if options.picture is not None:
        options.picture.write_text(Drawing(verdict.timeline, plan.brokers, verdict.elapsed_s).svg() + "\n", "utf-8")
    if options.json:
        print(json_text(verdict.as_json(), ensure_ascii=True))
    else:
        show_verdict(console, verdict)
    return 0 if verdict.ok else FAILED


if __name__ == "__main__":
    sys.exit(main())
