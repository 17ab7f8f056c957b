"""The tags with which a node tells the other nodes what self-healing needs to know about an agent."""

from __future__ import annotations

from ..agents._agent import Agent, is_singleton
from ..peers import Peer

_ROLE, _GROUPS = "agentbus.role", "agentbus.groups"
_SERVICES = ("membership", "detection", "healer")


def tags_of(agent: Agent, name: str) -> dict[str, str]:
    """Return the tags of an agent. Most agents have none."""
    if agent.__agentbus_service__:
        return {} if name in _SERVICES else {_ROLE: "service"}
    if is_singleton(agent):
        return {_ROLE: "singleton"}
    groups = {spec.durable or spec.queue or "" for spec in type(agent).behaviors.on} - {""}
    return {_GROUPS: " ".join(sorted(group.replace("{agent}", name) for group in groups))} if groups else {}


def groups_of(peer: Peer) -> list[str]:
    """Return the queue groups and durable names through which an agent shares work with other agents."""
    return peer.tags.get(_GROUPS, "").split()


def is_service(peer: Peer) -> bool:
    """Return whether an agent is one of the services of self-healing. Earlier releases send no tags."""
    by_name = peer.id.name in _SERVICES and all(name.startswith("agentbus.") for name in peer.answers)
    return by_name or peer.tags.get(_ROLE) == "service"


def fails_over(peer: Peer) -> bool:
    """Return whether an agent is a singleton, which a standby takes over."""
    return peer.tags.get(_ROLE) == "singleton"
