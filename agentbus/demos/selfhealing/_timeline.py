"""What happened, in order: the events of a run, and what follows from them for each fault. Pure.

A timeline knows what somebody outside saw: what each agent's node believed and did, what stood in the shards' logs,
what the demo did to the processes. `outcome` says what it means. Times are seconds since the run began.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import Enum


class RunEventKind(Enum):
    """What an event tells. `who` did it or came to know it, `about` whom."""

    STARTED = "started"  # the process of `who`
    UP = "up"  # `who` is hosted and at work
    ENDED = "ended"  # the process of `who`
    LINK_LOST = "link lost"  # `who` has no broker
    LINK_BACK = "link back"
    FENCED = "fenced"  # `who` found that a shard is another's
    REFUSED = "refused"  # the server refused a write of `who`
    SUSPECTED = "suspected"  # `who` suspects `about`
    FAILED = "failed"  # `who` believes that `about` has failed
    JOINED = "joined"  # `who` believes that `about` is there
    LEFT = "left"
    CONVICTED = "convicted"  # `who` knows of a quorum's verdict on `about`; `text` is its kind
    CLEARED = "cleared"  # ... that it is over
    ACTED = "acted"  # `who` did something about `about`: `text`
    CLAIMED = "claimed"  # `who` has claimed `shard`; `records` were made void
    COMMITTED = "committed"  # `who` has committed `records` of `shard`
    BROKER_DOWN = "broker down"
    BROKER_UP = "broker up"
    INJECTED = "fault"  # the demo did `text` to `about`
    LIFTED = "lifted"  # ... and has ended it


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
    "restart": "{about} is told to restart",
    "rehost": "the work of {about} goes to other agents",
    "shed": "{about} is given less work",
}
VERDICT_WORDS = {"lying": "reporting wrong results", "false-accuser": "accusing others falsely", "slow": "too slow"}


@dataclass(frozen=True, slots=True, kw_only=True)
class RunEvent:
    """One thing that happened.

    Attributes:
        at_s: seconds since the run began.
        what: what.
        who, about: names of nodes, or of brokers; empty: nobody.
        shard: number; -1: none.
        records: how many it concerns.
        right: for a commit, whether all of its scores are the plain loop's.
        text: for people; for a verdict its kind.
    """

    at_s: float
    what: RunEventKind
    who: str = ""
    about: str = ""
    shard: int = -1
    records: int = 0
    right: bool = True
    text: str = ""

    def sentence(self) -> str:
        """What happened, for people."""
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
    """A fault that the demo has made.

    Attributes:
        kind: its name, as on the command line.
        at_s: when.
        victims: the nodes, or the broker, that it was done to.
        shards: those that the victims held; all, if it was done to a broker.
        lifted_s: when the demo ended it; None: not yet, or it can't be.
        healed_s: when the demo saw it healed; None: not yet.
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
        events: all so far.
        faults: all so far.
    """

    def __init__(self, nodes: Sequence[str]) -> None:
        self.nodes = tuple(nodes)
        self.events: list[RunEvent] = []
        self.faults: list[Injection] = []

    def add(self, event: RunEvent) -> None:
        """Notes one more; it is not before the last."""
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
    """What an agent is in."""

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
"""What healing says of an action that it has not taken."""


@dataclass(frozen=True, slots=True)
class Span:
    """A state, from when to when, in seconds since the run began."""

    state: State
    from_s: float
    until_s: float


def spans(timeline: RunTimeline, node: str, now_s: float) -> list[Span]:
    """The states of a node from its first start until `now_s`."""
    found: list[Span] = []
    state: State | None = None
    since_s = 0.0
    for event in timeline.events:
        turned = turn(state, event, node)
        if turned is None or turned is state:
            continue
        if state is not None:
            found.append(Span(state, since_s, event.at_s))
        state, since_s = turned, event.at_s
    if state is not None:
        found.append(Span(state, since_s, now_s))
    return found


def turn(state: State | None, event: RunEvent, node: str) -> State | None:
    """The state after an event; None for one that changes nothing."""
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
    """Records that a node committed in each of `bins` intervals of `width_s` seconds: all, and wrong ones."""
    counts = [[0, 0] for _ in range(bins)]
    for event in events:
        if event.what is RunEventKind.COMMITTED and node in ("", event.who):
            place = counts[min(bins - 1, int(event.at_s / width_s))]
            place[0] += event.records
            place[1] += 0 if event.right else event.records
    return [(every, wrong) for every, wrong in counts]
