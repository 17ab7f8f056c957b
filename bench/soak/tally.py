"""Count how many messages of each kind arrived, were lost or were duplicated. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

Heard = Mapping[int, bytes]
"""How often one agent received each message, by sender and message number."""


@dataclass(slots=True)
class Sent:
    """The outcomes of the messages of one kind that one process sent.

    Attributes:
        count: the number of messages, which are numbered from 0.
        errors: the message number and the error name of each message that failed with a typed error.
        wrong: the message number and a description of each message that had a wrong result or an unexpected error.
    """

    count: int = 0
    errors: list[tuple[int, str]] = field(default_factory=list[tuple[int, str]])
    wrong: list[tuple[int, str]] = field(default_factory=list[tuple[int, str]])


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """The totals for one kind of message.

    Attributes:
        kind: the name of the kind.
        sent: how many messages should have arrived. An event counts once for each subscribed agent.
        arrived: how many messages arrived. A request counts if it got the correct reply.
        errors: how often the senders got each typed error.
        wrong: how often the senders got each wrong result or unexpected error.
        lost: how many messages neither arrived nor caused an error.
        twice: the number of duplicate deliveries.
        right: whether the delivery guarantee of this kind was met.
    """

    kind: str
    sent: int
    arrived: int
    errors: dict[str, int]
    wrong: dict[str, int]
    lost: int
    twice: int
    right: bool


def events(kind: str, sent: Sequence[Sent], heard: Sequence[Heard], *, durable: bool) -> Row:
    """Count the events that each agent in `heard` should have received from each process.

    Durable events may be duplicated but not lost. Live events may be lost but not duplicated.
    """
    due = lost = twice = 0
    for by, each in enumerate(sent):
        failed = {number for number, _ in each.errors}
        due += (each.count - len(failed)) * len(heard)
        for one in heard:
            counts = one.get(by, b"").ljust(each.count, b"\0")
            lost += sum(not count and number not in failed for number, count in enumerate(counts))
            twice += sum(count - 1 for count in counts if count)
    wrong = _counted(each.wrong for each in sent)
    right = not wrong and not (lost if durable else twice)
    errors = _counted(each.errors for each in sent)
    return Row(kind=kind, sent=due, arrived=due - lost, errors=errors, wrong=wrong, lost=lost, twice=twice, right=right)


def requests(kind: str, sent: Sequence[Sent], heard: Sequence[Heard]) -> Row:
    """Count the requests to the agents in `heard`. Each request must complete, and must not be handled twice."""
    handled = Counter[tuple[int, int]]()
    for one in heard:
        for by in range(len(sent)):
            handled.update({(by, number): count for number, count in enumerate(one.get(by, b"")) if count})
    errors, wrong = _counted(each.errors for each in sent), _counted(each.wrong for each in sent)
    count, lost = sum(each.count for each in sent), sum(wrong.values())
    twice = sum(each - 1 for each in handled.values())
    return Row(
        kind=kind,
        sent=count,
        arrived=count - lost - sum(errors.values()),
        errors=errors,
        wrong=wrong,
        lost=lost,
        twice=twice,
        right=not lost and not twice,
    )


def _counted(found: Iterable[Sequence[tuple[int, str]]]) -> dict[str, int]:
    return dict(Counter(name for each in found for _, name in each))
