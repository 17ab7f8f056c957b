"""Convert healing values to and from protobuf messages, and re-export the message types for the service."""

from __future__ import annotations

from collections.abc import Iterable

from ..faults import Fault
from ..peers import Standing
from ..wire.v1 import healing_pb2 as wire
from ..wire.v1.healing_pb2 import (
    AgentCopiesQuery,
    AgentCopiesReport,
    AgentStanding,
    HealingAction,
    PlanReply,
    PlanRequest,
    RehostRequest,
    RestartRequest,
    Standings,
    StandingsRequest,
    StandingTold,
)
from ._diagnosis import BehaviorRecord, Copies, CopyRecord
from ._model import Belief, Life, Perform, Record, Trouble

__all__ = [
    "AgentStanding",
    "AgentCopiesQuery",
    "AgentCopiesReport",
    "from_copies",
    "to_copy",
    "HealingAction",
    "PlanReply",
    "PlanRequest",
    "RehostRequest",
    "RestartRequest",
    "StandingTold",
    "Standings",
    "StandingsRequest",
    "from_belief",
    "from_fault",
    "from_restart",
    "to_action",
    "to_belief",
    "to_rehost",
    "to_restart",
]

MAX_TEXT = 1000
"""The maximum number of characters of a string that are forwarded."""
MAX_WITNESSES = 64

_TO_WIRE = {
    Standing.TRUSTED: wire.STANDING_KIND_TRUSTED,
    Standing.PROBATION: wire.STANDING_KIND_PROBATION,
    Standing.QUARANTINED: wire.STANDING_KIND_QUARANTINED,
}
_FROM_WIRE = {kind: standing for standing, kind in _TO_WIRE.items()}


def from_fault(fault: Fault) -> Trouble:
    """Convert a `Fault` event to a `Trouble`."""
    return Trouble(
        kind=fault.kind,
        life=Life(fault.agent, fault.node, fault.epoch),
        reason=fault.reason[:MAX_TEXT],
        witnesses=_distinct(fault.witnesses),
        score=fault.score,
        recovered=fault.recovered,
    )


def to_action(record: Record, by: str, by_epoch: int) -> HealingAction:
    """Encode a log record as an event."""
    trouble, life = record.trouble, record.trouble.life
    return HealingAction(
        fault=trouble.id,
        kind=trouble.kind,
        agent=life.agent,
        node=life.node,
        epoch=life.epoch,
        action=record.action,
        reason=record.reason[:MAX_TEXT],
        rule=record.rule,
        witnesses=trouble.witnesses,
        outcome=record.outcome[:MAX_TEXT],
        by=by,
        by_epoch=by_epoch,
        target=record.target,
        latency_s=record.latency_s,
    )


def to_belief(belief: Belief, now: float) -> AgentStanding:
    """Encode a standing. Times are sent as remaining seconds, because the clocks of nodes differ."""
    return AgentStanding(
        agent=belief.life.agent,
        node=belief.life.node,
        epoch=belief.life.epoch,
        standing=_TO_WIRE[belief.standing],
        kind=belief.kind,
        reason=belief.reason[:MAX_TEXT],
        left_s=max(0.0, belief.until_s - now) if belief.until_s is not None else 0.0,
        shed=belief.shed,
    )


def from_belief(told: AgentStanding, now: float, longest_s: float) -> Belief | None:
    """Decode a standing, or return None if it is invalid or means full trust.

    A probation is capped at `longest_s`.
    """
    standing = _FROM_WIRE.get(told.standing)
    if standing is None or standing is Standing.TRUSTED:
        return None
    ends = standing is Standing.PROBATION
    left_s = min(longest_s, max(0.0, told.left_s)) if told.left_s == told.left_s else 0.0
    return Belief(
        life=Life(told.agent, told.node, told.epoch),
        standing=standing,
        kind=told.kind,
        reason=told.reason[:MAX_TEXT],
        until_s=now + left_s if ends else None,
        shed=min(1.0, max(0.0, told.shed)) if ends and told.shed == told.shed else 0.0,
        since_s=now,
    )


def to_restart(perform: Perform, by: str, by_epoch: int) -> RestartRequest:
    """Build the restart request for the accused agent's node."""
    trouble, life = perform.trouble, perform.trouble.life
    return RestartRequest(
        fault=trouble.id,
        kind=trouble.kind,
        agent=life.agent,
        node=life.node,
        epoch=life.epoch,
        reason=trouble.reason[:MAX_TEXT],
        witnesses=trouble.witnesses,
        by=by,
        by_epoch=by_epoch,
    )


def from_restart(request: RestartRequest) -> Trouble:
    """Return the fault that caused the request."""
    return Trouble(
        kind=request.kind,
        life=Life(request.agent, request.node, request.epoch),
        reason=request.reason[:MAX_TEXT],
        witnesses=_distinct(request.witnesses),
    )


def to_rehost(perform: Perform, by: str, by_epoch: int) -> RehostRequest:
    """Build the request for the node that takes over."""
    life = perform.trouble.life
    return RehostRequest(
        fault=perform.trouble.id,
        agent=life.agent,
        node=life.node,
        epoch=life.epoch,
        reason=perform.trouble.reason[:MAX_TEXT],
        target=perform.target,
        by=by,
        by_epoch=by_epoch,
    )


def _distinct(witnesses: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(witnesses)))[:MAX_WITNESSES]


def to_copy(record: CopyRecord, now: float) -> AgentCopiesReport.Copy:
    """Encode the record of one agent."""
    behaviors = {name: AgentCopiesReport.Behavior(**each._asdict()) for name, each in record.behaviors.items()}
    return AgentCopiesReport.Copy(behaviors=behaviors, restarted_ago_s=now - record.restarted_s)


def from_copies(report: AgentCopiesReport, now: float) -> Copies:
    """Decode the records of a node's agents."""

    def decode(copy: AgentCopiesReport.Copy) -> CopyRecord:
        items = copy.behaviors.items()
        behaviors = {
            name: BehaviorRecord(each.handled, each.failed, each.longest_s, each.hangs) for name, each in items
        }
        return CopyRecord(behaviors, now - copy.restarted_ago_s)

    return {(name, report.by_epoch): decode(copy) for name, copy in report.copies.items()}
