"""Turns that outlive their process: the answers of ``@rpc(..., durable=True)``.

Each part of the answer, and the result of each step, is written to a journal in the realm's storage. If the process of
a turn dies, another one that hosts the agent runs the handler again from its start. What the journal has is not done
again.

* `step_in_pieces`: a step whose result comes bit by bit
* `lasting_id`: an id for a request that is answered once, whichever process makes it
* `sub_turn`: the same for a request that is cancelled with the turn that has made it
* `TurnInterrupted`, `TurnLost`, `TurnNotFound`: their errors

`Node.follow`, `Node.cancel` and `Context.step` do the rest.
"""

from __future__ import annotations

from ._context import lasting_id, step_in_pieces, sub_turn
from ._model import TurnInterrupted, TurnLost, TurnNotFound

__all__ = ["TurnInterrupted", "TurnLost", "TurnNotFound", "lasting_id", "step_in_pieces", "sub_turn"]
