"""The command ``python -m examples.banks``. See `examples.banks`.

The exit status is 0 on success, 1 without a broker, 2 for invalid options and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Mapping, Sequence
from functools import partial

from rich.console import Console
from rich.table import Table

import examples.banks
from agentbus.learning import mean, median, multi_krum, trimmed_mean

from ..commands import finish, parser, screen, write
from ..federated import Course, sites
from ..logistic import score
from .bank import Accomplice, Bank, Inspector
from .payments import BANKS, POISONER, generate
from .picture import draw

STEPS = 10
HONEST = "mean(), no poison"
RULES = (mean(), multi_krum(1), trimmed_mean(0.2), median())
CHOOSER = repr(multi_krum(1))
"""The only rule that excludes whole updates. The other rules drop outliers per coordinate."""


def parse(words: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    options = parser(examples.banks)
    options.add_argument("--seed", type=int, default=1, help="seed for the payments (default 1)")
    found = options.parse_args(words)
    if found.seed < 0:
        options.error(f"--seed {found.seed}: use a number from 0")
    return found


async def compare(options: argparse.Namespace, console: Console) -> None:
    """Train with each rule, print the table and write the plot."""
    payments, tests = generate(options.seed)
    judge = partial(score, cases=tests)
    inspector = Inspector()
    courses: dict[str, Course] = {}
    async with sites(options.url, "banks", list(BANKS), console, inspector) as there:
        for title, rule in ((HONEST, mean()), *((repr(rule), rule) for rule in RULES)):
            banks = {name: Bank(own) for name, own in payments.items()}
            if title != HONEST:
                banks[POISONER] = Accomplice(payments[POISONER])
            features = tests.x.shape[1]
            courses[title] = await there.train(title, banks, features, judge, plan={"steps": STEPS}, rule=rule)
    console.print(table(courses))
    (worst, rounds), *_ = courses[CHOOSER].left_out.most_common(1)
    console.print(f"{CHOOSER} left {worst} out in {rounds} rounds. The poisoner is {POISONER}.", highlight=False)
    console.print(f"Reported as a fault: {', '.join(sorted(inspector.reported)) or 'nobody'}.", highlight=False)
    about = (
        f"Eight banks learn to find fraud, and {POISONER} poisons the model. The payments are invented: they come from "
        f"a generator with the seed {options.seed}."
    )
    write(options.plot, "Banks that learn together", about, draw(courses, CHOOSER), console)


def table(courses: Mapping[str, Course]) -> Table:
    """Build a table with one row for each training run."""
    found = Table(title="Tests on invented payments, one in fifty a fraud", title_justify="left")
    found.add_column("rule")
    for column in ("recall", "precision", "accuracy"):
        found.add_column(column, justify="right")
    found.add_column("left out (rounds)")
    for title, course in courses.items():
        end = course.scores[-1]
        left_out = ", ".join(f"{name} ({rounds})" for name, rounds in course.left_out.most_common())
        found.add_row(title, f"{end.recall:.1%}", f"{end.precision:.1%}", f"{end.accuracy:.1%}", left_out or "nobody")
    return found


def main(words: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    options = parse(words)
    return finish(compare(options, screen()))


if __name__ == "__main__":
    sys.exit(main())
