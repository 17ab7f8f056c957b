"""The entry points that `agentbus.agents` and `Node` use to declare, follow, inspect and cancel durable turns."""

from __future__ import annotations

from functools import partial

from google.protobuf.message import Message

from ..._support._subjects import check_text
from ...agents._cross_thread_calls import in_loop
from ...agents._request_and_gather import Speaker
from ...agents._streamed_replies import Answer
from ...errors import SubjectError
from ...messaging._ports._sending_port import Port
from . import _cancelling
from ._durable_rpc import DurableRpc
from ._journal_reader import FollowedAnswer, read_state
from ._model import TurnState

__all__ = ["DurableRpc", "cancel", "follow", "turn_state"]


def follow[R: Message](speaker: Speaker, turn: str, kind: type[R], after: int) -> Answer[R]:
    """See `Node.follow`."""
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
