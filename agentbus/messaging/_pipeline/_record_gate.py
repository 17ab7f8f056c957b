"""Keeps an agent's messages on its node until the agent's audit records are on the disk.

An audit log calls `block` for each record of a sent message, a decision or a result. Others learn of all three through
the agent's messages, so every later message of that agent waits, even if it has no record of its own. Agents without
waiting records are not delayed, and membership therefore keeps working while a disk is slow.

Records and messages wait in one queue, which keeps the order of each agent's messages. The sender does not wait, so all
messages of a burst share one sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, NamedTuple

from ...errors import StorageFailed


class _HeldMessage(NamedTuple):
    """The functions that send a message, and that report why it is not sent."""

    send: Callable[[], None]
    fail: Callable[[Exception], None]


class RecordGate:
    """The messages of one node that wait for audit records.

    Attributes:
        blocked: The number of records and messages that each agent has in the queue. A refusal counts as one.
    """

    def __init__(self) -> None:
        self.blocked: dict[str, int] = {}
        self._queue: deque[tuple[Collection[str], asyncio.Future[Any] | _HeldMessage]] = deque()
        self._refused: dict[str, Exception] = {}

    def block(self, agents: Collection[str], written: asyncio.Future[Any]) -> None:
        """Hold the further messages of `agents` until `written` is done. If it fails, they are refused."""
        self._count(agents, 1)
        self._queue.append((agents, written))
        written.add_done_callback(self._advance)

    def refuse(self, agents: Collection[str], error: Exception) -> None:
        """Fail the messages of `agents` until `admit_all`, because one of their records was not written."""
        self._count([agent for agent in agents if agent not in self._refused], 1)
        self._refused.update(dict.fromkeys(agents, error))

    def admit_all(self) -> None:
        """End all refusals."""
        self._count(self._refused, -1)
        self._refused.clear()

    def hold(self, agents: Collection[str], send: Callable[[], None], fail: Callable[[Exception], None]) -> None:
        """Call `send` when the records of `agents` are written, or `fail` if one of them is not."""
        if self.blocked.keys().isdisjoint(agents):
            send()
        elif error := self._refusal(agents):
            fail(error)
        else:
            self._count(agents, 1)
            self._queue.append((agents, _HeldMessage(send, fail)))

    async def wait(self, agent: str, timeout_s: float) -> None:
        """Wait until `agent` may store a message. Raises `StorageFailed`."""
        if agent not in self.blocked:
            return
        outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.hold((agent,), partial(_settle, outcome, None), partial(_settle, outcome))
        try:
            async with asyncio.timeout(timeout_s):
                error = await outcome
        except TimeoutError:
            raise StorageFailed(
                f"the event was not stored, because its audit record was not written within {timeout_s:g} s. "
                "Check the audit log's disk or bucket."
            ) from None
        if error is not None:
            raise StorageFailed(f"the event was not stored, because the audit log refused its record: {error}")

    def _advance(self, _written: object) -> None:
        """Release everything before the first record that is not written yet."""
        while self._queue:
            agents, entry = self._queue[0]
            if not (isinstance(entry, _HeldMessage) or entry.done()):
                return
            self._queue.popleft()
            if not isinstance(entry, _HeldMessage):
                if isinstance(error := entry.exception(), Exception):
                    self.refuse(agents, error)
            elif error := self._refusal(agents):
                entry.fail(error)
            else:
                entry.send()
            self._count(agents, -1)

    def _refusal(self, agents: Collection[str]) -> Exception | None:
        return next((self._refused[agent] for agent in agents if agent in self._refused), None)

    def _count(self, agents: Collection[str], change: int) -> None:
        for agent in agents:
            if count := self.blocked.get(agent, 0) + change:
                self.blocked[agent] = count
            else:
                del self.blocked[agent]


def _settle(outcome: asyncio.Future[Exception | None], error: Exception | None) -> None:
    if not outcome.done():
        outcome.set_result(error)
