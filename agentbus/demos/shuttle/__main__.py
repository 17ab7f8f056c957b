"""The command line of the default demo, ``python -m agentbus.demos.shuttle``.

The exit status is 0 if every record was scored exactly once, 1 if not or if the run failed, 2 for invalid options or
data, 130 after Ctrl-C, and 143 after SIGTERM.
"""

from __future__ import annotations

import sys
from argparse import Namespace
from pathlib import Path

from agentbus.demos import NUMPY

try:
    import numpy  # noqa: F401  # pyright: ignore[reportUnusedImport]
except ImportError:
    print(NUMPY, file=sys.stderr)
    sys.exit(2)

from agentbus._text._terminal_escaping import json_text
from agentbus.demos._runner import USAGE, open_console, open_screen, run_demo
from agentbus.observability._log_setup import configure

from ._cli_options import THRESHOLD, parse
from ._dataset_loading import BadData, load
from ._run_result import ShuttleResult
from ._runner import ShuttlePlan
from ._runner import run as watch
from ._terminal_output import ShuttleLiveView, ShuttleLog, introduction, show_verdict
from ._threshold_calibration import choose_threshold


def main() -> int:
    """Parse the command line, run the demo, and return the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    configure("warning")
    console = open_console()
    columns = [name.strip() for name in options.columns.split(",")] if options.columns else []
    try:
        telemetry = load(
            options.data, options.label, options.limit, columns, encoding=options.encoding, decimal=options.decimal
        )
    except BadData as error:
        print(error, file=sys.stderr)
        return USAGE
    threshold = options.threshold
    if threshold is None:
        threshold = THRESHOLD if options.data is None else choose_threshold(telemetry.records)
    plan = ShuttlePlan(
        telemetry=telemetry,
        data=options.data,
        limit=options.limit,
        detectors=options.detectors,
        threshold=threshold,
        kill=options.kill,
        secure=options.secure,
    )
    total = len(telemetry.records)

    async def work(folder: Path) -> ShuttleResult:
        lines = ShuttleLog(console, total)
        with open_screen(
            console, json=options.json, lines=lines, live=lambda view: ShuttleLiveView(view, total)
        ) as screen:
            return await watch(plan, options.url, folder, screen)

    def finish(result: ShuttleResult) -> bool:
        if options.json:
            print(json_text(result.as_json(), ensure_ascii=True))
        else:
            show_verdict(console, result)
        return result.ok

    if not options.json:
        console.print(introduction(plan), markup=False)
    return run_demo("shuttle", work, finish)


if __name__ == "__main__":
    sys.exit(main())
