"""The operations on one turn or one key that the commands and the dashboard share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from google.protobuf.message import Message

from .._readers._homes import Home
from .._support._storage_defaults import STORAGE_S
from .._turns._codec import CancelTurn, FailedTurn, TurnCancelled
from .._turns._handle import named_handle
from .._turns._summaries import UNFINISHED, TurnSummary
from ..entities._codec import EntityOpenKey, EntityPartition, EntityWorkSkipped, SkipEntityWork
from ..entities._model import record_key
from ..errors import DeadlineExceeded, NoResponders, Refused
from ..runtime._node import Node
from ..transports._current_reads import read_current


def failed_record(turn: TurnSummary) -> FailedTurn:
    """Return the record that a retry or a dismissal needs. Raises `Refused` unless the turn is listed as failed."""
    if turn.failed is None:
        reason = f"it is {turn.state}"
        if turn.state == "failed":
            reason = "it was retried or dismissed, or its caller is responsible for handling the error"
        raise Refused(f"turn {turn.id!r} is not listed as failed, because {reason}. Run `agentbus turn ls --failed`.")
    return turn.failed


async def cancel_turn(
    node: Node, turn: TurnSummary, read_again: Callable[[TurnSummary], Awaitable[TurnSummary]]
) -> None:
    """Cancel a turn. Raises `Refused` if the turn has completed or failed first, and `NoResponders`."""
    if turn.state in UNFINISHED:
        try:
            if turn.address is None:
                await node.request(CancelTurn(id=turn.id), TurnCancelled, to=turn.agent)
            else:
                await named_handle(node, turn.agent, turn.method, turn.address.id).cancel()
        except NoResponders:
            raise _without_host(turn) from None
        turn = await read_again(turn)
    if turn.state in ("completed", "failed"):
        remedy = " Run `agentbus turn dismiss` to remove it from the list." if turn.failed else ""
        raise Refused(f"turn {turn.id!r} has already {turn.state}, so it cannot be cancelled.{remedy}")


def _without_host(turn: TurnSummary) -> NoResponders:
    text = (
        f"turn {turn.chosen_id or turn.id!r} was not cancelled, because only its agent {turn.agent!r} can cancel it, "
        "and no running agent with that name has durable methods. Start the agent, and cancel the turn again."
    )
    if turn.address is not None:
        text += (
            " If the name is misspelled, submit the request again to the right agent. You can use the same id. "
            f"This request runs only if an agent named {turn.agent!r} starts."
        )
    return NoResponders(text)


async def open_keys(node: Node, home: Home, partitions: Iterable[int]) -> list[EntityOpenKey]:
    """Return the keys of some partitions that have an unfinished event or reminder."""
    subjects = [home.subject(record_key(each)) for each in partitions]
    records = (await read_current(node.transport, home.stream, subjects)).messages
    return [key for each in records if each for key in EntityPartition.FromString(each.body).open if key.key]


async def ask_entity[R: Message](node: Node, entity: str, request: Message, reply: type[R], timeout_s: float) -> R:
    """Send an operator's request to a running copy of an entity."""
    try:
        return await node.request(request, reply, to=entity, timeout_s=timeout_s)
    except NoResponders:
        raise NoResponders(f"no copy of the entity {entity!r} is running. Start one, and try again.") from None
    except DeadlineExceeded as error:
        hint = "A request that has not started is dropped. `agentbus entity show` shows what a key is waiting for."
        raise DeadlineExceeded(f"{str(error).rstrip('.')}. {hint}") from None


async def skip_work(node: Node, entity: str, key: str) -> EntityWorkSkipped:
    """Turn the event or reminder that blocks a key into a dead letter."""
    return await ask_entity(node, entity, SkipEntityWork(key=key), EntityWorkSkipped, STORAGE_S)
