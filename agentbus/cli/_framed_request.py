"""A request in a frame, as agents send it: its agent hears when the command does not wait any more, and stops its work.

The command's ``--timeout`` is the only limit to silence: an agent may compute for a while without a sign of life.
"""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

from google.protobuf.message import Message

from agentbus.agents._streamed_replies import Answer
from agentbus.errors import DeadlineExceeded
from agentbus.messaging._stream_reader import IN_TIME, ChunkQueue, StreamingCall
from agentbus.observability import _log_setup as logs
from agentbus.runtime._node import Node
from agentbus.transports._interface import LinkState

from ._connection import connect_s, link_watcher, unfinished

NAME = "agentbus-call"
"""The requester's name where there is no identity. Each command has the same, so that a person's answer to the question
of one counts for the same request by the next."""
LONGEST_S = 86400.0
"""Seconds for a whole answer. An agent of an earlier release gives no signs of life. It gets more than 5 s for its
answer only if there is such a limit."""


class Asker(Node):
    """The node of a command that asks. It says on standard error when it is cut off.

    Args:
        arguments: of the command.
        name: the requester's, where there is no identity.
    """

    def __init__(self, arguments: Namespace, name: str = NAME) -> None:
        identity = arguments.identity
        super().__init__(
            arguments.url, realm=arguments.realm, name=None if identity is not None else name, identity=identity
        )
        self._tell = link_watcher()

    def _on_link(self, state: LinkState, why: str) -> None:
        self._tell(state, why)


class _Request(StreamingCall):
    """Silence does not end it."""

    strict = False


@asynccontextmanager
async def asker(arguments: Namespace, name: str = NAME) -> AsyncGenerator[Asker]:
    """A node to ask by, stopped at the end. Raises as `Node.start`."""
    logs.configure("error")
    node = Asker(arguments, name)
    await node.start(timeout_s=connect_s(node.transport))
    try:
        yield node
    finally:
        await node.stop()


async def parts_of(
    node: Asker, request: Message, reply: type[Message], agent: str, where: str, timeout_s: float
) -> AsyncGenerator[Message]:
    """The parts of the answer to a request; a whole answer is one. If the reader leaves, the agent's work ends.

    Args:
        agent: who is asked; empty for any.
        where: where it is asked, for errors.
        timeout_s: the longest time without a part.

    Raises:
        DeadlineExceeded, NoResponders, and what the agent answers with.
    """
    port = node.port

    def ask(reading: ChunkQueue) -> list[StreamingCall]:
        route = port.route_to(request, reply, agent or None, 0, IN_TIME)
        call = _Request(port, reading, route.what, of=route.to, timeout_s=LONGEST_S)
        port.ask(route, request, call, LONGEST_S, "")
        return [call]

    late = DeadlineExceeded(f"no answer {where} within {timeout_s:g} s: ask for more with --timeout")
    async with Answer(port, reply, lambda: None, ask) as answer:
        while (part := await _next(answer, timeout_s, late)) is not None:
            yield part
            late = unfinished(timeout_s)


async def _next(answer: Answer[Message], timeout_s: float, late: DeadlineExceeded) -> Message | None:
    """The next part; None after the last. Raises `late` if there is none in time."""
    part: Message | None = None
    with suppress(StopAsyncIteration):
        limit = asyncio.timeout(timeout_s)
        try:
            async with limit:
                part = await anext(answer)
        except TimeoutError:  # a `DeadlineExceeded` of the answer, too
            if limit.expired():
                raise late from None
            raise
    return part
