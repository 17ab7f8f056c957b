"""The command ``python -m examples.hospitals``. See `examples.hospitals`.

The exit status is 0 on success, 1 if the broker or a package is missing, 2 for invalid options and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from rich.console import Console
from rich.table import Table

import examples.hospitals

from ..commands import finish, parser, screen, write
from ..federated import sites
from .clinic import DELTA, noise_for
from .picture import draw, names
from .records import CLINICS, SMALLEST
from .trial import PRIVATE, TOGETHER, Trial, attempt, spread

MOST_DRAWS = 100


def parse(words: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    options = parser(examples.hospitals)
    options.add_argument(
        "--draws", type=int, default=5, metavar="N", help="number of random splits of the cases (default 5)"
    )
    options.add_argument("--epsilon", type=float, default=2.0, help="privacy budget; lower is more private (default 2)")
    found = options.parse_args(words)
    if not 1 <= found.draws <= MOST_DRAWS:
        options.error(f"--draws {found.draws}: use 1 to {MOST_DRAWS}")
    if not 0.1 <= found.epsilon <= 100:
        options.error(f"--epsilon {found.epsilon:g}: use 0.1 to 100")
    return found


async def compare(options: argparse.Namespace, console: Console) -> None:
    """Train the models, print the table and write the plot."""
    with console.status("chooses the noise"):
        sigma = noise_for(options.epsilon)
    async with sites(options.url, "hospitals", list(CLINICS), console) as there:
        trials = [await attempt(there, number, sigma) for number in range(1, options.draws + 1)]
    console.print(table(trials, options.epsilon))
    before, after, private = (spread(trials, kind)[1] for kind in (SMALLEST, TOGETHER, PRIVATE))
    console.print(
        f"The smallest clinic, {SMALLEST}, gets {before:.1%} of the tests right alone, {after:.1%} together with the "
        f"others, and {private:.1%} if all add noise.\nThat keeps each case private to epsilon {options.epsilon:g} at "
        f"delta {DELTA:g}: sigma is {sigma:.2f}.",
        highlight=False,
    )
    about = (
        "Five clinics learn to tell malignant from benign tumours. "
        f"{len(trials)} random splits of the cases are compared, and "
        "all models are tried on the same 160 other cases. Data: William H. Wolberg, W. Nick Street and Olvi L. "
        "Mangasarian, Breast Cancer Wisconsin (Diagnostic), UCI, doi.org/10.24432/C5DW2B, CC BY 4.0."
    )
    write(options.plot, "Clinics that learn together", about, draw(trials, options.epsilon), console)


def table(trials: Sequence[Trial], epsilon: float) -> Table:
    """Build a table with the median, minimum and maximum over all draws."""
    found = Table(title=f"Tests of {len(trials)} draws: median (least to greatest)", title_justify="left")
    found.add_column("")
    for column in ("accuracy", "malignant tumours found"):
        found.add_column(column, justify="right")
    for kind, words in names(epsilon).items():
        cells = (spread(trials, kind, measure) for measure in ("accuracy", "recall"))
        found.add_row(words, *(f"{middle:.1%} ({least:.1%} to {most:.1%})" for least, middle, most in cells))
    return found


def main(words: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    options = parse(words)
    return finish(compare(options, screen()))


if __name__ == "__main__":
    sys.exit(main())
