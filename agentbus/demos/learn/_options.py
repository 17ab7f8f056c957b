"""The options of the demo."""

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
"""A third of the learners leave after that share of the rounds, and are away for that share of the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LearningPlan:
    """See `options`."""

    agents: int = 9
    rounds: int = 100
    seed: int = 1
    pace: float = 5.0
    secure: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """The learners."""
        return tuple(f"learner-{number}" for number in range(1, self.agents + 1))

    @property
    def leavers(self) -> frozenset[str]:
        """Those that are killed, and come back."""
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
    """All but ``--json``, which every command has."""
    parser.add_argument("--agents", type=int, default=9, metavar="N", help="how many learn (default 9)")
    parser.add_argument("--rounds", type=int, default=100, metavar="N", help="how long they do (default 100)")
    parser.add_argument("--pace", type=float, default=5.0, metavar="R", help="rounds a second at most (default 5)")
    parser.add_argument("--seed", type=int, default=1, help="chooses who has which images, and who leaves (default 1)")
    parser.add_argument("--secure", action="store_true", help="with identities: TLS, permissions, signed frames")
    parser.add_argument(
        "--report", type=Path, default=REPORT, metavar="FILE", help=f"the page with the plot (default {REPORT})"
    )


def check(options: Namespace) -> None:
    """Raises `ValueError` when they make no sense."""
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
    """The options; ends the program with status 2 when they make no sense."""
    about = "Agents learn to read handwritten digits from one another, while some leave and come back."
    return parsed("agentbus.demos.learn", about, add_options, check, words)
