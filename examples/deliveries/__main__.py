"""The command ``python -m examples.deliveries``."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import examples.deliveries
from examples.experiments import ExampleError, Figures, between, parser, run

from .check import check
from .dispatch import drive, morning_plan
from .instance import read
from .picture import draw
from .town import TENTHS, calls, generate

ALL_KNOWN = "PyVRP, all orders known"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    command = parser(examples.deliveries)
    source = command.add_mutually_exclusive_group()
    source.add_argument("--orders", type=between(1, 1000), metavar="N", help="orders in a generated town (default 100)")
    source.add_argument("--instance", type=Path, metavar="FILE", help="a VRPLIB or Solomon file with time windows")
    command.add_argument("--best", type=between(0.1, 10**9, float), metavar="LENGTH", help="the best known length")
    command.add_argument("--breakdown", action="store_true", help="stop the busiest van at noon")
    options = command.parse_args(arguments)

    def measure(seed: int) -> Figures:
        town = read(options.instance) if options.instance else generate(seed, options.orders or 100)
        later = calls(town, seed)
        planned = morning_plan(town, later, seed)
        days = {
            "bids and trade": drive(town, planned, later, trade=True, breakdown=options.breakdown),
            "bids only": drive(town, planned, later, trade=False, breakdown=options.breakdown),
            ALL_KNOWN: drive(town, morning_plan(town, {}, seed), {}, trade=False, breakdown=False),
        }
        figures: Figures = {}
        for title, day in days.items():
            driven, problems = check(town, {} if title == ALL_KNOWN else later, day.routes, day.refused, day.broken)
            if problems:
                raise ExampleError(f"The check of '{title}' failed for seed {seed}. {' '.join(problems)}")
            for order, reason in day.refused.items():
                print(f"seed {seed}, {title}: order {order} is refused, because {reason}")
            figures[title] = {"length": driven / TENTHS, "refused": len(day.refused)}
        if options.best:
            figures["best known plan"] = {"length": options.best}
        if reference := options.best or figures[ALL_KNOWN]["length"]:
            for row in figures.values():
                row["length / last row"] = row["length"] / reference
        if options.svg and seed == options.seed:
            titled = {f"{title}: {figures[title]['length']:.1f}": day for title, day in days.items()}
            options.svg.write_text(draw(town, later, titled), "utf-8")
        return figures

    return run(options, measure)


if __name__ == "__main__":
    sys.exit(main())
