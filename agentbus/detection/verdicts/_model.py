"""Immutable values for accusations, votes and verdicts. An accusation also counts as its author's vote."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ...peers import PeerId


class Finding(Enum):
    """The result of checking an accusation.

    `CONFIRMED` means that the fault is real, and `DENIED` means that the accusation is wrong. `UNKNOWN` means that the
    check could not decide.
    """

    CONFIRMED = "confirmed"
    DENIED = "denied"
    UNKNOWN = "unknown"


class Case(NamedTuple):
    """An alleged fault on which the nodes vote.

    Accusations belong to the same case if they name the same agent, the same kind of fault and the same evidence.

    Attributes:
        kind: the kind of fault, from `agentbus.faults` or defined by the application.
        accused: the accused agent. A `PeerId` holds the agent's name and the start time of its node.
        node: the node that hosts the agent.
        evidence: the data that a `Reproducer` needs to check the accusation. The voting protocol does not interpret
            this string.
        round: the number of earlier verdicts of this kind against the agent that have ended. `Quorum` sets this field,
            so that the votes for an ended verdict cannot convict the agent again.
    """

    kind: str
    accused: PeerId
    node: str
    evidence: str
    round: int = 0


class Witness(NamedTuple):
    """The agent that votes on behalf of its node. Each node has one vote, which its worker processes share."""

    id: PeerId
    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Vote:
    """One witness's vote, as it is published and received.

    Attributes:
        case: the case.
        finding: `CONFIRMED` or `DENIED`.
        by: the witness.
        number: a counter that increases with every vote that the witness publishes, including repetitions.
        accuses: whether the vote is an accusation, for which the witness is held responsible.
        undecided: whether the witness has no verdict yet, and wants the others to repeat their votes.
    """

    case: Case
    finding: Finding
    by: Witness
    number: int
    accuses: bool = False
    undecided: bool = True


class Accuse(NamedTuple):
    """Event: this node has observed a fault itself."""

    case: Case


class Found(NamedTuple):
    """Event: a check has ended."""

    case: Case
    finding: Finding


Event = Vote | Accuse | Found


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """A quorum's decision that an agent is faulty. The decision holds until the agent's node restarts.

    A verdict that is based on measurements also ends with the agent's probation.

    These are the verdicts ``"slow"``, ``"erring"``, ``"overloaded"`` and ``"silent"``. If the fault persists, a new
    conviction needs new measurements and new votes.

    Attributes:
        kind: the kind of fault.
        agent: the convicted agent.
        node: the node that hosts the agent.
        reason: the evidence that came with the accusation. If the agent is convicted of false accusations, this field
            gives the number of those accusations instead.
        witnesses: the nodes that confirmed the fault, sorted by name. There are more than `VerdictConfig.faulty` of
            them.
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
