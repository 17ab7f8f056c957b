"""Faults, actions, standings and log records: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

from ..peers import PeerId, Standing


@dataclass(frozen=True, slots=True, order=True)
class Life:
    """An agent of a node, in one lifetime of that node.

    Attributes:
        agent: its name; empty for all agents of the node.
        node: the node's name.
        epoch: the node's epoch, unique in the fleet.
    """

    agent: str
    node: str
    epoch: int

    @property
    def peer(self) -> PeerId:
        """The agent as other packages name it."""
        return PeerId(self.agent, self.epoch)

    def __str__(self) -> str:
        return f"{self.agent}@{self.node}/{self.epoch}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Trouble:
    """A fault as it is heard (`agentbus.faults.Fault`).

    Attributes:
        kind: the kind of fault, such as "lying".
        life: the agent, in one lifetime of its node.
        reason: for people.
        witnesses: the nodes that have each found it out by themselves.
        score: how bad, 0 to 1.
        recovered: whether the fault is over.
    """

    kind: str
    life: Life
    reason: str = ""
    witnesses: tuple[str, ...] = ()
    score: float = 0.0
    recovered: bool = False

    @property
    def id(self) -> str:
        """A key for the fault, the same on every node."""
        return f"{self.kind}/{self.life}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """An action that a rule returns. It applies to the accused agent.

    Attributes:
        reason: why, for people; added to what the fault says.
    """

    name: ClassVar[str] = ""
    once: ClassVar[bool] = False
    """Whether one node carries it out for all."""
    takes_out: ClassVar[bool] = False
    """Whether the fleet lacks a node while the action lasts."""

    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quarantine(Action):
    """Ignore the agent's votes, messages and work until its node restarts. Each node does it for itself."""

    name = "quarantine"
    takes_out = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Restart(Action):
    """Restart the agent, through the `Effector`. One node does it for all."""

    name = "restart"
    once = True
    takes_out = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehost(Action):
    """Choose a node that takes over, through the `Effector`. One node does it for all.

    Attributes:
        by: ``"hash"``: rendezvous hashing, the same choice on every node; ``"load"``: the node with the least load.
    """

    name = "rehost"
    once = True

    by: Literal["hash", "load"] = "hash"


@dataclass(frozen=True, slots=True, kw_only=True)
class Shed(Action):
    """Give the agent less work until the fault is over. Each node does it for itself.

    Attributes:
        share: above 0, at most 1.
    """

    name = "shed"

    share: float = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Probation(Action):
    """Trust the agent less for a time. Each node does it for itself.

    Attributes:
        for_s: seconds; None: as the config's formula says, longer with each fault.
    """

    name = "probation"

    for_s: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejoin(Action):
    """Trust the agent again, unless it is quarantined. Each node does it for itself."""

    name = "rejoin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """One step of healing, and its reason, as the log holds it.

    Attributes:
        trouble: the fault that caused it.
        action: the action's name, or "none".
        reason: why, for people.
        rule: the rule's name.
        outcome: the outcome, for people.
        latency_s: seconds since the fault was heard.
        target: the node that takes over.
    """

    trouble: Trouble
    action: str
    reason: str
    rule: str
    outcome: str
    latency_s: float = 0.0
    target: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Belief:
    """The standing of one agent.

    Attributes:
        life: the agent, in one lifetime of its node.
        standing: how far.
        kind: the kind of the fault that caused it.
        reason: for people.
        until_s: when a probation ends, on the machine's clock; None: never.
        shed: the share of its work that it is spared.
        since_s: when the fault was heard.
    """

    life: Life
    standing: Standing
    kind: str
    reason: str = ""
    until_s: float | None = None
    shed: float = 0.0
    since_s: float = 0.0


# -- what a machine is told ------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrived:
    """A node is alive, in that lifetime."""

    node: str
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Gone:
    """A node has failed or left, in that lifetime."""

    node: str
    epoch: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Told:
    """Another node reports a standing. It was checked that `by` is alive, and has sent the report."""

    belief: Belief
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Announced:
    """Another node announces an action that is taken once. It was checked that `by` is alive, and has announced it."""

    fault: str
    action: str
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Performed:
    """The effector has finished or failed."""

    perform: Perform
    outcome: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Tick:
    """Time has passed."""


Event = Trouble | Arrived | Gone | Told | Announced | Performed | Tick


# -- what a machine asks for -----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Perform:
    """Through the effector: `Restart` or `Rehost`."""

    trouble: Trouble
    action: Restart | Rehost
    rule: str
    heard_s: float
    target: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tell:
    """Tell all nodes a standing."""

    belief: Belief


@dataclass(frozen=True, slots=True, kw_only=True)
class Log:
    """Write a step to the log, and tell others."""

    record: Record


Effect = Perform | Tell | Log


def outcome_of(belief: Belief, now: float) -> str:
    """The outcome of an action that each node takes for itself."""
    if belief.standing is Standing.QUARANTINED:
        return "refused from now on"
    left = f" for {belief.until_s - now:.3g} s" if belief.until_s is not None else ""
    spared = f", spared {belief.shed:.0%}" if belief.shed else ""
    return f"{belief.standing.value}{spared}{left}"


def why(trouble: Trouble, action: Action) -> str:
    """The fault's reason, and the rule's."""
    return "; ".join(part for part in (trouble.reason, action.reason) if part)


def record_of(
    trouble: Trouble, action: Action, rule: str, outcome: str, *, target: str = "", latency_s: float = 0.0
) -> Record:
    """A step about that fault."""
    return Record(
        trouble=trouble,
        action=action.name,
        reason=why(trouble, action),
        rule=rule,
        outcome=outcome,
        target=target,
        latency_s=latency_s,
    )


def nothing(trouble: Trouble, outcome: str) -> Record:
    """A step for a fault without actions."""
    return Record(trouble=trouble, action="none", reason=trouble.reason, rule="", outcome=outcome)
