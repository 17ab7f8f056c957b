"""The shared knowledge of a team, with a copy on each node: notes and counters that merge, spread by gossip.

* `Blackboard`: the agent; host one on each node, under the team's name; docs/guides/blackboard.md
* `Seat`, `Watch`: the access of a policy, as long as it shares its knowledge
* `Board`, `Note`, `Tally`, `Stamp`: the state, without a network: join-semilattices; pure
* `Gossip`: decides which messages to send; pure
"""

from __future__ import annotations

from ._codec import BoardStatusRequest
from ._config import BlackboardConfig, lan, local, wan
from ._crdt import Board, Note, Stamp, Tally, Value
from ._machine import Gossip
from ._model import Status
from ._policy_access import Seat, Watch
from ._service import Blackboard

__all__ = [
    "Blackboard",
    "BlackboardConfig",
    "Board",
    "BoardStatusRequest",
    "Gossip",
    "Note",
    "Seat",
    "Stamp",
    "Status",
    "Tally",
    "Value",
    "Watch",
    "lan",
    "local",
    "wan",
]
