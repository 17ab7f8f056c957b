"""The events `PeerEvent` and `Fault`, with which capabilities report faults to one another.

A capability publishes them on the topic of its own node, with ``ctx.publish(fault, topic=ctx.node)``. The agents of
that node subscribe with ``@on(Fault, topic="{node}")``. Capabilities therefore do not depend on one another. Any member
can publish on that topic, so the self-healing services accept only the events that their own node has signed. This
module lists the kinds of faults that agentbus reports. An application may add its own kinds.
"""

from __future__ import annotations

from .wire.v1.faults_pb2 import (
    PEER_EVENT_KIND_FAILED,
    PEER_EVENT_KIND_JOINED,
    PEER_EVENT_KIND_LEFT,
    PEER_EVENT_KIND_REJOINED,
    PEER_EVENT_KIND_SUSPECTED,
    Fault,
    PeerEvent,
    PeerEventKind,
)

__all__ = [
    "ERRING",
    "FAILED",
    "FALSE_ACCUSER",
    "LEFT_OUT",
    "LYING",
    "MISBEHAVING",
    "OVERLOADED",
    "PEER_EVENT_KIND_FAILED",
    "PEER_EVENT_KIND_JOINED",
    "PEER_EVENT_KIND_LEFT",
    "PEER_EVENT_KIND_REJOINED",
    "PEER_EVENT_KIND_SUSPECTED",
    "SILENT",
    "SLOW",
    "Fault",
    "PeerEvent",
    "PeerEventKind",
]

FAILED = "failed"
"""A node that the membership service has declared failed, because it does not respond."""
LYING = "lying"
"""An agent whose replies differ from the replies of other agents for the same work."""
SLOW = "slow"
"""An agent that is much slower than the other agents in the fleet (all nodes that take part in detection)."""
ERRING = "erring"
"""An agent whose handlers fail much more often than the handlers of other agents."""
OVERLOADED = "overloaded"
"""An agent whose mailboxes are filling up."""
LEFT_OUT = "left-out"
"""An agent in federated learning whose model updates are rejected or unusable, round after round."""
SILENT = "silent"
"""A live node whose detection service sends nothing."""
FALSE_ACCUSER = "false-accuser"
"""A node whose accusations other nodes have repeatedly refuted."""
MISBEHAVING = "misbehaving"
"""A node whose messages are ignored, because it sends too many messages, signs invalid messages, or fails jobs that it
accepted.
"""
