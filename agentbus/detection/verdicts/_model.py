"""Immutable values for accusations, votes and verdicts. An accusation also counts as its author's vote."""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ...peers import PeerId


class Finding(Enum):
    """The result of checking an accusation.

    The fault is real (`CONFIRMED`), the accusation is wrong (`DENIED`), or the check could not decide (`UNKNOWN`).
    """

    CONFIRMED = "confirmed"
    DENIED = "denied"
    UNKNOWN = "unknown"


class Case(NamedTuple):
    """An alleged fault on which the nodes vote.

    Accusations with the same agent, kind and evidence belong to one case.

    Attributes:
        kind: the kind of fault, from `agentbus.faults` or defined by the application.
        accused: the agent's name and the start time of its node.
        evidence: the data for the `Reproducer`, which the voting protocol does not interpret.
        round: the number of ended verdicts of this kind against the agent. `Quorum` sets it, so that old votes cannot
            convict again.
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

    The measured verdicts ``"slow"``, ``"erring"``, ``"overloaded"`` and ``"silent"`` also end with the agent's
    probation. A new conviction then needs new measurements and votes.

    Attributes:
        kind: the kind of fault.
        agent: the convicted agent.
        node: the node that hosts the agent.
        reason: the evidence, or for a false accuser, the number of false accusations.
        witnesses: the sorted names of the quorum of nodes that confirmed the fault.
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
