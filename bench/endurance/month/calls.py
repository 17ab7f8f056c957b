"""Make each call of a client exactly once, and count the calls that fail."""

from __future__ import annotations

import time
from collections.abc import Awaitable

from agentbus import AgentBusError

from ...machines.figures import Figure
from . import records


class Calls:
    """Records each failure at once, and the number of calls when it is closed."""

    def __init__(self) -> None:
        self._count = 0

    async def once[T](self, name: str, call: Awaitable[T]) -> T | None:
        """Return the call's result, or None if the call fails."""
        self._count += 1
        start_s = time.time()
        try:
            return await call
        except AgentBusError as error:
            records.append("failure", call=name, start_s=start_s, error=repr(error))
            return None

    def close(self) -> None:
        records.append("calls", count=self._count)


def call_figures(found: records.Records, lost_s: float, replaced_s: float) -> list[Figure]:
    """A call may fail only if it was open between the loss of a machine and its replacement, in Unix time."""
    unplanned = sum(each["start_s"] < replaced_s and each["at_s"] > lost_s for each in found["failure"])
    return [
        Figure("calls of the clients", sum(each["count"] for each in found["calls"]), at_least=1),
        Figure("calls that failed while a machine was lost", unplanned),
        Figure("calls that failed at any other time", len(found["failure"]) - unplanned, at_most=0),
    ]
