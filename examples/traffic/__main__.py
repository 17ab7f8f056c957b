"""The command ``python -m examples.traffic``."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial

import examples.traffic
from examples.experiments import Figures, between, parser, run

from .control import control
from .picture import draw
from .town import CROSSINGS, simulate


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    command = parser(examples.traffic)
    command.add_argument("--minutes", type=between(1, 60), default=15, metavar="N", help="duration (default 15)")
    for flag, part in (("--fail", "agents"), ("--fail-sensors", "sensors")):
        about = f"crossings whose {part} fail after a third of the time"
        command.add_argument(
            flag, action="extend", nargs="+", choices=CROSSINGS, default=[], metavar="CROSSING", help=about
        )
    options = command.parse_args(arguments)

    def measure(seed: int) -> Figures:
        seconds = 60 * options.minutes
        agents = partial(control, failed_agents=options.fail, failed_sensors=options.fail_sensors)
        outcomes = {
            "max-pressure": simulate("static", seed, seconds, agents),
            "fixed plan": simulate("static", seed, seconds),
            "actuated": simulate("actuated", seed, seconds),
        }
        if options.svg and seed == options.seed:
            options.svg.write_text(draw(outcomes), "utf-8")
        return {
            title: {
                "mean delay, s": outcome.delay_s,
                "max-pressure / this row": outcomes["max-pressure"].delay_s / outcome.delay_s,
                "arrived": outcome.arrived,
                "longest red, s": outcome.longest_red_s(),
            }
            for title, outcome in outcomes.items()
        }

    return run(options, measure)


if __name__ == "__main__":
    sys.exit(main())
