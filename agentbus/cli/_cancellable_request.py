"""Send a request in an agentbus frame, so that the agent cancels its work when the command stops waiting.

Only the command's ``--timeout`` limits the wait, because an agent may compute for a while without sending a heartbeat.
"""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

from google.protobuf.message import Message

from agentbus._inspection._queries import unfinished
from agentbus.agents._streamed_replies import Answer
from agentbus.errors import DeadlineExceeded
from agentbus.messaging._encoding._causes._model import identified
from agentbus.messaging._encoding._idempotency import chosen_request_id
from agentbus.messaging._ports._redelivered_stream import RedeliveredStream
from agentbus.messaging._ports._reply_stream_reader import IN_TIME, ChunkQueue, StreamingCall
from agentbus.messaging._ports._resending_stream import ResendingStream
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.transports._interface import LinkState

from ..agents._streamed_replies import open_unrecorded
from ._broker_connection import CommandNode, connect_s, link_watcher

NAME = "agentbus-call"
"""The requester's name if there is no identity.

All commands use the same name, so that an approval given for one command's request also counts when the next command
repeats that request.
"""
LONGEST_S = 86400.0
"""The time limit for a complete reply, in seconds.

Without such a limit, a streaming call fails if the first heartbeat takes more than 5 s.
"""
CHECK_FIRST = "The request may have taken effect, so check before you repeat it with a longer --timeout"
_SAME_ID = "The request may have taken effect. Repeat this command with the same --id and a longer --timeout"


class RequesterNode(CommandNode):
    """The node from which a command sends requests. It reports a lost connection on standard error.

    Args:
        arguments: the command's parsed arguments.
        name: the requester's name if there is no identity.
    """

    def __init__(self, arguments: Namespace, name: str = NAME) -> None:
        identity = arguments.identity
        super().__init__(
            arguments.url, realm=arguments.realm, name=None if identity is not None else name, identity=identity
        )
        self._tell = link_watcher()

    def _on_link(self, state: LinkState, why: str) -> None:
        self._tell(state, why)


class _Request(RedeliveredStream):
    """A streaming call that does not fail when heartbeats are missing."""

    strict = False


class _RequestWithId(ResendingStream):
    """A `_Request` that is sent again if its receiver is silent."""

    strict = False


@asynccontextmanager
async def asker(arguments: Namespace, name: str = NAME) -> AsyncGenerator[RequesterNode]:
    """Run a requester node for the duration of the block. Raises the errors of `Node.start`."""
    configure_logs("error")
    node = RequesterNode(arguments, name)
    await node.start(timeout_s=connect_s(node.transport))
    try:
        yield node
    finally:
        await node.stop()


async def parts_of(
    node: RequesterNode,
    request: Message,
    reply: type[Message],
    agent: str,
    where: str,
    timeout_s: float,
    request_id: str | None = None,
) -> AsyncGenerator[Message]:
    """Yield the chunks of the reply. A plain reply is one chunk. Closing the generator cancels the agent's work.

    Args:
        agent: the agent to ask, or an empty string for any agent.
        where: the destination, for error messages.
        timeout_s: the longest wait for the next chunk.
        request_id: the id by which the agent must recognize a repeated request.

    Raises:
        DeadlineExceeded, NoResponders, or the error that the agent replies with.
    """
    port = node.port
    cause = "" if request_id is None else identified("", chosen_request_id(request_id), required=True)
    calls: list[StreamingCall] = []
    has_started = False

    def ask(reading: ChunkQueue) -> list[StreamingCall]:
        route = port.route_to(request, reply, agent or None, 0, IN_TIME)
        kind = _Request if request_id is None else _RequestWithId
        call = kind(port, reading, route.what, of=route.to, timeout_s=LONGEST_S)
        call.start(port, route, request, cause)
        calls.append(call)
        return [call]

    def late() -> DeadlineExceeded:
        if (turn := calls[-1].turn) is not None:
            return _turn_continues(turn.id, timeout_s, has_id=request_id is not None)
        remedy = CHECK_FIRST if request_id is None else _SAME_ID
        if has_started:
            return unfinished(timeout_s, remedy)
        return DeadlineExceeded(f"no answer {where} within {timeout_s:g} s. {remedy}")

    async with Answer(port, reply, lambda: None, partial(open_unrecorded, ask)) as answer:
        while (part := await _next(answer, timeout_s, late)) is not None:
            yield part
            has_started = True


def _turn_continues(turn: str, timeout_s: float, *, has_id: bool) -> DeadlineExceeded:
    if has_id:
        remedy = "To read its reply, repeat this command with the same --id and a longer --timeout"
    else:
        remedy = (
            "Do not repeat this command, because that can start a second turn. A program can read the reply with "
            "node.follow. To make future calls safe to repeat, pass --id"
        )
    return DeadlineExceeded(f"the durable turn {turn!r} sent nothing for {timeout_s:g} s, but it continues. {remedy}")


async def _next(answer: Answer[Message], timeout_s: float, late: Callable[[], DeadlineExceeded]) -> Message | None:
    """Return the next chunk, or None after the last. Raises `late()` on a timeout."""
    part: Message | None = None
    with suppress(StopAsyncIteration):
        limit = asyncio.timeout(timeout_s)
        try:
            async with limit:
                part = await anext(answer)
        except TimeoutError:  # This also catches a `DeadlineExceeded` from the reply.
            if limit.expired():
                raise late() from None
            raise
    return part
