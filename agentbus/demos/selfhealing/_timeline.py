"""The events of a run, their descriptions, and the state of each agent that follows from them. No I/O.

The timeline holds what an outside observer sees: the views and actions of each node, the entries of the shards' logs,
and the faults that the demo injected. `_fault_outcomes` analyses it. Times are seconds since the start of the run.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import Enum


class RunEventKind(Enum):
    """The kind of an event. `who` is the node that acted or observed, and `about` is the node that is affected."""

    STARTED = "started"  # the process of `who`
    UP = "up"  # `who` is ready
    ENDED = "ended"  # the process of `who`
    LINK_LOST = "link lost"  # `who` has no broker
    LINK_BACK = "link back"
    FENCED = "fenced"  # `who` found that another agent owns its shard
    REFUSED = "refused"  # the server refused a write of `who`
    SUSPECTED = "suspected"  # `who` suspects `about`
    FAILED = "failed"  # `who` believes that `about` has failed
    JOINED = "joined"  # `who` believes that `about` is there
    LEFT = "left"
    CONVICTED = "convicted"  # `who` knows of a quorum's verdict on `about`; `text` is its kind
    CLEARED = "cleared"  # `who` knows that the verdict was withdrawn
    ACTED = "acted"  # `who` did something about `about`: `text`
    REHOST_REQUESTED = "rehost requested"  # `who` has asked the demo for a new process for `about`
    CLAIMED = "claimed"  # `who` has claimed `shard`; `records` were made void
    COMMITTED = "committed"  # `who` has committed `records` of `shard`
    BROKER_DOWN = "broker down"
    BROKER_UP = "broker up"
    INJECTED = "fault"  # the demo did `text` to `about`
    LIFTED = "lifted"  # the demo has ended that fault


SENTENCES = {
    RunEventKind.STARTED: "{who} is starting",
    RunEventKind.UP: "{who} is ready",
    RunEventKind.ENDED: "the process of {who} has ended ({text})",
    RunEventKind.LINK_LOST: "{who} has lost its connection to the brokers",
    RunEventKind.LINK_BACK: "{who} is connected again",
    RunEventKind.FENCED: "{who} stops working on shard {shard}, which it no longer owns",
    RunEventKind.REFUSED: "the broker rejects an outdated result from {who} for shard {shard}",
    RunEventKind.SUSPECTED: "{who} gets no answer from {about}",
    RunEventKind.FAILED: "{who} declares {about} dead, because it does not answer",
    RunEventKind.JOINED: "{who} sees that {about} is online",
    RunEventKind.LEFT: "{who} sees that {about} has shut down",
    RunEventKind.CONVICTED: "several agents agree that {about} is {verdict}",
    RunEventKind.CLEARED: "{about} no longer counts as {verdict}",
    RunEventKind.ACTED: "{who} acts on {about}",
    RunEventKind.REHOST_REQUESTED: "{who} requests a new process for {about}",
    RunEventKind.CLAIMED: "{who} now works on shard {shard}",
    RunEventKind.COMMITTED: "{who} stores {records} scores of shard {shard}",
    RunEventKind.BROKER_DOWN: "broker {about} is down",
    RunEventKind.BROKER_UP: "broker {about} is up",
    RunEventKind.INJECTED: "the demo causes a fault in {about}",
    RunEventKind.LIFTED: "the demo ends the fault of {about}",
}
"""How the screen and the report describe each kind of event. The tables below give more specific sentences."""
FAULT_STARTS = {
    "kill": "the demo kills the process of {about}",
    "stop": "the demo freezes the process of {about}",
    "lie": "the demo makes {about} report wrong results",
    "slow": "the demo slows {about} down",
    "broker": "the demo kills the message broker {about}",
    "partition": "the demo cuts {about} off from the network",
}
FAULT_ENDS = {
    "stop": "the demo unfreezes {about}",
    "broker": "the demo has restarted the broker {about}",
    "partition": "the demo reconnects {about} to the network",
}
ACTIONS = {
    "quarantine": "{about} is quarantined: it gets no work, and its results are ignored",
    "probation": "{about} is on probation: it may work, but is not fully trusted yet",
    "rejoin": "{about} is trusted again",
    "restart": "{about} is asked to restart",
    "rehost": "the work of {about} goes to other agents",
    "shed": "{about} is given less work",
}
VERDICT_WORDS = {"lying": "reporting wrong results", "false-accuser": "accusing others falsely", "slow": "too slow"}


@dataclass(frozen=True, slots=True, kw_only=True)
class RunEvent:
    """One event of a run.

    Attributes:
        at_s: seconds since the run began.
        what: the kind of event.
        who, about: the names of nodes or brokers; empty if the event has none.
        shard: the shard's number; -1 if the event has none.
        records: how many records are affected.
        right: for a commit, whether all its scores are correct.
        top_score: for a commit, its highest score.
        text: a detail, such as the kind of a verdict.
    """

    at_s: float
    what: RunEventKind
    who: str = ""
    about: str = ""
    shard: int = -1
    records: int = 0
    right: bool = True
    top_score: float = 0.0
    text: str = ""

    def sentence(self) -> str:
        """Describe the event in plain words."""
        template = SENTENCES[self.what]
        if self.what is RunEventKind.INJECTED:
            template = f"FAULT {self.text}: {FAULT_STARTS[self.text]}"
        elif self.what is RunEventKind.LIFTED:
            template = FAULT_ENDS.get(self.text, template)
        elif self.what is RunEventKind.ACTED:
            action = self.text.partition(" (")[0]
            template = ACTIONS.get(action, "{who} applies {text} to {about}")
            if any(word in self.text for word in NOT_DONE):
                template = "{who} has not acted on {about}: {text}"
        elif self.what is RunEventKind.CLAIMED and self.records:
            template += ", and redoes {records:,} records that cannot be trusted"
        elif self.what is RunEventKind.COMMITTED and not self.right:
            template += ", some of them WRONG"
        return template.format(**asdict(self), verdict=VERDICT_WORDS.get(self.text, self.text))


@dataclass(frozen=True, slots=True, kw_only=True)
class Injection:
    """A fault that the demo has injected.

    Attributes:
        kind: its name, as on the command line.
        at_s: when it was injected.
        victims: the affected nodes, or the affected broker.
        shards: the shards that the victims held; all shards if the victim is a broker.
        lifted_s: when the demo ended the fault; None until then, and for a fault that the demo cannot end.
        healed_s: when the demo saw the fault healed; None until then.
    """

    kind: str
    at_s: float
    victims: tuple[str, ...]
    shards: tuple[int, ...]
    lifted_s: float | None = None
    healed_s: float | None = None


class RunTimeline:
    """The events of one run, in order of time.

    Args:
        nodes: the agents' nodes.

    Attributes:
        events: all events so far.
        faults: all faults so far.
    """

    def __init__(self, nodes: Sequence[str]) -> None:
        self.nodes = tuple(nodes)
        self.events: list[RunEvent] = []
        self.faults: list[Injection] = []

    def add(self, event: RunEvent) -> None:
        """Append an event, which must not be older than the last event."""
        self.events.append(event)

    def window(self, fault: Injection) -> Sequence[RunEvent]:
        """The events from a fault on, up to the next one."""
        index = self.faults.index(fault)
        later = self.faults[index + 1 : index + 2]
        first = bisect_left(self.events, fault.at_s, key=_at_s)
        last = bisect_left(self.events, later[0].at_s, key=_at_s) if later else len(self.events)
        return self.events[first:last]


def _at_s(event: RunEvent) -> float:
    return event.at_s


class State(Enum):
    """The state of an agent, as the screen and the plot show it."""

    STARTING = "starting"
    WELL = "well"
    STOPPED = "stopped"
    CUT = "cut off"
    LYING = "lying"
    SLOW = "slow"
    QUARANTINED = "quarantined"
    PROBATION = "on probation"
    DOWN = "down"


BY_FAULT = {"stop": State.STOPPED, "partition": State.CUT, "lie": State.LYING, "slow": State.SLOW}

NOT_DONE = ("(waits", "(refused:", "(failed", "(dry run", "(given up")
"""The outcomes with which the healer marks an action that it has not taken."""


@dataclass(frozen=True, slots=True)
class StateSpan:
    """A period that an agent spent in one state, in seconds since the start of the run."""

    state: State
    from_s: float
    until_s: float


def spans(timeline: RunTimeline, node: str, now_s: float) -> list[StateSpan]:
    """The states of a node from its first start until `now_s`."""
    found: list[StateSpan] = []
    state: State | None = None
    since_s = 0.0
    for event in timeline.events:
        turned = turn(state, event, node)
        if turned is None or turned is state:
            continue
        if state is not None:
            found.append(StateSpan(state, since_s, event.at_s))
        state, since_s = turned, event.at_s
    if state is not None:
        found.append(StateSpan(state, since_s, now_s))
    return found


def turn(state: State | None, event: RunEvent, node: str) -> State | None:
    """Return a node's state after an event, or None if the event does not change it."""
    match event.what:
        case RunEventKind.STARTED if event.who == node:
            return State.STARTING
        case RunEventKind.ENDED if event.who == node:
            return State.DOWN
        case RunEventKind.UP if event.who == node:
            return State.WELL
        case RunEventKind.INJECTED if event.about == node:
            return BY_FAULT.get(event.text)
        case RunEventKind.LIFTED if event.about == node and state in (State.STOPPED, State.CUT):
            return State.WELL
        case RunEventKind.ACTED if event.about == node:
            return _acted(state, event.text)
        case _:
            return None


def _acted(state: State | None, action: str) -> State | None:
    if state in (State.DOWN, State.STARTING) or any(word in action for word in NOT_DONE):
        return None
    if action.startswith("quarantine"):
        return State.QUARANTINED
    if action.startswith("probation"):
        return State.PROBATION
    if action.startswith("rejoin") and state in (State.PROBATION, State.QUARANTINED):
        return State.WELL
    return None


def rates(events: Sequence[RunEvent], node: str, bins: int, width_s: float) -> list[tuple[int, int]]:
    """Count a node's committed records, and the wrong ones among them, in `bins` intervals of `width_s` seconds."""
    counts = [[0, 0] for _ in range(bins)]
    for event in events:
        if event.what is RunEventKind.COMMITTED and node in ("", event.who):
            place = counts[min(bins - 1, int(event.at_s / width_s))]
            place[0] += event.records
            place[1] += 0 if event.right else event.records
    return [(every, wrong) for every, wrong in counts]
