"""Read the commands that set up a cluster from docs/deployment.md, so that the benchmark runs what a user runs."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "deployment.md"
OPERATOR = "operator"
"""The user's own computer, whose prompt on the page has no host name."""


@dataclass(frozen=True, slots=True)
class Step:
    """One command, and the machine on which the user types it."""

    machine: str
    command: str


def steps(heading: str) -> list[Step]:
    """Return the commands between a heading of the page and the next heading."""
    section = PAGE.read_text("utf-8").partition(f"# {heading}\n")[2].partition("\n#")[0]
    return [Step(machine or OPERATOR, command) for machine, command in re.findall(r"^(\w*)\$ (.+)$", section, re.M)]
