"""Record the events of a run on its timeline, from the child processes and from the events that the nodes publish."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Protocol

from agentbus import Agent, Context, on
from agentbus.faults import (
    PEER_EVENT_KIND_FAILED,
    PEER_EVENT_KIND_JOINED,
    PEER_EVENT_KIND_LEFT,
    PEER_EVENT_KIND_REJOINED,
    PEER_EVENT_KIND_SUSPECTED,
    Fault,
    PeerEvent,
)
from agentbus.healing._codec import HealingAction

from ._timeline import Injection, RunEvent, RunEventKind, RunTimeline, State, turn

LOOK_S = 0.1
"""The polling interval of `RunRecorder.until`, in seconds."""

FENCED = ("has it", "it is gone", "ended")
"""The endings of the logged reasons for which a worker releases a shard involuntarily."""


class HealingScreen(Protocol):
    """Displays the events of a run."""

    def show(self, recorder: RunRecorder, event: RunEvent) -> None:
        """Display a new event."""
        ...


class RunRecorder:
    """Timestamps the events of a run, and tracks the state of each agent and the owner of each shard.

    Args:
        nodes: the names of the agents' nodes.
        screen: displays each event.

    Attributes:
        timeline: the events so far.
        states: the current state of each agent.
        closed: whether the run is over, so that the events of the shutdown are ignored.
    """

    def __init__(self, nodes: tuple[str, ...], screen: HealingScreen) -> None:
        self.timeline = RunTimeline(nodes)
        self._screen = screen
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._holders: dict[int, str] = {}
        self.closed = False
        self.states = dict.fromkeys(nodes, State.DOWN)

    def now(self) -> float:
        """Seconds since the run began."""
        return self._loop.time() - self._began_s

    @property
    def holders(self) -> Mapping[int, str]:
        """The agent that last claimed each shard."""
        return self._holders

    def add(self, what: RunEventKind, **facts: Any) -> None:
        """Record an event that happens now."""
        if self.closed:
            return
        event = RunEvent(at_s=self.now(), what=what, **facts)
        if what is RunEventKind.CLAIMED:
            self._holders[event.shard] = event.who
        for node in {event.who, event.about} & self.states.keys():
            self.states[node] = turn(self.states[node], event, node) or self.states[node]
        self.timeline.add(event)
        self._screen.show(self, event)

    def inject(self, fault: Injection) -> None:
        """Record the start of a fault."""
        self.timeline.faults.append(fault)
        for victim in fault.victims:
            self.add(RunEventKind.INJECTED, about=victim, text=fault.kind)

    def lift(self, fault: Injection) -> Injection:
        """Record that the demo has ended a fault, and return the updated fault."""
        place = self.timeline.faults.index(fault)
        lifted = self.timeline.faults[place] = replace(fault, lifted_s=self.now())
        for victim in fault.victims:
            self.add(RunEventKind.LIFTED, about=victim, text=fault.kind)
        return lifted

    def heal(self, fault: Injection) -> None:
        """Record that a fault is healed."""
        self.timeline.faults[self.timeline.faults.index(fault)] = replace(fault, healed_s=self.now())

    def hear(self, name: str, facts: Mapping[str, Any]) -> None:
        """Record a message from a child process, or its start or exit."""
        match facts["word"]:
            case "started":
                self.add(RunEventKind.STARTED, who=name)
            case "ended":
                self.add(RunEventKind.ENDED, who=name, text=_status(int(facts["status"])))
            case "up":
                self.add(RunEventKind.UP, who=name)
            case "link":
                self.add(RunEventKind.LINK_BACK if facts["connected"] else RunEventKind.LINK_LOST, who=name)
            case "rehost":
                self.add(RunEventKind.REHOST_REQUESTED, who=name, about=str(facts["node"]))
            case "refused":
                self.add(RunEventKind.REFUSED, who=name, shard=int(facts["shard"]))
            case "put down" if str(facts["reason"]).endswith(FENCED):
                self.add(RunEventKind.FENCED, who=name, shard=int(facts["shard"]), text=str(facts["reason"]))
            case _:
                pass

    async def until(self, condition: Callable[[], object], timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for a condition, and return whether it holds."""
        until_s = self._loop.time() + timeout_s
        while not condition():
            if self._loop.time() >= until_s:
                return False
            await asyncio.sleep(LOOK_S)
        return True


def _status(status: int) -> str:
    return f"signal {-status}" if status < 0 else f"status {status}"


BELIEFS = {
    PEER_EVENT_KIND_SUSPECTED: RunEventKind.SUSPECTED,
    PEER_EVENT_KIND_FAILED: RunEventKind.FAILED,
    PEER_EVENT_KIND_JOINED: RunEventKind.JOINED,
    PEER_EVENT_KIND_REJOINED: RunEventKind.JOINED,
    PEER_EVENT_KIND_LEFT: RunEventKind.LEFT,
}


class HealingObserver(Agent):
    """Records the membership events, verdicts and healing actions of all nodes, without taking part."""

    def __init__(self, recorder: RunRecorder) -> None:
        self.recorder = recorder
        self.epochs: dict[str, int] = {}  # the newest epoch of each node

    @on(PeerEvent)
    async def belief(self, event: PeerEvent, ctx: Context) -> None:
        """Record a change in one node's view of another node."""
        self.epochs[event.node] = max(event.epoch, self.epochs.get(event.node, 0))
        what = BELIEFS.get(event.kind)
        if what is not None and event.node != ctx.topic:
            self.recorder.add(what, who=ctx.topic, about=event.node, text=event.reason)

    @on(Fault)
    async def verdict(self, fault: Fault, ctx: Context) -> None:
        """Record a verdict. Failed nodes are skipped here, because `belief` records them."""
        if fault.kind != "failed":
            what = RunEventKind.CLEARED if fault.recovered else RunEventKind.CONVICTED
            self.recorder.add(what, who=ctx.topic, about=fault.node, text=fault.kind)

    @on(HealingAction)
    async def healing(self, action: HealingAction, ctx: Context) -> None:
        """Record a healing action, unless it does nothing or concerns an earlier epoch of the node."""
        if action.action != "none" and action.epoch >= self.epochs.get(action.node, 0):
            text = f"{action.action} ({action.outcome})" if action.outcome else action.action
            self.recorder.add(RunEventKind.ACTED, who=action.by, about=action.node, text=text)
