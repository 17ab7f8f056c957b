"""Tells which nodes and agents are alive, by SWIM with Lifeguard.

Use ``Node(url, agents=[Membership(lan()), ...])``. Then the node's `peers` are the agents of all nodes of the realm
that host a `Membership`, and its agents hear `PeerEvent` and `Fault` on the topic ``{node}`` (`agentbus.faults`).
`Swim` is the protocol's state machine, for simulations.
"""

from __future__ import annotations

from ._config import MembershipConfig, lan, local, wan
from ._machine import Swim
from ._model import Broadcast, Send
from ._service import Membership

__all__ = ["Broadcast", "Membership", "MembershipConfig", "Send", "Swim", "lan", "local", "wan"]
