"""Sends shares to several neighbours at once. One that does not read holds up no other."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from ...agents._context import Context
from ...errors import AgentBusError
from ._codec import ModelShare


class Outbox:
    """What is on its way: one message for each neighbour at most."""

    def __init__(self) -> None:
        self._sending: dict[str, asyncio.Task[None]] = {}

    async def free(self, names: Collection[str], patience_s: float) -> frozenset[str]:
        """Waits until these neighbours have what was sent to them. Returns those that have after `patience_s`."""
        open_ = [self._sending[name] for name in names if name in self._sending]
        if open_:
            await asyncio.wait(open_, timeout=patience_s)
        return frozenset(name for name in names if name not in self._sending)

    def send(self, message: ModelShare, to: Collection[str], ctx: Context) -> None:
        """Begins to send a message. Those that still have not got the one before are left out."""
        for name in sorted(to):
            if name not in self._sending:
                task = asyncio.get_running_loop().create_task(self._send(message, name, ctx), name=f"share for {name}")
                self._sending[name] = task

    async def _send(self, message: ModelShare, name: str, ctx: Context) -> None:
        try:
            await ctx.send(message, to=name)
        except AgentBusError as error:  # the neighbour goes on without it
            ctx.log.debug("a share was not sent", learner=name, error=str(error))
        finally:
            del self._sending[name]

    async def close(self) -> None:
        """Drops what has not gone yet."""
        open_ = list(self._sending.values())
        for task in open_:
            task.cancel()
        if open_:
            await asyncio.wait(open_)
