"""The agent that scores its share of the records, and publishes what it has counted.

The batches are durable events that all detectors share. Each batch goes to one detector, and to another if the first
dies. The work on a batch is repeatable. A detector first waits until the alarm desk confirms the scores, then publishes
the batch's profile (see `_reference_window`), and only then acknowledges the batch. A window is therefore complete only
when the desk has all its scores, and a crash at any point costs time but no scores.
"""

from __future__ import annotations

import os

import numpy as np

from agentbus import Busy, Context, on, rpc

from ._half_space_trees import HalfSpaceForest, Ranges
from ._reference_window import ReferenceKeeper, profile_of
from .v1.shuttle_pb2 import ROLE_DETECTOR, Batch, Noted, Scores, Tally, TallyRequest

DESK = "alarm-desk"
ACK_WAIT_S = 2.0
"""Seconds without a heartbeat from a detector after which its batch goes to another detector."""
PATIENCE_S = 1.0
"""Seconds to wait for profiles that are in flight, before asking the other agents for the reference."""


class Detector(ReferenceKeeper):
    """Scores records with half-space trees, which all detectors train together."""

    def __init__(self) -> None:
        super().__init__()
        self.forest: HalfSpaceForest | None = None
        self.records = 0

    @on(Batch, durable="detectors", mailbox=1, ack_wait_s=ACK_WAIT_S, max_deliver=50)
    async def judge(self, batch: Batch, ctx: Context) -> None:
        """Score one batch. With `mailbox=1`, a detector takes one batch at a time and leaves the rest to others."""
        await self._know(batch.window - 1, ctx)
        if self.book.window >= batch.window:
            return  # a repeat of what was finished long ago
        learned = self.book.learned
        records = np.array(batch.values).reshape(-1, batch.channels)
        ranges = Ranges.of(records)
        if self.forest is None:
            self.forest = HalfSpaceForest(batch.channels)
        paths = self.forest.walk((ranges if learned is None else learned.ranges).scale(records))
        scores = np.zeros(len(records)) if learned is None else self.forest.score(paths, learned.masses)
        noted = Scores(first=batch.first, scores=scores, detector=ctx.me)
        await ctx.request(noted, Noted, to=DESK, timeout_s=2.0)
        self.records += len(records)
        await ctx.publish(profile_of(batch, self.forest, paths, ranges))

    @rpc(TallyRequest, Tally)
    async def tally(self, request: TallyRequest, ctx: Context) -> Tally:
        """Report how many records this process has scored."""
        return Tally(role=ROLE_DETECTOR, records=self.records, process=os.getpid())

    async def _know(self, window: int, ctx: Context) -> None:
        if await self.book.wait(window, PATIENCE_S) or await self.catch_up(window, ctx):
            return
        raise Busy(f"the reference of window {window} is not available yet")  # The batch is redelivered shortly.
