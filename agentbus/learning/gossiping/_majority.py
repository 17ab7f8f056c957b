"""Find out whether most learners have trained for a round, so that a fast minority cannot train alone.

The neighbours' shares usually answer the question. But in a sparse graph, a few fast learners can be the majority of
their own neighbourhood. A missing share can also mean that it was lost, or that its sender has given up. A learner that
is kept waiting therefore polls the peers whose progress it does not know.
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


class MajorityTracker:
    """Tracks the progress of all peers of a run.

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

    def reached(self, number: int, peers: Collection[str], now: float) -> bool:
        """Return whether more than half of the working learners, including this one, have trained for the round."""
        behind = self.behind(number, peers)
        awaited = [
            name
            for name in behind
            if name not in self._failed and now - self._unconfirmed_s.get(name, now) < UNCONFIRMED_S
        ]
        return 1 + len(peers) - len(behind) > len(awaited)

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
