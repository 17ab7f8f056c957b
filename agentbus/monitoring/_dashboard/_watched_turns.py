"""Keep the index of the turns current. It is read when the dashboard starts, and then only while somebody watches."""

from __future__ import annotations

import asyncio
from math import inf

from ..._inspection._turn_index import TurnIndex
from ...errors import Unauthorized
from ._background_reads import BackgroundReads
from ._network import NetworkFacts

CURRENT_S = 5.0
"""Seconds between two reads while the page shows a view without turns."""


class WatchedTurns(TurnIndex):
    """A `TurnIndex` that is read in the background."""

    def __init__(self, facts: NetworkFacts) -> None:
        super().__init__(facts.node)
        self._facts = facts
        self._reads = BackgroundReads[None](facts)
        self._due_s = -inf  # when `keep_current` reads again

    @property
    def may_read(self) -> bool:
        return self._facts.may_read("Dead letters")

    def check_role(self) -> None:
        """Raise `Unauthorized` unless the dashboard's identity may read turns and keys."""
        if not self.may_read:
            raise Unauthorized("this identity may not read turns and keys. Use an operator's identity")

    def keep_current(self) -> None:
        """Read the new writes in the background, at most every `CURRENT_S`."""
        now_s = asyncio.get_running_loop().time()
        if self.may_read and self._facts.node.transport.connected and now_s >= self._due_s:
            self._due_s = now_s + CURRENT_S
            self._reads.start("", self.read)

    async def refresh(self) -> None:
        """Read the new writes, but wait for them only briefly."""
        if self.may_read and self._facts.node.transport.connected:
            await self._reads.latest("", self.read)
