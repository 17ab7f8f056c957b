"""Shared state for a team of agents. A blackboard, or *board*, holds *notes* (values stored under string keys) and
counters. Each node has its own copy of the board, and the nodes pass changes on to one another (gossip). Notes and
counters are conflict-free replicated data types (CRDTs), so the copies converge. A board stores two kinds of *item*,
also called *entries*: a `Note` for each key, and a `Tally` for each node's part of a counter.

* `Blackboard` is the agent. Host one on each node, under the team's name. See docs/guides/gossip.md.
* `Seat` gives an agent access to the board. `Watch` follows changes.
* `Board`, `Note`, `Tally` and `Stamp` are the mergeable state (join-semilattices), and need no network.
* `Gossip` is the state machine that decides which messages to send.

`_writer_ids` transfers the tallies of a stopped board to a later board, `_shared_tallies` bounds the tallies of crashed
boards, and `_retirement` keeps deleted notes deleted.
"""

from __future__ import annotations

from ._codec import BoardStatusRequest
from ._config import BlackboardConfig, lan, local, wan
from ._crdt import Board, Note, Stamp, Tally, Value
from ._machine import Gossip
from ._model import Status
from ._policy_board_access import Seat, Watch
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
