"""Accusations, votes and verdicts: frozen values. An accusation is its author's vote."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ...peers import PeerId


class Finding(Enum):
    """The result of checking an accusation."""

    CONFIRMED = "confirmed"
    DENIED = "denied"
    UNKNOWN = "unknown"


class Case(NamedTuple):
    """An accusation's subject. All accusations of one agent with the same evidence form one case.

    Attributes:
        kind: the kind of fault, a word of `agentbus.faults` or of the application.
        accused: the agent, in one lifetime of its node.
        node: that hosts it.
        evidence: the data that a reproducer needs to check it; opaque here.
    """

    kind: str
    accused: PeerId
    node: str
    evidence: str


class Witness(NamedTuple):
    """A voter: an agent that speaks for its node. Each node has one vote."""

    id: PeerId
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Vote:
    """One witness's vote, as it is published and received.

    Attributes:
        case: the case.
        finding: `CONFIRMED` or `DENIED`.
        by: the witness.
        number: grows with each vote that the witness publishes, also with repetitions.
        accuses: whether it is an accusation, for which the witness answers.
        undecided: the witness knows no verdict yet, and asks for others' votes.
    """

    case: Case
    finding: Finding
    by: Witness
    number: int
    accuses: bool = False
    undecided: bool = True


class Accuse(NamedTuple):
    """Event: this node has seen something itself."""

    case: Case


class Found(NamedTuple):
    """Event: a check has ended."""

    case: Case
    finding: Finding


Event = Vote | Accuse | Found


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """A quorum's verdict, final for that lifetime of the agent.

    Attributes:
        kind: the kind of fault.
        agent: the convicted agent.
        node: that hosts it.
        reason: the evidence.
        witnesses: the nodes that have confirmed it, ordered; more than `faulty`.
    """

    kind: str
    agent: PeerId
    node: str
    reason: str
    witnesses: tuple[str, ...]


class Publish(NamedTuple):
    """Effect: publish a vote."""

    vote: Vote


class Reproduce(NamedTuple):
    """Effect: check a case, and report the result as `Found`.

    Attributes:
        case: the case.
        author: the node that opened the case. Checks take turns by author.
    """

    case: Case
    author: str


class Convict(NamedTuple):
    """Effect: publish a verdict to this node's agents."""

    verdict: Verdict


Effect = Publish | Reproduce | Convict
