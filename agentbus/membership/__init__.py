"""Cluster membership and failure detection. The nodes use the SWIM protocol, with its Lifeguard extensions, to find out
which nodes are alive. Each node regularly *probes* another node by sending a ping and waiting for an acknowledgement
(*ack*). A node that does not answer is *suspected*. Unless the suspected node announces within the *suspicion timeout*
that it is alive, it is declared failed.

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
