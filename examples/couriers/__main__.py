"""The command ``python -m examples.couriers``. See `examples.couriers`.

The exit status is 0 on success, 1 without a broker, 2 for invalid options and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from math import inf
from pathlib import Path

from rich.console import Console

import examples.couriers
from agentbus import AgentBusError
from agentbus.observability import configure
from agentbus.testing import VirtualTimeLoop

from .casts import casts
from .day import Day, average, live
from .optimum import best_welfare
from .picture import draw
from .screen import show
from .town import LIMIT, costs, orders, riders

MOST_DAYS = 1_000


def parse(words: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    parser = argparse.ArgumentParser(
        prog="python -m examples.couriers",
        description=examples.couriers.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--seed", type=int, default=1, help="seed for the town and its jobs (default 1)")
    parser.add_argument("--days", type=int, default=5, metavar="N", help="number of days (default 5)")
    parser.add_argument("--url", default="memory://couriers", help="the broker (default: memory, in this process)")
    parser.add_argument("--svg", type=Path, metavar="FILE", help="write the plot as SVG")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results as JSON")
    options = parser.parse_args(words)
    if not 1 <= options.days <= MOST_DAYS:
        parser.error(f"--days {options.days}: use 1 to {MOST_DAYS}")
    for path in (options.svg, options.json):
        if path is not None and not path.absolute().parent.is_dir():
            parser.error(f"{path}: there is no folder {path.parent}")
    return options


async def compare(seed: int, days: int, url: str) -> dict[str, list[Day]]:
    """Run all days for each mix of policies, with the same couriers and jobs."""
    town = riders(seed)
    found: dict[str, list[Day]] = {cast.title: [] for cast in casts()}
    for number in range(1, days + 1):
        jobs = orders(seed, number)
        best = best_welfare([order.value for order in jobs], costs(town, jobs), LIMIT)
        for cast in casts():
            found[cast.title].append(await live(town, jobs, cast, best, url))
    return found


def _loop_for(url: str) -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Use virtual time on ``memory://``, so that a busy machine cannot delay bids. A real broker needs real time."""
    return partial(VirtualTimeLoop, inf) if url.startswith("memory:") else None


def main(words: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    options = parse(words)
    configure("warning")
    console = Console(width=None if sys.stdout.isatty() else 140)
    try:
        with console.status("forty jobs a day"), asyncio.Runner(loop_factory=_loop_for(options.url)) as runner:
            days = runner.run(compare(options.seed, options.days, options.url))
    except KeyboardInterrupt:
        return 130
    except AgentBusError as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return 1
    found = {title: average(each) for title, each in days.items()}
    show(console, found)
    if options.svg:
        about = (
            f"the mean of {options.days} days of town {options.seed}; each job is worth 6 to 20 euros to who sends it"
        )
        options.svg.write_text(draw(found, about), "utf-8")
    if options.json:
        document = {"seed": options.seed, "casts": {title: list(map(asdict, each)) for title, each in days.items()}}
        options.json.write_text(json.dumps(document, indent=1) + "\n", "utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
