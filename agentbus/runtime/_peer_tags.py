"""The tags with which a node tells the other nodes what self-healing needs to know about an agent."""

from __future__ import annotations

from .._support._peer_roles import GROUPS, ROLE
from ..agents._agent import Agent, is_singleton
from ..agents._instance_behaviors import definition_of


def tags_of(agent: Agent, name: str) -> dict[str, str]:
    """Return the tags of an agent. Most agents have none."""
    if agent.__agentbus_service__:
        return {ROLE: "service"}
    if is_singleton(agent):  # Any other checkpointed agent may have no standby, so a healer must still rehost it.
        return {ROLE: "singleton"}
    groups = {spec.durable or spec.queue or "" for spec in definition_of(agent).behaviors.on} - {""}
    return {GROUPS: " ".join(sorted(group.replace("{agent}", name) for group in groups))} if groups else {}
