"""Cluster membership and failure detection by SWIM with Lifeguard.

Use ``Node(url, agents=[Membership(lan()), ...])``. The node's `peers` then include the agents of all nodes in the realm
that host a `Membership`. The node's agents receive `PeerEvent` and `Fault` (see `agentbus.faults`) on the topic
``{node}``. `Swim` is the protocol's state machine, for use in simulations.
"""

from __future__ import annotations

from ._config import MembershipConfig, lan, local, wan
from ._machine import Swim
from ._model import Broadcast, Send
from ._service import Membership

__all__ = ["Broadcast", "Membership", "MembershipConfig", "Send", "Swim", "lan", "local", "wan"]
