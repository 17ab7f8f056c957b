"""The command ``python -m examples.energy``. See `examples.energy`.

The exit status is 1 if the books do not balance, a household was late or there is no broker. It is 2 for invalid
options, and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from rich.console import Console

import examples.energy
from agentbus import AgentBusError
from agentbus.observability import configure
from agentbus.tables import BadInput

from .auctioneer import MAX_PATIENCE_S, PATIENCE_S
from .books import EURO, FLAT, Unbalanced
from .csv_files import read_households, read_prices
from .day import Day, alone, together
from .house import street
from .household import ROUNDS
from .picture import draw
from .screen import show
from .sky import STEPS

ALONE, MARKET, FAILED = "alone", "market", "market, one fails"


def parse(words: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    parser = argparse.ArgumentParser(
        prog="python -m examples.energy",
        description=examples.energy.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--seed", type=int, default=1, help="seed for the street and its day (default 1)")
    parser.add_argument(
        "--households", type=Path, metavar="FILE", help="CSV: household,time,used_kwh,solar_kwh,battery_kwh"
    )
    parser.add_argument("--prices", type=Path, metavar="FILE", help="CSV: time,retail_cents,feed_in_cents")
    parser.add_argument("--encoding", metavar="NAME", help="encoding of the CSV files (default: UTF-8)")
    parser.add_argument(
        "--decimal", default="", choices=[".", ","], metavar="MARK", help="decimal mark of the CSV files, . or ,"
    )
    parser.add_argument("--fail", metavar="HOUSE", help="house that fails at noon, or none (default: top producer)")
    parser.add_argument(
        "--patience", type=float, default=PATIENCE_S, metavar="S", help="seconds to wait for a reply (default 1)"
    )
    parser.add_argument("--url", default="memory://energy", help="the broker (default: memory, in this process)")
    parser.add_argument("--svg", type=Path, metavar="FILE", help="write the plot as SVG")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the results as JSON")
    options = parser.parse_args(words)
    form = options.encoding, options.decimal
    try:
        options.houses = read_households(options.households, *form) if options.households else street(options.seed)
        options.tariff = read_prices(options.prices, *form) if options.prices else FLAT
    except (BadInput, OSError) as error:
        parser.error(str(error))
    makes = {house.name: sum(house.made) for house in options.houses}
    options.fail = options.fail or max(makes, key=lambda name: makes[name])
    if options.fail not in (*makes, "none"):
        parser.error(f"--fail {options.fail}: use none, or one of {', '.join(makes)}")
    if not 0.01 <= options.patience <= MAX_PATIENCE_S:
        parser.error(f"--patience {options.patience:g}: use 0.01 to {MAX_PATIENCE_S:g} seconds")
    for path in (options.svg, options.json):
        if path is not None and not path.absolute().parent.is_dir():
            parser.error(f"{path}: there is no folder {path.parent}")
    return options


async def live(options: argparse.Namespace) -> dict[str, Day]:
    """Run the day without the market, with the market, and optionally with a failure."""
    inputs = {"houses": options.houses, "tariff": options.tariff}
    market = partial(together, options.seed, options.url, patience_s=options.patience, **inputs)
    days = {ALONE: alone(options.seed, **inputs), MARKET: await market()}
    if options.fail != "none":
        days[FAILED] = await market(fails=options.fail)
    return days


def document(day: Day) -> dict[str, Any]:
    """Return a day as JSON, with energy in Wh, prices in hundredths of a cent per kWh, and bills in euros."""
    books = day.books
    return {
        "bill": books.total("bill") / EURO,
        "self_consumption": books.self_consumption,
        "self_sufficiency": books.self_sufficiency,
        "imports": books.imports,
        "exports": books.exports,
        "traded": books.traded,
        "prices": books.prices,
        "silent": day.silent,
        "lapsed": day.lapsed,
        "late": day.late,
        "houses": {name: {**asdict(account), "bill": account.bill / EURO} for name, account in books.accounts.items()},
    }


def _late_report(days: dict[str, Day], patience_s: float) -> str:
    missed = [
        f"{name} missed {rounds} of {STEPS * ROUNDS} rounds in the run {title!r}."
        for title, day in days.items()
        for name, rounds in day.late.items()
    ]
    cause = f"The results may lack trades, because replies took longer than {patience_s:g} s."
    return "\n".join([*missed, f"{cause} Run the example again with a larger --patience."])


def main(words: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    options = parse(words)
    configure("warning")
    console = Console(width=None if sys.stdout.isatty() else 140, markup=False, emoji=False)
    try:
        with console.status("a day of 96 quarters of an hour"):
            days = asyncio.run(live(options))
    except KeyboardInterrupt:
        return 130
    except (AgentBusError, Unbalanced) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return 1
    show(console, days, options.fail)
    if options.svg:
        about = (
            f"street {options.seed} on a fair day in May: six houses without panels, five with, five with a battery too"
        )
        if options.households:
            about = f"the households of {options.households.name}"
        options.svg.write_text(draw(days[ALONE], days[MARKET], days.get(FAILED), options.fail, about), "utf-8")
    if options.json:
        figures = {"seed": options.seed, **{title: document(day) for title, day in days.items()}}
        options.json.write_text(json.dumps(figures, indent=1) + "\n", "utf-8")
    if any(day.late for day in days.values()):
        print(_late_report(days, options.patience), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
