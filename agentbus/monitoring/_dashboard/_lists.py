"""The rows and the pages of the lists of turns and dead letters."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ..._lowlevel.timelines import UNFINISHED, TurnSummary
from ._pending import LetterSummary

Json = dict[str, Any]
Query = Mapping[str, str]

ROWS = 50
"""The number of rows on one page."""


def one_page[T](items: Sequence[T], query: Query, row: Callable[[T], Json]) -> Json:
    """Return the rows of the query's `page`, or of the last page if the list has become shorter."""
    text = query.get("page", "")
    pages = max(1, -(-len(items) // ROWS))
    page = min(max(1, int(text)), pages) if text.isascii() and text.isdecimal() and len(text) < 10 else 1
    rows = [row(each) for each in items[(page - 1) * ROWS : page * ROWS]]
    return {"rows": rows, "page": page, "pages": pages}


def stage_of(turn: TurnSummary) -> str:
    """Return the filter that selects a turn. A failed turn that no longer needs an operator counts as ended."""
    if turn.state not in UNFINISHED:
        return "ended" if turn.failed is None else "failed"
    return "waiting" if turn.state == "waiting" or turn.activity else "running"


def turn_contains(turn: TurnSummary, wanted: str) -> bool:
    """Return whether a lowercase string occurs in a turn's method, ids or error."""
    return wanted in f"{turn.agent}.{turn.method}\n{turn.chosen_id}\n{turn.id}\n{turn.error}".lower()


def turn_place(turn: TurnSummary) -> dict[str, str]:
    """Return the parameters that select a turn. Until a host accepts a request, only its chosen id finds it."""
    return {"id": turn.id if turn.address is None else turn.address.id, "agent": turn.agent}


def turn_row(turn: TurnSummary) -> Json:
    return {
        "kind": "turn",
        "view": ("turn", turn_place(turn)),
        "name": turn.chosen_id[:200] or turn.id[:200],
        "handler": f"{turn.agent}.{turn.method}".rstrip(".")[:200],
        "state": turn.state,
        "stage": stage_of(turn),
        "at_s": turn.changed_s,
        "error": turn.error[:400],
    }


def letter_row(letter: LetterSummary) -> Json:
    return {
        "kind": "dead letter",
        "view": ("dead-letter", {"number": str(letter.number)}),
        "name": f"Letter {letter.number}",
        "handler": letter.behavior,
        "state": "failed",
        "stage": "failed",
        "at_s": letter.at_s,
        "error": letter.reason,
        "values": letter.values.replace("\n", " · ")[:120],
    }
