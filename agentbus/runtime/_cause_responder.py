"""Tells of causes when a node is asked, a little in each turn of the event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from ..errors import AgentBusError

if TYPE_CHECKING:
    from ..messaging._cause_history import CauseHistory
    from ..transports._interface import Transport

BATCH = 16
"""Messages that are told, or steps of a search, in one turn: about a millisecond."""
WAITING = 64
"""Questions that may wait; more are not answered."""
PAUSE_S = 0.01
"""How long it waits while the connection is full."""


class Explainer:
    """One node's.

    Args:
        node: its name.
        transport: where answers go.
        causes: what the node has sent lately.
    """

    def __init__(self, node: str, transport: Transport, causes: CauseHistory) -> None:
        self._node = node
        self._transport = transport
        self._causes = causes
        self._waiting: deque[Iterator[None]] = deque()
        self._next: asyncio.Handle | None = None

    def answer(self, question: bytes, reply: str) -> None:
        """Begins to answer; what is no question is ignored."""
        if len(self._waiting) >= WAITING:
            return
        self._waiting.append(self._telling(question, reply))
        if self._next is None:
            self._next = asyncio.get_running_loop().call_soon(self._turn)

    def close(self) -> None:
        """Ends all answers."""
        self._waiting.clear()
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _turn(self) -> None:
        self._next = None
        loop = asyncio.get_running_loop()
        if self._transport.congested:
            self._next = loop.call_later(PAUSE_S, self._turn)
            return
        telling = self._waiting[0]
        steps = 0
        with suppress(AgentBusError):  # best effort: no link
            for _ in islice(telling, BATCH):
                steps += 1
        if steps < BATCH:
            self._waiting.popleft()
        if self._waiting:
            self._next = loop.call_soon(self._turn)

    def _telling(self, question: bytes, reply: str) -> Iterator[None]:
        from ._cause_protocol import End, found, written

        entries = found(self._causes, question)
        if entries is None:
            return
        told = 0
        for entry in entries:
            if entry is not None:
                self._transport.send(reply, written(self._node, entry))
                told += 1
            yield
        self._transport.send(reply, written(self._node, End(told)))
