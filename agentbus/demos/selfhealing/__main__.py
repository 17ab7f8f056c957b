"""The command line of the self-healing demo, ``python -m agentbus.demos.selfhealing``.

The exit status is 0 if every fault was healed and all scores are correct, 1 if not or if the run failed, 2 for invalid
options or data, 130 after Ctrl-C, and 143 after SIGTERM.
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
from agentbus.demos.shuttle._dataset_loading import BadData, load
from agentbus.demos.shuttle._threshold_calibration import choose_threshold
from agentbus.observability._log_setup import configure

from ._cli_options import parse
from ._html_report import TimelinePlot, page
from ._run_result import HealingResult
from ._run_settings import RUSH, THRESHOLD, HealingPlan
from ._runner import perform
from ._story import Story
from ._terminal_output import HealingLiveView, HealingLog, introduction, show_verdict


def main() -> int:
    """Parse the command line, run the demo, and return the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    configure("error")
    console = open_console(140)
    try:
        telemetry = load(options.data, options.label, options.limit, encoding=options.encoding, decimal=options.decimal)
    except BadData as error:
        print(error, file=sys.stderr)
        return USAGE
    plan = HealingPlan(
        records=telemetry.records,
        source=telemetry.source,
        labels=telemetry.labels,
        threshold=THRESHOLD if options.data is None else choose_threshold(telemetry.records),
        faults=options.fault,
        agents=options.agents,
        shards=options.shards,
        seed=options.seed,
        pace=options.pace,
        rush=max(options.pace, RUSH),
        secure=options.secure,
    )
    if options.short:
        plan = plan.shortened()
    story = Story(console, plan) if plan.short and not options.json else None

    def show_link(link: str) -> None:
        if options.json:
            print(f"Dashboard: {link}", file=sys.stderr)
        else:
            console.print(f"Dashboard: {link}", markup=False, soft_wrap=True)

    async def work(folder: Path) -> HealingResult:
        on_link = show_link if options.dashboard else None
        if story is not None:
            return await perform(plan, folder, story, on_link)
        with open_screen(
            console,
            json=options.json,
            lines=HealingLog(console),
            live=lambda view: HealingLiveView(view, plan),
            auto_refresh=False,
            vertical_overflow="crop",
        ) as screen:
            return await perform(plan, folder, screen, on_link)

    def finish(result: HealingResult) -> bool:
        if options.report is not None:
            options.report.write_text(page(result, plan.brokers), "utf-8")
        if options.picture is not None:
            options.picture.write_text(TimelinePlot(result.timeline, plan.brokers, result.elapsed_s).svg(), "utf-8")
        if options.json:
            print(json_text(result.as_json(), ensure_ascii=True))
        elif story is not None:
            story.conclude(result)
        else:
            show_verdict(console, result)
        return result.ok

    if story is not None:
        story.introduce()
    elif not options.json:
        console.print(introduction(plan))
    return run_demo("selfhealing", work, finish)


if __name__ == "__main__":
    sys.exit(main())
