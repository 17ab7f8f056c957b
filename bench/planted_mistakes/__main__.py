"""Measures how well ``explore`` finds mistakes that show only under faults.

The mistakes were chosen without knowledge of the fault generator. Do not tune the applications to it.
Each scenario runs the faulty application, or its corrected version if ``corrected`` is true.
"""

from __future__ import annotations

import argparse

from . import compensations, interruptions
from .search import measure, print_row

GROUPS = {"interruptions": interruptions.MISTAKES, "compensations": compensations.MISTAKES}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=GROUPS, default=GROUPS, help="the groups of mistakes to search")
    parser.add_argument("--stories", action="store_true", help="also print each failure and its faults")
    arguments = parser.parse_args()
    print_row("mistake", "found", "CPU s", "faults", "replays", "corrected")
    for group in arguments.only:
        for scenario in GROUPS[group]:
            measure(scenario, stories=arguments.stories)


if __name__ == "__main__":
    main()
