"""Format a lineage as a tree in table rows, or as records for programs. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from ._lineage import Lineage
from ._signed_statements import OriginClaim

COLUMNS = ("MADE", "ARTIFACT", "BY", "PROGRAM", "PROOF")
UNKNOWN = "no statement"
ELSEWHERE = " (continued on another line)"

Row = tuple[str, str, str, str, str]


def rows(lineage: Lineage, limit: int) -> Iterator[Row]:
    """Yield the rows of the tree, with the fields of `COLUMNS`.

    An artifact has one row for each statement about it. Its subtree is shown only once.

    Args:
        lineage: The result of `sources` or `made_from`.
        limit: The maximum number of rows. The nearest artifacts are shown, and the others are counted.
    """
    tree = _TreeLayout(lineage, limit)
    waiting = [(line, "", "") for line in reversed(range(min(lineage.starts, limit)))]
    while waiting:
        line, lead, above = waiting.pop()
        if line < 0:  # A negative value is the number of omitted rows.
            yield "", f"{lead}{-line:,} more", "", "", ""
            continue
        cid, claim = lineage.steps[tree.lines[line]]
        yield _row(f"{lead}{cid}{ELSEWHERE if line in tree.elsewhere else ''}", claim)
        below = [*tree.below.get(line, ()), *([-tree.hidden[line]] if line in tree.hidden else [])]
        for each in reversed(below):
            last = each == below[-1]
            waiting.append((each, above + ("└─ " if last else "├─ "), above + ("   " if last else "│  ")))


def records(lineage: Lineage) -> Iterator[Mapping[str, Any]]:
    """All artifacts, the nearest first, once for each statement."""
    for place, (cid, claim) in enumerate(lineage.steps):
        facts = {"cid": str(cid), "wanted": place < lineage.starts, "known": claim is not None}
        if claim is None:
            yield facts
            continue
        origin = claim.origin
        yield {
            **facts,
            "made_from": [str(each) for each in origin.made_from],
            "program": origin.program,
            "agent": origin.agent,
            "node": origin.node,
            "realm": origin.realm,
            "made_us": origin.made_us,
            "proof": claim.proof.name.lower(),
        }


class _TreeLayout:
    """Assigns steps to lines in breadth-first order, so that a limit omits only the most distant steps.

    Attributes:
        lines: The index of the step of each line.
        below: The child lines of each line.
        hidden: The number of omitted children of each line.
        elsewhere: The lines whose subtree is shown under another line.
    """

    def __init__(self, lineage: Lineage, limit: int) -> None:
        self.lines = list(range(min(lineage.starts, limit)))
        self.below: dict[int, list[int]] = {}
        self.hidden: dict[int, int] = {}
        self.elsewhere: set[int] = set()
        followed: set[int] = set()
        for line, place in enumerate(self.lines):  # The list grows during the loop.
            for each in lineage.after(place):
                if place in followed:
                    self.elsewhere.add(line)
                    break
                if len(self.lines) < limit:
                    self.below.setdefault(line, []).append(len(self.lines))
                    self.lines.append(each)
                else:
                    self.hidden[line] = self.hidden.get(line, 0) + 1
            followed.add(place)


def _row(artifact: str, claim: OriginClaim | None) -> Row:
    if claim is None:
        return "", artifact, "", "", UNKNOWN
    origin = claim.origin
    by = f"{origin.agent} on {origin.node}" if origin.agent else origin.node
    made = origin.made_at.strftime("%Y-%m-%d %H:%M:%S")
    return made, artifact, f"{by} in {origin.realm}", origin.program, claim.proof.value
