"""Answers the questions that go to all agents of a node, for a few agents in each turn of the event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from ..errors import AgentBusError

if TYPE_CHECKING:
    from ..transports._interface import Transport

AT_ONCE = 8
"""Answers in one turn: they take about 1 ms."""
MAX_QUESTIONS = 64
"""Questions that may be open; further ones are not answered, as if they had been lost."""

Answer = Callable[[str, int], None]
"""Answers for the agent of that name; the number is that of all agents that answer."""


class RollCall:
    """One node's. Open questions take turns.

    Args:
        transport: answers wait while it is congested, so that none is lost.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._open: deque[tuple[Iterator[str], int, Answer]] = deque()
        self._task: asyncio.Task[None] | None = None

    def ask(self, names: Sequence[str], answer: Answer) -> None:
        """Has `answer` called for each name: for the first few at once."""
        for name in names[:AT_ONCE]:
            answer(name, len(names))
        if len(names) <= AT_ONCE or len(self._open) >= MAX_QUESTIONS:
            return
        self._open.append((iter(names[AT_ONCE:]), len(names), answer))
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._go_on(), name="answers to $SRV")

    def close(self) -> None:
        """Leaves all questions."""
        self._open.clear()
        if self._task is not None:
            self._task.cancel()

    async def _go_on(self) -> None:
        with suppress(AgentBusError):  # no link: who has asked sees that answers are missing
            while self._open:
                await asyncio.sleep(0)
                await self._transport.writable()
                names, count, answer = self._open.popleft()
                some = list(islice(names, AT_ONCE))
                for name in some:
                    answer(name, count)
                if len(some) == AT_ONCE:
                    self._open.append((names, count, answer))
        self._open.clear()
