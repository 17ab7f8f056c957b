"""Durable turns, which implement ``@rpc(..., durable=True)``. A *turn* is one execution of a handler for one request. A
*durable* turn stores its progress in a *journal* on the broker, so that another process can continue the turn if the
first process dies. A *step* is a function call whose result is stored in the journal (see `Context.step`).

Each chunk of the reply and the result of each step are written to a journal in the realm's storage. If the process
dies, another process that hosts the agent runs the handler again from the start. Work that is in the journal is not
repeated.

* `step_in_pieces` runs a step that streams its result.
* `lasting_id` returns an id for a request that is answered only once, whichever process sends it.
* `sub_turn` does the same for a request that is cancelled together with the turn that sent it.
* `TurnHandle` is the result of `Node.submit` and `Node.turn`.
* `TurnState` is the result of `Node.turn_state`.
* `TurnCancelled`, `TurnInterrupted`, `TurnLost` and `TurnNotFound` are the errors of durable turns.

The request is stored as a durable event, so any node that hosts the agent can run the turn. The behavior's `approval`
and `rate` apply before the request is stored. Middleware checks the caller then, and wraps each run of the turn.
After a takeover, `ctx.sender` is still the original
requester. A turn does not inherit the caller's deadline, so `ctx.deadline_s` is None. Steps can be nested.

Callers that use `stream` or `stream_all` read the rest of the reply from the journal after a takeover. A caller that
uses `request` also gets its reply, if the behavior has a `join` function. If a process was only paused and continues
after the takeover, it can no longer write to the journal, and its handler is cancelled.

If the caller gets the `StorageFailed` error "the turn was not accepted", the handler has not run and never will.

The journal is in the bucket ``checkpoints``, under the agent's name. That bucket is shared with sessions and
checkpoints. While it is over three quarters full and cannot grow, new turns are refused with `Busy`. A turn whose
journal exceeds 16 MiB ends with `PayloadTooLarge`. Any host of the agent removes a journal about an hour after its turn
has ended, or after a day if the request has an id. The journal of an unfinished turn never expires.

See also `Node.submit`, `Node.follow`, `Node.cancel` and `Context.step`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..._support._lazy import lazy_exports
from ...errors import TurnCancelled
from ._model import TurnInterrupted, TurnLost, TurnNotFound, TurnState

if TYPE_CHECKING:
    from ..._turns._handle import TurnHandle
    from ..._turns._replaying_context import lasting_id, step_in_pieces, sub_turn
else:
    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus._turns._handle": ("TurnHandle",),
            "agentbus._turns._replaying_context": ("lasting_id", "step_in_pieces", "sub_turn"),
        },
    )

__all__ = [
    "TurnCancelled",
    "TurnHandle",
    "TurnInterrupted",
    "TurnLost",
    "TurnNotFound",
    "TurnState",
    "lasting_id",
    "step_in_pieces",
    "sub_turn",
]
