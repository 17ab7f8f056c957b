"""Explains why a node that has started cannot take work."""

from __future__ import annotations

from collections.abc import Iterable

from ..errors import Unauthorized
from ..messaging._bus import Bus
from ..transports._extensions import extensions_of
from ._clock_check import ClockCheck
from ._lifecycle._agent_runner import AgentRunner
from ._lifecycle._singleton_runner import SingletonRunner
from ._node_identity_interface import IDENTITY_EXPIRED, NodeIdentity
from ._problem_reporter import ProblemReporter


def why_not_ready(bus: Bus, identity: NodeIdentity | None, runners: Iterable[AgentRunner]) -> str:
    """Return the reason, or an empty string. It quotes no errors, because ``/readyz`` needs no authentication."""
    if bus.transport.connected:
        return bus.shared(ClockCheck).problem or signing_problem(bus) or _halted_voter(bus) or _idle_agents(runners)
    if getattr(identity, "expired", False):
        return IDENTITY_EXPIRED
    if extensions_of(bus.transport).refusal is not None:
        return "the broker refuses the node's identity"
    return extensions_of(bus.transport).last_rejection or "the broker is not reachable"


def signing_problem(bus: Bus) -> str:
    """Return why the node cannot sign messages, or an empty string if it can."""
    try:
        if bus.guard is not None:
            bus.guard.vouch(bus.node)
    except Unauthorized:
        return "the node's identity is not valid at the time that its clock shows"
    return ""


def _halted_voter(bus: Bus) -> str:
    for problem in bus.shared(ProblemReporter).current():
        if problem.kind == "forked":
            return f"the voter {problem.agent!r} has stopped, because its log has forked"
    return ""


def _idle_agents(runners: Iterable[AgentRunner]) -> str:
    agents = [each for each in runners if not each.agent.__agentbus_service__]
    if failing := [each.name for each in agents if isinstance(each, SingletonRunner) and each.cannot_take_over]:
        return f"the singleton {failing[0]!r} could not start on this node"
    for each in agents:
        if each.waits_out_outage:
            return f"the agent {each.name!r} keeps restarting because of an outage"
        if each.gate is not None and each.running:
            return f"the agent {each.name!r} {each.gate.activity}"
    return ""
