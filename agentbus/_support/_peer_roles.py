"""Reads an agent's role in self-healing from the tags that its node sends."""

from __future__ import annotations

from ..peers import Peer

ROLE, GROUPS = "agentbus.role", "agentbus.groups"
SERVICES = ("membership", "detection", "healer")


def groups_of(peer: Peer) -> list[str]:
    """Return the queue groups and durable names through which an agent shares work with other agents."""
    return peer.tags.get(GROUPS, "").split()


def is_service(peer: Peer) -> bool:
    """Return whether an agent is one of the services of self-healing."""
    return peer.tags.get(ROLE) == "service"


def fails_over(peer: Peer) -> bool:
    """Return whether an agent is a singleton, which a standby takes over."""
    return peer.tags.get(ROLE) == "singleton"
