"""A child process that runs ``agentbus run``, as its parent sees it.

Two socket pairs connect the processes. One carries JSON lines in both directions, and closes when either process ends.
The other carries the replies for which the child waits, which may include file descriptors.
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from argparse import Namespace
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from itertools import count
from pathlib import Path
from typing import Any

import agentbus
from agentbus._concurrency._process import ChildProcess
from agentbus._concurrency._socket_passing import send_with_sockets, start_with_sockets

MAX_LINE_BYTES = 1 << 28
"""The limit for one message, which may hold all metrics of a worker."""
RELOAD_STOP_S = 5.0
"""Seconds beyond the drain time after which a reload kills a process, for example because a handler never returns."""


def run_arguments(arguments: Namespace, *, node_name: str | None) -> list[str]:
    """Return the arguments of ``agentbus run`` for a child. The child never reloads."""
    options = {
        "url": arguments.url,
        "realm": arguments.realm,
        "identity": arguments.identity_file,
        "node-name": node_name,
        "drain": arguments.drain,
        "monitor": arguments.monitor and "{}:{}".format(*arguments.monitor),
        "log-level": arguments.log_level,
        "log-format": arguments.log_format,
        "workers": arguments.workers,
        "heal-with": arguments.heal_with,
        "hang-timeout": arguments.hang_timeout,
    }
    return [
        *(f"--{name}={value}" for name, value in options.items() if value is not None),
        *(f"--name={name}" for name in arguments.name),
        *(f"--set={setting}" for setting in arguments.set),
        *(f"--{flag}" for flag in ("heal", "json", "debug") if getattr(arguments, flag)),
        *arguments.agents,
    ]


def is_whole_node(arguments: Namespace) -> bool:
    """Whether the only worker stands for the whole node, as with ``--heal`` without ``--workers``.

    Such a worker has the node's own name, and renews the identity itself. Other nodes can then learn from the broker
    that the worker has died, which is impossible for workers that share an identity.
    """
    return arguments.heal and not arguments.workers


class SupervisedProcess:
    """A running child. `start_child` creates it."""

    def __init__(
        self, process: ChildProcess, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, replies: socket.socket
    ) -> None:
        self.pid, self.wait, self.kill = process.pid, process.wait, process.kill
        self._reader, self._writer, self._replies = reader, writer, replies
        self._ids = count()
        self._queries: dict[int, asyncio.Future[dict[str, Any]]] = {}

    async def receive(self) -> dict[str, Any] | None:
        """Return the child's next message, or None if the child has ended. Answers to `ask` are handled meanwhile."""
        with suppress(OSError, asyncio.IncompleteReadError):
            while "id" in (message := json.loads(await self._reader.readuntil())):
                if (query := self._queries.get(message["id"])) is not None and not query.done():
                    query.set_result(message)
            return message
        return None

    def ask(self, **query: Any) -> asyncio.Future[dict[str, Any]]:
        """Send a query, and return the future of its answer. Cancel the future if the answer does not come."""
        key = next(self._ids)
        answer = self._queries[key] = asyncio.get_running_loop().create_future()
        answer.add_done_callback(lambda _: self._queries.pop(key))
        if not self._writer.is_closing():
            self._writer.write(json.dumps({"id": key, **query}).encode() + b"\n")
        return answer

    def reply(self, sockets: Sequence[socket.socket] = (), **message: Any) -> None:
        """Answer a call of `ParentLink.call`. The child gets its own copy of each socket."""
        with suppress(OSError):  # The child has ended.
            send_with_sockets(self._replies, json.dumps(message).encode(), sockets)


@asynccontextmanager
async def start_child(
    role: str, words: Sequence[str], *, stop_s: float, environment: Mapping[str, str] | None = None
) -> AsyncGenerator[SupervisedProcess]:
    """Run ``agentbus run`` until the block ends. The child then gets SIGTERM, and SIGKILL after `stop_s` seconds.

    Args:
        role: ``worker`` or ``reloaded``.
        words: The result of `run_arguments`.
        environment: The child's environment, if it differs from the environment of this process.
    """
    (lines, their_lines), (replies, their_replies) = socket.socketpair(), socket.socketpair()
    # A file such as queue.py in the working directory must not replace a module that agentbus itself imports.
    safe_path = [] if Path(agentbus.__file__).parents[1] == Path.cwd() else ["-P"]

    def command(sockets: str) -> list[str]:
        return [sys.executable, *safe_path, "-m", "agentbus", "run", f"--parent={role}:{sockets}", *words]

    with lines, replies, their_lines, their_replies:
        reader, writer = await asyncio.open_connection(sock=lines.dup(), limit=MAX_LINE_BYTES)
        with closing(writer):
            async with start_with_sockets(
                command, (their_lines, their_replies), stop_s=stop_s, watches_parent=True, env=environment
            ) as process:
                their_lines.close()
                their_replies.close()
                with replies:  # This closes first, because a child that waits for a reply could not handle SIGTERM.
                    yield SupervisedProcess(process, reader, writer, replies)
