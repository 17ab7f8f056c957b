"""Keep a member's electorate up to date by following the stream of voter sets that the enroller publishes.

A member that starts late, or has missed some, gets the newest set. A set without the enroller's signature is logged and
ignored.
"""

from __future__ import annotations

import asyncio
from functools import partial

from ..._concurrency._retry import retry
from ..._concurrency._tasks import cancel_and_wait, restarting, spawn
from ...errors import AgentBusError, Unauthorized
from ...observability._loggers import get_logger
from ...transports._interface import Consumption, StoredMessage, Transport
from ._voter_set_chain import Electorate

RETRY_S = 2.0
"""Seconds between two attempts to follow the stream, which no enroller may have created yet."""


def epochs_stream(realm: str) -> str:
    """The stream that holds a realm's newest voter set."""
    return f"agentbus_{realm}_epochs"


def epochs_subject(realm: str) -> str:
    """The subject on which the enroller stores the newest voter set."""
    return f"{realm}.epochs.set"


class VoterSetFollower:
    """A background task that passes each published voter set to a node's `Electorate`.

    Args:
        electorate: The electorate to keep up to date.
        realm: The realm's name.
        node: The node's name, for the log.
    """

    def __init__(self, electorate: Electorate, realm: str, node: str) -> None:
        self._electorate = electorate
        self._realm = realm
        self._node = node
        self._task: asyncio.Task[None] | None = None
        self._running: Consumption | None = None
        self._published = b""
        self._log = get_logger("agentbus.electorate", realm=realm, node=node)

    def begin(self, transport: Transport) -> None:
        if self._task is None:
            self._task = spawn(restarting(partial(self._run, transport)), f"{self._node}: electorate")

    async def end(self) -> None:
        task, self._task = self._task, None
        await cancel_and_wait(task)
        running, self._running = self._running, None
        if running is not None:
            running.stop()

    def take(self, signed: bytes) -> None:
        """Accept a set from the stream or from a grant, and log the reason if it is rejected."""
        forks = len(self._electorate.forks)
        try:
            if signed:
                self._electorate.take(signed)
        except Unauthorized as error:
            if len(self._electorate.forks) > forks:
                self._log.error("the enroller has signed two conflicting voter sets", why=str(error))
            else:
                self._log.info("a voter set was rejected", why=str(error))

    def check_again(self) -> None:
        """Verify the last published set again, because it may have arrived before its signer was known."""
        self.take(self._published)

    async def _run(self, transport: Transport) -> None:
        stream, subject = epochs_stream(self._realm), epochs_subject(self._realm)
        self._running = await retry(lambda: transport.follow(stream, [subject], self._hear), AgentBusError, RETRY_S)

    def _hear(self, stored: StoredMessage) -> None:
        self._published = stored.body
        self.take(stored.body)
