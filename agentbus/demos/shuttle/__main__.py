"""``python -m agentbus.demos.shuttle``: see `agentbus.demos.shuttle`.

Exit status: 0 when every record was scored exactly once; 1 when not, or when the run failed; 2 for wrong options or
data; 130 after Ctrl-C, 143 after SIGTERM.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import time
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
from agentbus.observability._log_setup import configure
from agentbus.observability._terminal import json_text

from ._child_processes import MemberFailed
from ._options import parse
from ._runner import Plan, Stalled
from ._runner import run as watch
from ._screen import Lines, Picture, Silent, show_verdict
from ._summary import Verdict
from ._telemetry import BadData, load

FAILED, USAGE = 1, 2
GONE_S = 30.0
"""Seconds that the run's nats-server may take to end after its last user."""


async def _shown(plan: Plan, options: Namespace, console: Console, folder: Path) -> Verdict:
    if options.json:
        return await watch(plan, options.url, folder, Silent())
    if not console.is_terminal:
        return await watch(plan, options.url, folder, Lines(console, len(plan.telemetry.records)))
    with Live(console=console, refresh_per_second=10) as live:
        return await watch(plan, options.url, folder, Picture(live, len(plan.telemetry.records)))


def remove(folder: Path) -> None:
    """Removes the run's folder, once its nats-server writes there no more."""
    deadline = time.monotonic() + GONE_S
    while (folder / "server" / "address.json").exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    while folder.exists() and time.monotonic() < deadline:
        shutil.rmtree(folder, ignore_errors=True)


def main() -> int:
    """Runs the demo as the command line says; returns the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    configure("warning")
    console = Console(width=None if sys.stdout.isatty() else 100)
    try:
        telemetry = load(options.data, options.label, options.limit)
    except BadData as error:
        print(error, file=sys.stderr)
        return USAGE
    plan = Plan(
        telemetry=telemetry,
        data=options.data,
        label=options.label,
        limit=options.limit,
        detectors=options.detectors,
        threshold=options.threshold,
        kill=options.kill,
        secure=options.secure,
    )
    folder = Path(tempfile.mkdtemp(prefix="agentbus-shuttle-")).resolve()
    try:
        verdict, status = asyncio.run(interruptible(_shown(plan, options, console, folder)))
    except (AgentBusError, MemberFailed, Stalled) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return FAILED
    finally:
        remove(folder)
    if verdict is None:
        return status
    if options.json:
        print(json_text(verdict.as_json(), ensure_ascii=True))
    else:
        show_verdict(console, verdict)
    return 0 if verdict.ok else FAILED


if __name__ == "__main__":
    sys.exit(main())
