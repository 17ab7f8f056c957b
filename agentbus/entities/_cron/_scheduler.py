"""Submits the turns of one `@cron` method, and keeps them from overlapping.

No copy leads. At a due time, each copy tries to *claim* the run in the method's record, and then each copy submits the
claimed run. The turn's id is its due time, so there is one turn, even if the copy that has claimed it dies at once.

Each copy follows its own expression, so during a deployment the times of both releases cause runs. A copy with a new
expression first claims what the recorded expression has missed, and counts its own occurrences only from its start.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Any, cast

from ..._concurrency._backoff import backoff_s
from ..._turns._addresses import TurnAddress
from ..._turns._handle import locate
from ..._turns._journal_store import JournalStore
from ..._turns._replaying_context import TurnContext
from ..._turns._submitting import submit_request
from ..._turns._waiting import TurnWaiter
from ...agents._behavior_specs import RpcSpec
from ...agents._handler_context import Context, bus_of, host_of
from ...errors import AgentBusError, Conflict, NotConnected, StorageFailed, error_text
from ...messaging._durable._records._stream import RecordStream
from ...messaging._encoding._serialization import full_name
from ...storage._store_access import read_confirmed
from ...storage.turns._model import TurnNotFound
from ...transports._current_reads import read_current
from .._model import Schedule
from ._model import CronRecord, run_id

LONGEST_SLEEP_S = 600.0
"""The loop's clock stands still while a machine is suspended, so a copy reads the broker's clock this often."""
SHORTEST_SLEEP_S = 0.01
PAUSES_S = (0.5, 10.0)
"""The first and the longest pause while a copy waits for the storage, or for the end of an earlier run."""


class CronScheduler:
    """One copy's view of a method's record."""

    def __init__(self, ctx: Context, spec: RpcSpec, schedule: Schedule) -> None:
        self._ctx = ctx
        self._bus = bus_of(ctx)
        self._spec = spec
        self._schedule = schedule
        self._key = f"{ctx.me}.cron.{spec.name}"
        self._started_s = inf  # the broker's time when this copy first read the record
        self._since_s: float | None = None  # `CronRecord.since_s` of this copy's schedule, once that is recorded
        self._pauses = 0  # how often in a row this copy has had to wait
        self._warned_s = 0.0  # the due time of the latest run that was reported as late

    async def run(self) -> None:
        """Submit each run when it is due, until this call is cancelled."""
        if not any(spec.type is self._spec.type for spec in host_of(self._ctx).behaviors.rpc):
            await asyncio.Event().wait()  # A subclass has removed the method.
        while True:
            try:
                await asyncio.sleep(await self._advance())
            except Conflict:
                continue
            except AgentBusError as error:
                if self._pauses % 30 == 5:  # A short outage needs no attention.
                    self._ctx.log.warning("a schedule is delayed", behavior=self._spec.name, error=error_text(error))
                await asyncio.sleep(self._pause_s())

    def _pause_s(self) -> float:
        self._pauses += 1
        return backoff_s(min(self._pauses - 1, 16), *PAUSES_S)

    async def _advance(self) -> float:
        """Make at most one change to the record, or wait for the next run. Return the length of the following pause."""
        now_s = await self._broker_time_s()
        self._started_s = min(self._started_s, now_s)
        revision, record = await self._read()
        if record is None:
            await self._write(CronRecord(self._schedule.cron, self._schedule.timezone, self._started_s), revision)
            return 0.0
        if not record.is_submitted:
            request = cast("Any", self._spec.type)(due_s=record.due_s, occurrences=record.occurrences)
            await submit_request(self._ctx, self._ctx.me, self._spec.name, request, run_id(record.due_s), is_due=True)
            await self._write(replace(record, is_submitted=True), revision)
            return 0.0
        if self._since_s is None and record.schedule == self._schedule:
            self._since_s = record.since_s
        if self._since_s is not None:
            return await self._claim(record.following(self._schedule, self._since_s), revision, now_s)
        if record.next_due_s() <= self._started_s:
            return await self._claim(record, revision, self._started_s)
        await self._write(record.following(self._schedule, self._started_s), revision)
        self._since_s = self._started_s
        return 0.0

    async def _claim(self, record: CronRecord, revision: int, until_s: float) -> float:
        if (due_s := record.next_due_s()) > until_s:
            self._pauses = 0
            await _wait_for_due_time(due_s - until_s)
            return 0.0
        for earlier_s in sorted({record.due_s, record.running_s}):
            if await self._is_unfinished(earlier_s):
                self._report_wait(due_s, earlier_s)
                return self._pause_s()
        await self._write(record.claimed(until_s), revision)
        return 0.0

    def _report_wait(self, due_s: float, earlier_s: float) -> None:
        if self._warned_s != due_s:
            self._warned_s = due_s
            self._ctx.log.warning(
                "a scheduled run waits for the end of an earlier run", behavior=self._spec.name, turn=run_id(earlier_s)
            )

    async def wait_for_other_runs(self, due_s: float) -> None:
        """Return in a turn once no other run is under way, as an old run would be after an operator's retry."""
        assert isinstance(self._ctx, TurnContext)
        waiter = TurnWaiter(self._ctx)
        while True:
            with suppress(Conflict, StorageFailed, NotConnected):
                revision, record = await self._read()
                if record is None:
                    return
                if record.running_s == due_s or not await self._is_unfinished(record.running_s):
                    # A retry writes too, because another run may just have found that this run had failed.
                    await self._write(replace(record, running_s=due_s), revision)
                    return
            await waiter.wait(self._pause_s())

    async def _is_unfinished(self, due_s: float) -> bool:
        if not due_s:
            return False
        address = TurnAddress(self._ctx.me, self._spec.name, run_id(due_s))
        try:
            located = await locate(self._ctx, address, full_name(self._spec.type))
        except TurnNotFound:
            return False
        if not located.has_journal:
            return True
        journal = await self._bus.shared(JournalStore).journal(located.turn.agent, located.turn.id)
        return await journal.exists() and (await journal.read()).ended is None

    async def _broker_time_s(self) -> float:
        """A node whose clock is wrong must neither start a run early nor mark future runs as covered."""
        found = await read_current(self._bus.transport, self._bus.shared(RecordStream).streams.log)
        return found.state.time_s or self._ctx.clock()

    async def _read(self) -> tuple[int, CronRecord | None]:
        revision, value = await read_confirmed(await self._bus.shared(JournalStore).bucket(), self._key)
        return revision, None if value is None else CronRecord.decode(value, self._key)

    async def _write(self, record: CronRecord, revision: int) -> None:
        await (await self._bus.shared(JournalStore).bucket()).update(self._key, record.encode(), revision)


async def _wait_for_due_time(at_most_s: float) -> None:
    """Sleep for part of the time until the next run. `Simulation.skip` reads `at_most_s` to find that run."""
    await asyncio.sleep(min(max(at_most_s, SHORTEST_SLEEP_S), LONGEST_SLEEP_S))
