"""Convert detection values to and from protobuf messages, and re-export the message types for the service."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..faults import Fault
from ..peers import PeerId
from ..wire.v1 import detection_pb2 as wire
from ..wire.v1.detection_pb2 import LoadReport, Probe, ProbeEcho, Scores
from .verdicts._model import Case, Finding, Verdict, Vote, Witness
from .watch._model import Load

__all__ = [
    "LoadReport",
    "Probe",
    "ProbeEcho",
    "Scores",
    "VoteMessage",
    "from_report",
    "from_vote",
    "to_fault",
    "to_report",
    "to_vote",
]

VoteMessage = wire.Vote

_TO_WIRE = {Finding.CONFIRMED: wire.VOTE_FINDING_CONFIRMED, Finding.DENIED: wire.VOTE_FINDING_DENIED}
_FROM_WIRE = {number: finding for finding, number in _TO_WIRE.items()}


def to_vote(vote: Vote) -> VoteMessage:
    """Encode a vote."""
    case, by = vote.case, vote.by
    return wire.Vote(
        kind=case.kind,
        accused=case.accused.name,
        accused_epoch=case.accused.epoch,
        accused_node=case.node,
        evidence=case.evidence,
        finding=_TO_WIRE.get(vote.finding, wire.VOTE_FINDING_UNSPECIFIED),
        by=by.id.name,
        by_epoch=by.id.epoch,
        by_node=by.node,
        number=vote.number,
        accuses=vote.accuses,
        undecided=vote.undecided,
        round=case.round,
    )


def from_vote(message: VoteMessage) -> Vote:
    """Decode a vote. An unrecognized finding becomes `UNKNOWN`, and is not counted."""
    return Vote(
        case=Case(
            message.kind,
            PeerId(message.accused, message.accused_epoch),
            message.accused_node,
            message.evidence,
            message.round,
        ),
        finding=_FROM_WIRE.get(message.finding, Finding.UNKNOWN),
        by=Witness(PeerId(message.by, message.by_epoch), message.by_node),
        number=message.number,
        accuses=message.accuses,
        undecided=message.undecided,
    )


def to_fault(verdict: Verdict) -> Fault:
    """Convert a verdict to the `Fault` event that the node's agents receive."""
    return Fault(
        kind=verdict.kind,
        agent=verdict.agent.name,
        node=verdict.node,
        epoch=verdict.agent.epoch,
        reason=verdict.reason,
        witnesses=verdict.witnesses,
        score=1.0,
    )


def _to_load(load: Load) -> wire.AgentLoad:
    message = wire.AgentLoad(**load._replace(behaviors=())._asdict())
    for name, messages, failures in load.behaviors:
        message.behaviors.add(name=name, messages=messages, failures=failures)
    return message


def _from_load(load: wire.AgentLoad) -> Load:
    behaviors = tuple((each.name, each.messages, each.failures) for each in load.behaviors if each.messages)
    return Load(load.agent, load.group, load.latency_s, load.error_rate, load.queued, load.messages, behaviors)


def to_report(who: Witness, lag_s: float, loads: Sequence[Load], resting: Mapping[str, int]) -> LoadReport:
    """Encode a node's load report. `resting` is the number of unlisted idle agents in each group."""
    return LoadReport(
        node=who.node,
        epoch=who.id.epoch,
        by=who.id.name,
        lag_s=lag_s,
        agents=[_to_load(load) for load in loads],
        resting=resting,
    )


def from_report(report: LoadReport) -> tuple[Witness, list[Load]]:
    """Decode a load report into the reporting agent and the loads of its node's agents."""
    loads = [_from_load(load) for load in report.agents]
    return Witness(PeerId(report.by, report.epoch), report.node), loads
