"""The command-line options of the learning demo, and the plan that follows from them."""

from __future__ import annotations

import os
import random
from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .._option_parsing import parsed

REALM = "learn"
LEAVE_AT, AWAY = 0.35, 0.15
"""A third of the learners are killed after `LEAVE_AT` of the rounds, and stay away for `AWAY` of the run's time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LearningPlan:
    """The options of one run, and the schedule that follows from them."""

    agents: int = 9
    rounds: int = 100
    seed: int = 1
    pace: float = 5.0
    secure: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the learners."""
        return tuple(f"learner-{number}" for number in range(1, self.agents + 1))

    @property
    def leavers(self) -> frozenset[str]:
        """The learners that are killed and come back."""
        return frozenset(random.Random(self.seed).sample(self.names, self.agents // 3))

    @property
    def leave_at(self) -> int:
        """The round after which they are killed."""
        return round(LEAVE_AT * self.rounds)

    @property
    def away_s(self) -> float:
        """Seconds until their processes are started again."""
        return AWAY * self.rounds / self.pace


REPORT = Path("agentbus-learn.html")


def add_options(parser: ArgumentParser) -> None:
    """Add all options except ``--json``, which every command has."""
    parser.add_argument("--agents", type=int, default=9, metavar="N", help="number of learners (default 9)")
    parser.add_argument("--rounds", type=int, default=100, metavar="N", help="number of training rounds (default 100)")
    parser.add_argument("--pace", type=float, default=5.0, metavar="R", help="maximum rounds per second (default 5)")
    parser.add_argument(
        "--seed",
        type=int,
        default=1,
        help="random seed for dividing the images and for choosing the agents to kill (default 1)",
    )
    parser.add_argument(
        "--secure", action="store_true", help="use identities, TLS and signed messages; needs the extra 'security'"
    )
    parser.add_argument(
        "--report", type=Path, default=REPORT, metavar="FILE", help=f"where to write the HTML report (default {REPORT})"
    )


def check(options: Namespace) -> None:
    """Raise `ValueError` if the options are invalid."""
    if not 3 <= options.agents <= 32:
        raise ValueError(f"--agents {options.agents}: use 3 to 32")
    if not 10 <= options.rounds <= 1000:
        raise ValueError(f"--rounds {options.rounds}: use 10 to 1000")
    if not 0.1 <= options.pace <= 100.0:
        raise ValueError(f"--pace {options.pace:g}: use 0.1 to 100 rounds a second")
    if options.seed < 0:
        raise ValueError(f"--seed {options.seed}: use 0 or more")
    path: Path = options.report.absolute()
    if not path.parent.is_dir():
        raise ValueError(f"--report {options.report}: there is no folder {path.parent}")
    if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
        raise ValueError(f"--report {options.report}: name a file that can be written")


def parse(words: Sequence[str] | None = None) -> Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    about = "Agents learn to read handwritten digits from one another, while some leave and come back."
    return parsed("agentbus.demos.learn", about, add_options, check, words)
