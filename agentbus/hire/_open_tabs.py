"""Pay the tabs that are still open when their buyer's node stops.

A signal stops the node before the program leaves its `hire` block, which could then no longer reach the ledger.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

type Pay = Callable[[], Coroutine[Any, Any, None]]


class OpenTabs:
    """The open tabs of a node and its agents. Get the instance with `node_local`."""

    end_s = 5.0
    """Seconds for which a stopping node waits for the payments."""

    def __init__(self, _bus: object) -> None:
        self._loops: dict[Pay, asyncio.AbstractEventLoop] = {}

    def add(self, pay: Pay) -> None:
        """Call `pay` at the node's stop, in the current event loop, which need not be the node's loop."""
        self._loops[pay] = asyncio.get_running_loop()

    def remove(self, pay: Pay) -> None:
        self._loops.pop(pay, None)

    async def aclose(self) -> None:
        """Pay all tabs. A failed payment is raised at the end of its `hire` block."""
        payments = [
            asyncio.wrap_future(asyncio.run_coroutine_threadsafe(pay(), loop))
            for pay, loop in list(self._loops.items())
            if loop.is_running()
        ]
        await asyncio.gather(*payments, return_exceptions=True)
