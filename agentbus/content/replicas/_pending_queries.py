"""Questions to other nodes that may still be answered. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from ._model import Report


@dataclass(frozen=True, slots=True)
class Question:
    """A question.

    Attributes:
        keys: what it asks for.
        until: when it is given up.
        store: who is asked; empty: all.
        parts: the parts that `keys` are all of.
        wants: whether it asks to keep copies.
    """

    keys: tuple[int, ...]
    until: float
    store: str = ""
    parts: tuple[int, ...] = ()
    wants: bool = False


class Questions:
    """One node's."""

    def __init__(self) -> None:
        self._number = 0
        self._open: dict[int, Question] = {}

    def add(self, question: Question) -> int:
        """A question is asked. Returns its number."""
        self._number += 1
        self._open[self._number] = question
        return self._number

    def answered(self, report: Report) -> Question | None:
        """The question that a report answers."""
        question = self._open.get(report.number)
        if question is None or len(question.keys) != len(report.kept) or question.store not in ("", report.store):
            return None
        if question.store:
            del self._open[report.number]
        return question

    def expired(self, now: float) -> list[Question]:
        """Those that are given up now."""
        numbers = [number for number, question in self._open.items() if question.until <= now]
        return [self._open.pop(number) for number in numbers]

    @property
    def comparing(self) -> bool:
        """Whether somebody still has to tell what is in some parts."""
        return any(question.parts for question in self._open.values())

    @property
    def until(self) -> float:
        """When the next one is given up."""
        return min((question.until for question in self._open.values()), default=inf)
