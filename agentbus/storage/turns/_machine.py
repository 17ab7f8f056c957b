"""What the journal of a turn says, and how far a handler has come that runs again from its start. Pure.

A handler that runs again must give the same parts and make the same steps as before, as far as the results of its steps
decide them. So a part is known by its place, and a step by its name and its place among the steps of that name.

A step that answers in pieces is the exception: if its process has died meanwhile, it begins anew, and may say something
else. The parts that were given during it don't count any more.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias


class Step(NamedTuple):
    """A step: its name, and its number among those of that name, from 0."""

    name: str
    number: int


@dataclass(frozen=True, slots=True)
class Taken:
    """A process has begun, or goes on with the turn. `event`: the id of the event that brought it there."""

    event: str
    node: str


@dataclass(frozen=True, slots=True)
class Part:
    """The next part of the answer, in protobuf."""

    payload: bytes


@dataclass(frozen=True, slots=True)
class Begun:
    """A step that answers in pieces has begun."""

    step: Step


@dataclass(frozen=True, slots=True)
class Done:
    """A step has ended. `outcome`: its encoded value or error."""

    step: Step
    outcome: bytes


@dataclass(frozen=True, slots=True)
class SubTurn:
    """The handler is about to ask for a turn of another agent, which must not outlive this turn."""

    step: Step
    id: str


@dataclass(frozen=True, slots=True)
class Ended:
    """The turn has ended; without an error, all parts were given."""

    failure: Exception | None = None


Entry: TypeAlias = Taken | Part | Begun | Done | SubTurn | Ended


class Course:
    """The course of one turn.

    Attributes:
        event: the id of the event that has begun it; empty before.
        ended: its end, if it has ended.
        sub_turns: the ids of the turns that it has asked for, and that may still be running.
    """

    def __init__(self) -> None:
        self.event = ""
        self.ended: Ended | None = None
        self.sub_turns: set[str] = set()
        self._left = 0  # parts of the journal that the handler has not come to again
        self._begun: dict[Step, int] = {}  # with the number of parts before
        self._done: dict[Step, bytes] = {}
        self._made: Counter[str] = Counter()

    def read(self, entry: Entry) -> None:
        """Takes the next entry of the journal. All are read before the handler begins."""
        match entry:
            case Taken():
                self.event = self.event or entry.event
            case Part():
                self._left += 1
            case Begun():
                self._left = self._begun.setdefault(entry.step, self._left)
            case Done():
                self._done[entry.step] = entry.outcome
            case SubTurn():
                self.sub_turns.add(entry.id)
            case Ended():
                self.ended = self.ended or entry

    def speak(self) -> bool:
        """The handler gives its next part. Returns whether the journal does not have it yet."""
        if self._left:
            self._left -= 1
            return False
        return True

    def make(self, name: str) -> tuple[Step, bytes | None]:
        """The handler comes to its next step of that name. Returns the outcome, too, if the step was done before."""
        step = Step(name, self._made[name])
        self._made[name] += 1
        return step, self._done.get(step)

    def begin(self, step: Step) -> bool:
        """A step that answers in pieces begins. Returns whether parts were given during an earlier attempt at it."""
        again = step in self._begun and self._left > 0
        if again:
            self._left = 0
        return again
