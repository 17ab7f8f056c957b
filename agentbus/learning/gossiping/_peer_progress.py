"""Find out which neighbours are still working on a round, so that the round waits for them.

A missing share can mean that its sender is slow. It can also mean that the share was lost, or that its sender has given
up. A learner that is kept waiting therefore polls the neighbours whose shares are missing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection

from ..._concurrency._tasks import cancel_and_wait, spawn
from ...agents._handler_context import Context
from ...errors import AgentBusError
from ._codec import LearnerState, LearnerStateQuery

POLL_TIMEOUT_S = 2.0
UNCONFIRMED_S = 60.0
"""Seconds after which a polled peer is ignored, unless it makes progress or confirms that it is training.

This limits the wait for an unreachable peer.
"""


class PeerProgress:
    """Tracks the progress of the peers of a run.

    Args:
        run: the result of `run_id`.
        changed: is called after each reply to a poll.
    """

    def __init__(self, run: int, changed: Callable[[], None]) -> None:
        self._run = run
        self._changed = changed
        self._trained: dict[str, int] = {}  # the last round that each peer has trained for
        self._failed: set[str] = set()  # the peers that have given up, but are still online
        self._unconfirmed_s: dict[str, float] = {}  # the time of the first poll that a peer has not confirmed
        self._polls: dict[str, asyncio.Task[None]] = {}

    def record(self, name: str, number: int) -> None:
        """Record that a peer has trained for round `number`."""
        if number > self._trained.get(name, 0):
            self._trained[name] = number
            self._failed.discard(name)
            self._unconfirmed_s.pop(name, None)

    def behind(self, number: int, peers: Collection[str]) -> list[str]:
        """Return the peers that are not known to have trained for round `number`."""
        return sorted(name for name in peers if self._trained.get(name, 0) < number)

    def awaited(self, number: int, peers: Collection[str], now: float, transfer_s: float) -> list[str]:
        """Return the peers that are still working on round `number`.

        Args:
            transfer_s: how long the shares of a round can delay the reply to a poll.
        """
        return [
            name
            for name in self.behind(number, peers)
            if name not in self._failed and now - self._unconfirmed_s.get(name, now) < UNCONFIRMED_S + transfer_s
        ]

    def poll(self, number: int, peers: Collection[str], ctx: Context) -> None:
        """Ask the peers that are `behind` for their progress, without waiting for the replies."""
        for name in self.behind(number, peers):
            if name not in self._polls:
                self._unconfirmed_s.setdefault(name, ctx.now())
                self._polls[name] = spawn(self._ask(name, ctx), f"progress of {name}")

    async def close(self) -> None:
        """Cancel the open polls."""
        await cancel_and_wait(*self._polls.values())

    async def _ask(self, name: str, ctx: Context) -> None:
        try:
            # The query names no run, so that the peer does not take it for an introduction.
            state = await ctx.request(LearnerStateQuery(), LearnerState, to=name, timeout_s=POLL_TIMEOUT_S)
        except AgentBusError:  # Membership decides whether the peer is dead.
            return
        finally:
            del self._polls[name]
        if state.run != self._run or state.failed:
            self._failed.add(name)
        else:
            self._failed.discard(name)
            self._unconfirmed_s.pop(name, None)
            self.record(name, state.sent)
        self._changed()
