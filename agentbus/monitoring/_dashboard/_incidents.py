"""Follow each node's faults from detection through agreement to healing. This module does no I/O.

Every node publishes its own findings, so equal reports are merged into one step that counts its reporters.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from dataclasses import dataclass, field
from typing import Literal

from ... import faults
from ...faults import Fault, PeerEvent
from ...healing._codec import HealingAction
from ._history_index import put_newest

Stage = Literal["injected", "detected", "agreed", "healing", "healed"]

MERGE_S = 20.0
"""Equal reports within this time are one step."""
SUSPICION_S = 3.0
"""A suspicion is removed if its node answers this much later. No event reports a refutation."""
SHOWN_S = 900.0
"""How long a node's steps are shown after the last of them."""
BACK_S = 5.0
"""A failed node counts as healed if it answers this long after its last step."""
MAX_STEPS = 8
MAX_NODES = 2000


@dataclass(slots=True)
class IncidentStep:
    at_s: float
    stage: Stage
    text: str
    epoch: int
    by: set[str]


@dataclass(slots=True)
class Incident:
    """The recent steps of one node.

    Attributes:
        stage, epoch: The current stage, and the run of the node that it concerns.
        kind, reason, since_s: The fault that was agreed on.
    """

    stage: Stage = "healed"
    epoch: int = 0
    kind: str = ""
    reason: str = ""
    since_s: float = 0.0
    steps: deque[IncidentStep] = field(default_factory=lambda: deque(maxlen=MAX_STEPS))

    @property
    def open(self) -> bool:
        """Whether a fault was agreed on and is not healed."""
        return self.stage in ("agreed", "healing")


class Incidents:
    """The incidents of all nodes, by name. The `retired` nodes will not return, so they have none."""

    def __init__(self, retired: Container[str] = ()) -> None:
        self._retired = retired
        self.nodes: dict[str, Incident] = {}

    def on_peer(self, event: PeerEvent, by: str, at_s: float) -> None:
        known = self.nodes.get(event.node)
        if event.kind == faults.PEER_EVENT_KIND_SUSPECTED:
            self.step(event.node, "detected", "silent", by, at_s, event.epoch)
        elif event.kind == faults.PEER_EVENT_KIND_FAILED:
            self.on_fault(Fault(kind=faults.FAILED, node=event.node, epoch=event.epoch, reason=event.reason), by, at_s)
        elif known is None or event.kind == faults.PEER_EVENT_KIND_LEFT:
            return
        elif known.open and 0 < known.epoch < event.epoch:
            self.step(event.node, "healed", "runs again after a restart", by, at_s, event.epoch)
        elif known.open and known.kind == faults.FAILED and event.kind == faults.PEER_EVENT_KIND_REJOINED:
            self.step(event.node, "healed", "answers again", by, at_s, event.epoch)

    def on_fault(self, fault: Fault, by: str, at_s: float) -> None:
        if fault.recovered:
            if (known := self.nodes.get(fault.node)) is not None and known.open and known.kind == fault.kind:
                self.step(fault.node, "healed", f"not {fault.kind} any more", by, at_s, fault.epoch)
            return
        if fault.kind != faults.FAILED and fault.witnesses:
            witnesses = ", ".join(sorted(fault.witnesses)[:3])
            known = self.nodes.get(fault.node)
            if known is None or not known.open:
                self.step(fault.node, "detected", f"by {witnesses}", by, at_s, fault.epoch)
        who = f"{fault.agent} is " if fault.agent not in ("", fault.node) else ""
        if incident := self.step(fault.node, "agreed", who + fault.kind, by, at_s, fault.epoch):
            incident.kind, incident.reason = fault.kind[:100], fault.reason[:1000]

    def on_action(self, action: HealingAction, _by: str, at_s: float) -> None:
        if action.action == "none" or (action.action, action.kind) == ("report", "stuck"):  # That has its own problem.
            return
        known = self.nodes.get(action.node)
        if action.action in ("cancel", "restart-agent"):  # No later event reports the end of these remedies.
            stage = "healing" if known is not None and known.open else "healed"
            self.step(action.node, stage, f"{action.action} {action.agent}", action.by, at_s, action.epoch)
            return
        over = action.action in ("probation", "rejoin")
        if over and (known is None or not known.steps):
            return
        text = f"{action.action} on {action.target}" if action.target else action.action
        text += f" ({action.outcome})" if action.outcome.startswith(("failed", "not restarted")) else ""
        incident = self.step(action.node, "healed" if over else "healing", text, action.by, at_s, action.epoch)
        if incident is not None and not over:
            incident.kind, incident.reason = action.kind[:100], action.reason[:1000]

    def step(self, node: str, stage: Stage, text: str, by: str, at_s: float, epoch: int = 0) -> Incident | None:
        """Add a report. Return the node's incident if the report is new and concerns its current run."""
        if node in self._retired:
            return None
        incident, text = self.nodes.get(node) or Incident(), text[:200]
        for step in reversed(incident.steps):
            if step.stage == "injected":
                break  # Earlier steps belong to an earlier fault.
            if (step.stage, step.text, step.epoch) == (stage, text, epoch) and abs(at_s - step.at_s) < MERGE_S:
                if len(step.by) < MAX_NODES:
                    step.by.add(by)
                return None
        incident.steps.append(IncidentStep(at_s, stage, text, epoch, {by}))
        put_newest(self.nodes, node, incident, MAX_NODES)
        if 0 < epoch < incident.epoch or (incident.open and stage in ("injected", "detected")):
            return None
        if not incident.open:
            incident.since_s = at_s
        incident.stage, incident.epoch = stage, max(epoch, incident.epoch)
        return incident

    def review(self, answering: set[tuple[str, int]], now_s: float) -> None:
        """End the incidents that a round of discovery has disproved, and forget old incidents."""
        epochs = dict(sorted(answering))
        for node, incident in list(self.nodes.items()):
            quiet_s, epoch = now_s - incident.steps[-1].at_s, epochs.get(node, 0)
            if node in self._retired or (quiet_s > SHOWN_S and not (incident.open and epoch)):
                del self.nodes[node]
            elif incident.open and 0 < incident.epoch < epoch:
                self.step(node, "healed", "runs again after a restart", "", now_s, epoch)
            elif epoch and incident.open and incident.kind == faults.FAILED and quiet_s > BACK_S:
                self.step(node, "healed", "answers again", "", now_s, epoch)
            elif epoch and not incident.open and incident.steps[-1].stage == "detected" and quiet_s > SUSPICION_S:
                incident.steps.pop()
                left = incident.steps
                incident.stage = "injected" if left and left[-1].stage == "injected" else "healed"
                if not left:
                    del self.nodes[node]
