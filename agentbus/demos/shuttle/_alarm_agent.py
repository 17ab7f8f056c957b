"""The agent that stores one score for each record, and raises an alarm for each score at or above the threshold.

A score arrives twice if a detector dies before its work is acknowledged. The record's number identifies the duplicate,
which is counted as a repeat, and also as a conflict if its value differs. The first score is kept.
"""

from __future__ import annotations

import math
import os
from array import array

from agentbus import Agent, Context, Refused, Supervision, every, on_stop, rpc

from ._cli_options import THRESHOLD
from .v1.shuttle_pb2 import (
    ROLE_ALARM_DESK,
    Alarm,
    DetectorCount,
    Ledger,
    LedgerRequest,
    Noted,
    Progress,
    Scores,
    Tally,
    TallyRequest,
)

MOST_RECORDS = 10_000_000
LONGEST_PAGE = 20_000
"""The most records in one reply, so that the reply fits into a message."""
NOBODY = -1


class AlarmDesk(Agent):
    """Collects the scores, and counts each record only once.

    Args:
        threshold: the lowest score that raises an alarm, from 0 to 1.
    """

    supervision = Supervision(max_restarts=0)  # A restart would lose all scores.

    def __init__(self, threshold: float = THRESHOLD) -> None:
        self.threshold = threshold
        self.scores = array("d")
        self.scored_by = array("i")
        self.names: list[str] = []
        self.counts: list[int] = []
        self.alarms = self.repeats = self.conflicts = 0
        self.began_s = self.last_s = 0.0

    @rpc(Scores, Noted)
    async def note(self, batch: Scores, ctx: Context) -> Noted:
        """Store the scores of a batch."""
        end = batch.first + len(batch.scores)
        if end > MOST_RECORDS:
            raise Refused(f"record {end}: this desk keeps {MOST_RECORDS} records at most")
        if not self.names:
            self.began_s = ctx.now()
        if batch.detector not in self.names:
            self.names.append(batch.detector)
            self.counts.append(0)
        who = self.names.index(batch.detector)
        missing = max(0, end - len(self.scores))
        self.scores.extend([math.nan] * missing)
        self.scored_by.extend([NOBODY] * missing)
        for record, score in enumerate(batch.scores, batch.first):
            if self.scored_by[record] != NOBODY:
                self.repeats += 1
                self.conflicts += score != self.scores[record]
                continue
            self.scores[record], self.scored_by[record] = score, who
            self.counts[who] += 1
            self.last_s = ctx.now()
            if score >= self.threshold:
                self.alarms += 1
                await ctx.publish(Alarm(record=record, score=score, detector=batch.detector))
        return Noted()

    @every(0.2)
    async def report(self, ctx: Context) -> None:
        """Publish the progress."""
        await ctx.publish(
            Progress(
                records=sum(self.counts),
                alarms=self.alarms,
                repeats=self.repeats,
                conflicts=self.conflicts,
                elapsed_s=self.last_s - self.began_s,
                detectors=[DetectorCount(name=n, records=c) for n, c in zip(self.names, self.counts, strict=True)],
            )
        )

    @rpc(LedgerRequest, Ledger)
    async def show(self, request: LedgerRequest, ctx: Context) -> Ledger:
        """Return the stored scores of a range of records."""
        if request.count > LONGEST_PAGE:
            raise Refused(f"{request.count} records are too many for one answer: ask for {LONGEST_PAGE} at most")
        page = slice(request.first, request.first + request.count)
        by = self.scored_by[page]
        scores = [score if who != NOBODY else -1.0 for score, who in zip(self.scores[page], by, strict=True)]
        return Ledger(names=self.names, scores=scores, detectors=by)

    @on_stop
    async def close(self, ctx: Context) -> None:
        """Log the totals, for a user who runs this agent by hand."""
        ctx.log.info("ledger", records=sum(self.counts), alarms=self.alarms, repeats=self.repeats)

    @rpc(TallyRequest, Tally)
    async def tally(self, request: TallyRequest, ctx: Context) -> Tally:
        """Report how many scores have arrived, including repeats."""
        return Tally(role=ROLE_ALARM_DESK, records=sum(self.counts) + self.repeats, process=os.getpid())
