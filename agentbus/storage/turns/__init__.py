"""Durable turns, which implement ``@rpc(..., durable=True)``. A *turn* is one execution of a handler for one request. A
*durable* turn stores its progress in a *journal* on the broker, so that another process can continue the turn if the
first process dies. A *step* is a function call whose result is stored in the journal (see `Context.step`).

Each chunk of the reply and the result of each step are written to a journal in the realm's storage. If the process
dies, another process that hosts the agent runs the handler again from the start. Work that is in the journal is not
repeated.

* `step_in_pieces` runs a step that streams its result.
* `lasting_id` returns an id for a request that is answered only once, whichever process sends it.
* `sub_turn` does the same for a request that is cancelled together with the turn that sent it.
* `TurnState` is the result of `Node.turn_state`.
* `TurnCancelled`, `TurnInterrupted`, `TurnLost` and `TurnNotFound` are the errors of durable turns.

See also `Node.follow`, `Node.cancel` and `Context.step`.
"""

from __future__ import annotations

from ...errors import TurnCancelled
from ._model import TurnInterrupted, TurnLost, TurnNotFound, TurnState
from ._replaying_context import lasting_id, step_in_pieces, sub_turn

__all__ = [
    "TurnCancelled",
    "TurnInterrupted",
    "TurnLost",
    "TurnNotFound",
    "TurnState",
    "lasting_id",
    "step_in_pieces",
    "sub_turn",
]
