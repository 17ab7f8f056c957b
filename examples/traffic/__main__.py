"""The command ``python -m examples.traffic``."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import examples.traffic
from examples.experiments import ExampleError, Figures, between, parser, run

from .control import control
from .picture import draw
from .programs import read_programs
from .town import CROSSINGS, Gridlock, Outcome, Scenario, simulate


def parse(arguments: Sequence[str] | None) -> Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    command = parser(examples.traffic)
    command.add_argument("--minutes", type=between(1, 1440), default=15, metavar="N", help="duration (default 15)")
    command.add_argument("--net", type=Path, metavar="FILE", help="your own SUMO network")
    command.add_argument("--routes", type=Path, action="extend", nargs="+", metavar="FILE", help="its route files")
    for flag, part in (("--fail", "agents"), ("--fail-sensors", "sensors")):
        about = f"crossings whose {part} fail after a third of the time"
        command.add_argument(flag, action="extend", nargs="+", default=[], metavar="CROSSING", help=about)
    options = command.parse_args(arguments)
    if bool(options.net) != bool(options.routes):
        command.error("--net and --routes belong together. Give both.")
    try:
        crossings = list(read_programs(options.net)) if options.net else CROSSINGS
    except ExampleError as error:
        command.error(str(error))
    for name in (*options.fail, *options.fail_sensors):
        if name not in crossings:
            command.error(f"There is no crossing {name!r}. Choose from {', '.join(crossings)}.")
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    options = parse(arguments)
    scenario = Scenario(options.net, options.routes) if options.net else None

    def measure(seed: int) -> Figures:
        seconds = 60 * options.minutes
        agents = partial(control, failed_agents=options.fail, failed_sensors=options.fail_sensors)
        runs = {"max-pressure": ("static", agents), "fixed plan": ("static", None), "actuated": ("actuated", None)}
        outcomes: dict[str, Outcome] = {}
        reports: list[str] = []
        for title, (kind, controller) in runs.items():
            try:
                outcomes[title] = simulate(kind, seed, seconds, controller, scenario)
                reports.append(f"{title}: The mean delay is {outcomes[title].delay_s:.1f} s.")
            except Gridlock as error:
                reports.append(f"{title}: {error}")
        if len(outcomes) < len(runs):
            raise ExampleError(
                "\n".join([*reports, "Check the durations of the network's phases, or use less traffic."])
            )
        if options.svg and seed == options.seed:
            options.svg.write_text(draw(outcomes), "utf-8")
        return {
            title: {
                "mean delay, s": outcome.delay_s,
                "max-pressure / this row": outcomes["max-pressure"].delay_s / max(outcome.delay_s, 0.01),
                "arrived": outcome.arrived,
                "longest red, s": outcome.longest_red_s(),
            }
            for title, outcome in outcomes.items()
        }

    return run(options, measure)


if __name__ == "__main__":
    sys.exit(main())
