"""The entry points that `agentbus.agents` and `Node` use to declare, start, read and cancel durable turns.

Throughout this package, the modules for submitted turns are imported on first use.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from google.protobuf.message import Message

from .. import _upward as upward
from .._support._subjects import check_text
from ..agents._behavior_specs import DurableEndpoint, Endpoint
from ..agents._cross_thread_calls import in_loop
from ..agents._enclosing_permits import check_wait_for_turn
from ..agents._request_and_gather import Speaker
from ..agents._send_argument_validation import check_recipient, pair_of
from ..agents._streamed_replies import Answer
from ..errors import DefinitionError, SubjectError
from ..messaging._encoding._serialization import full_name
from ..messaging._ports._sending_port import Port
from ..storage.turns._model import TurnState
from . import _cancelling
from ._durable_rpc import DurableRpc
from ._journal_reader import FollowedAnswer, read_state

__all__ = ["DurableRpc", "cancel", "follow", "submit", "turn", "turn_state"]


async def submit[Q: Message, R: Message](
    speaker: Speaker, method: Endpoint[Q, R], request: Q, to: str, chosen: str | None, budget: str
) -> upward.TurnHandle[R]:
    """See `Node.submit`."""
    from ._submitting import has_earlier_turn, submit_request

    durable = _durable(method, to, "submit")
    pair_of(method, request, "submit")
    if durable.id_of is not None and chosen is None:
        chosen = durable.id_of(request) or None
    if durable.id_of is not None and chosen and await has_earlier_turn(speaker, to, chosen):
        return turn(speaker, method, to, chosen)
    address = await submit_request(speaker, to, durable.method, request, chosen, budget)
    return turn(speaker, method, to, address.id, address.content)


def turn[R: Message](
    speaker: Speaker, method: Endpoint[Any, R], to: str, chosen: str, content: bytes = b""
) -> upward.TurnHandle[R]:
    """See `Node.turn`. For `content`, see `TurnAddress`."""
    from ._handle import named_handle

    durable, request_type = _durable(method, to, "turn"), full_name(method.request)
    return named_handle(
        speaker,
        to,
        durable.method,
        chosen,
        method.reply,
        content=content,
        request_type=request_type,
        is_streamed=durable.is_joined,
        signals=durable.signals,
    )


def _durable(method: object, to: object, verb: str) -> DurableEndpoint:
    if not isinstance(method, Endpoint):
        raise DefinitionError(
            f"{verb} takes a durable method of an agent's class, not a {type(method).__name__}. Write "
            f"{verb}(Agent.method, ...)."
        )
    if method.durable is None:
        raise DefinitionError(f"{verb}: {method.name} has no turns. Declare it with @rpc(..., durable=True).")
    check_recipient(to)
    return method.durable


def follow[R: Message](speaker: Speaker, turn: str, kind: type[R], after: int) -> Answer[R]:
    """See `Node.follow`."""
    check_wait_for_turn(may_park=False)
    return FollowedAnswer(speaker, _checked(turn), kind, after)


async def cancel(speaker: Speaker, port: Port, turn: str) -> None:
    """See `Node.cancel`."""
    await _cancelling.cancel(speaker, port, _checked(turn))


async def turn_state[R: Message](speaker: Speaker, turn: str, kind: type[R]) -> TurnState[R]:
    """See `Node.turn_state`."""
    port = speaker._port()  # pyright: ignore[reportPrivateUsage]
    return await in_loop(port, partial(read_state, speaker, _checked(turn), kind))


def _checked(turn: str) -> str:
    check_text(turn, "turn")
    if not turn:
        raise SubjectError("the id of the turn is empty. Read an answer's id inside its `async with` block")
    return turn
