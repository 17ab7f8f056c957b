"""The messages of the load, and the form of a row.

The agent is named ``book``. It appends the number of each `Entry`, `Extra` and `Add` to the list of their key, and
returns that list for `Read`. The lists therefore show every loss and every repetition.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal

from agentbus import Agent, Message, Node

AGENT = "book"
KEYS = tuple(f"k{number}" for number in range(8))
TOPIC = "eu"
Kind = Literal["checkpointed", "singleton", "entity"]


class Entry(Message, package="bench.releases"):
    """A durable event on `TOPIC`. `other_key` is another of the `KEYS`."""

    key: str
    other_key: str
    number: int


class Extra(Message, package="bench.releases"):
    """A durable event that is published only from the step `Extras` on."""

    key: str
    number: int


class Add(Message, package="bench.releases"):
    """A request, whose reply is an empty `Numbers`."""

    key: str
    number: int


class Read(Message, package="bench.releases"):
    key: str


class Numbers(Message, package="bench.releases"):
    numbers: list[int]


@dataclass(frozen=True)
class Roll:
    """Starts each new copy, and then stops an old one."""

    release: type[Agent]


@dataclass(frozen=True)
class Replace:
    """Stops all copies, and then starts the new ones."""

    release: type[Agent]


@dataclass(frozen=True)
class Refused:
    """Starts a copy beside the running ones. It must fail with an error that contains `remedy`."""

    release: type[Agent]
    remedy: str


@dataclass(frozen=True)
class FailsToStart:
    """Starts a copy on a node whose next agent cannot start."""

    release: type[Agent]


@dataclass(frozen=True)
class Operate:
    """Calls a function with an operator's node, and repeats the call after an error of agentbus."""

    command: Callable[[Node], Awaitable[object]]


@dataclass(frozen=True)
class Extras:
    """Starts or ends the publishing of `Extra`. By the end of the row, each one must have been applied."""

    on: bool = True


Step = Roll | Replace | Refused | FailsToStart | Operate | Extras


@dataclass(frozen=True)
class Row:
    """One change of one kind of agent.

    Attributes:
        change: The first cell of the page's row, unless the change is not `listed` there.
        first: The release that runs when the load begins.
    """

    change: str
    kind: Kind
    first: type[Agent]
    steps: tuple[Step, ...]
    listed: bool = True

    @property
    def title(self) -> str:
        return f"{self.kind}: {self.change}{'' if self.listed else ' (unlisted)'}"


def there_and_back(old: type[Agent], new: type[Agent]) -> tuple[Step, ...]:
    """Return the steps that upgrade, roll back and upgrade again."""
    return Roll(new), Roll(old), Roll(new)
