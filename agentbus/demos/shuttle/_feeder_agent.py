"""The agent that replays a stream of records, one window at a time.

The feeder collects the profiles too, so it knows when a window is complete and can publish the next. Only one window is
in progress at a time, so no detector waits for a batch that is still queued behind its own.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Iterator

from agentbus import Context, Supervision, every, rpc

from ._dataset_loading import Telemetry, load
from ._half_space_trees import WINDOW
from ._reference_window import PARTS, ReferenceKeeper
from .v1.shuttle_pb2 import ROLE_ALARM_DESK, ROLE_DETECTOR, ROLE_FEEDER, Batch, Tally, TallyRequest

STALLED_S = 6.0
"""Seconds without a profile after which a window's missing parts are published once more."""


class Feeder(ReferenceKeeper):
    """Replays a stream of records once, as durable events. A realm supports only one replay.

    Args:
        data: a CSV file; None for the Shuttle's telemetry.
        label: the column of that file that marks anomalies, if there is one. It is not sent to the detectors.
        limit: how many records to replay; None for all.
        detectors: how many detectors must be online before the replay starts.
    """

    supervision = Supervision(max_restarts=0)  # A restart would start a second replay.

    def __init__(
        self, data: str | None = None, label: str | None = None, limit: int | None = None, detectors: int = 1
    ) -> None:
        super().__init__()
        self.telemetry: Telemetry = load(data, label, limit, decimal=".")
        self.detectors = detectors
        self.window = -1

    @every(1.0, immediately=True)
    async def replay(self, ctx: Context) -> None:
        """Replay all windows within a single tick of the timer.

        A window that is published from a timer has no causing message. If the profile handler published it, the chain
        of causes would grow as long as the stream.
        """
        if self.window >= 0:
            return
        await self._gather_crew(ctx)
        ctx.log.info("begins", records=len(self.telemetry.records), source=self.telemetry.source)
        for window in range(math.ceil(len(self.telemetry.records) / WINDOW)):
            self.window = window
            await self._feed(window, ctx)
            while not await self.book.wait(window, STALLED_S):
                ctx.log.warning("no progress; requesting the missing profiles", window=window)
                if not await self.catch_up(window, ctx):
                    await self._feed(window, ctx)
        ctx.log.info("all records have been scored")

    @rpc(TallyRequest, Tally)
    async def tally(self, request: TallyRequest, ctx: Context) -> Tally:
        """Report how many records have been published."""
        records = min((self.window + 1) * WINDOW, len(self.telemetry.records))
        return Tally(role=ROLE_FEEDER, records=records, process=os.getpid())

    async def _gather_crew(self, ctx: Context) -> None:
        """Wait until the alarm desk and enough detectors are online."""
        while True:
            answers = await ctx.gather(TallyRequest(), Tally, timeout_s=0.5, at_most=self.detectors + 2)
            roles = [answer.message.role for answer in answers]
            if roles.count(ROLE_DETECTOR) >= self.detectors and ROLE_ALARM_DESK in roles:
                return
            await asyncio.sleep(0.05)

    async def _feed(self, window: int, ctx: Context) -> None:
        """Publish the batches of a window whose profiles have not arrived."""
        missing = [batch for batch in self._batches(window) if batch.part not in self.book.parts]
        await asyncio.gather(*(ctx.publish(batch, durable=True) for batch in missing))

    def _batches(self, window: int) -> Iterator[Batch]:
        records = self.telemetry.records[window * WINDOW : (window + 1) * WINDOW]
        parts = min(len(records), PARTS if window else 1)
        for part in range(parts):
            first, last = (len(records) * end // parts for end in (part, part + 1))
            yield Batch(
                window=window,
                part=part,
                parts=parts,
                first=window * WINDOW + first,
                channels=records.shape[1],
                values=records[first:last].ravel(),
            )
