"""``python -m agentbus.demos.learn``: agents learn to read handwritten digits from one another.

Exit status: 0 when all have learned, and those that left came back; 1 when not, or when the run failed; 2 for wrong
options; 130 after Ctrl-C, 143 after SIGTERM.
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
from agentbus.demos.selfhealing._child_processes import MemberFailed
from agentbus.observability._log_setup import configure
from agentbus.observability._terminal import json_text

from ._html_report import page
from ._options import parse
from ._plan import Plan
from ._run_history import Story
from ._runner import Stalled, perform
from ._screen import Lines, Picture, Silent, show_result

FAILED = 1


async def _shown(plan: Plan, options: Namespace, console: Console, folder: Path) -> Story:
    if options.json:
        return await perform(plan, folder, Silent())
    if not console.is_terminal:
        return await perform(plan, folder, Lines(console))
    with Live(console=console, refresh_per_second=10) as live:
        return await perform(plan, folder, Picture(live))


def main() -> int:
    """Runs the demo as the command line says; returns the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    configure("error")
    console = Console(width=None if sys.stdout.isatty() else 100)
    plan = Plan(
        agents=options.agents, rounds=options.rounds, seed=options.seed, pace=options.pace, secure=options.secure
    )
    folder = Path(tempfile.mkdtemp(prefix="agentbus-learn-")).resolve()
    try:
        story, status = asyncio.run(interruptible(_shown(plan, options, console, folder)))
    except (AgentBusError, MemberFailed, Stalled) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return FAILED
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    if story is None:
        return status
    report: Path = options.report.absolute()
    report.write_text(page(story), "utf-8")
    if options.json:
        print(json_text({**story.as_json(), "report": str(report)}, ensure_ascii=True))
    else:
        show_result(console, story, report)
    return 0 if story.ok else FAILED


if __name__ == "__main__":
    sys.exit(main())
