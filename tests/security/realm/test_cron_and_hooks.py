"""Schedules and `@on_final_failure` hooks need no permission that an agent lacks."""

import asyncio
import time

import pytest

from agentbus import Agent, Node, cron, on, on_final_failure, on_start
from agentbus._turns._journal_store import JournalStore
from agentbus.agents._handler_context import bus_of
from agentbus.entities._cron._model import CronRecord
from tests.storage.turns.world import Ask

YEAR_S = 366 * 86400


@pytest.mark.slow
async def test_missed_run_and_event_reach_their_hooks_with_identities(world):
    failures = asyncio.Queue()

    class Reports(Agent):
        @on_start
        async def pretend_downtime(self, ctx):
            record = CronRecord("0 0 1 1 *", "UTC", time.time() - YEAR_S)
            await (await bus_of(ctx).shared(JournalStore).bucket()).put("reports.cron.report", record.encode())

        @cron("0 0 1 1 *")
        async def report(self, ctx):
            raise ValueError("no data")

        @on_final_failure(report)
        async def ask_for_help(self, failed, ctx):
            failures.put_nowait(failed)
            await ctx.publish(Ask(), durable=True)

        @on(Ask, durable="help", max_deliver=1)
        async def assist(self, ask, ctx):
            raise KeyError("nobody")

        @on_final_failure(assist)
        async def gave_up(self, failed, ctx):
            failures.put_nowait(failed)

    async with (
        world.enroller(),
        Node(identity=world.identity("host", names=("reports",)), agents=[Reports()]),
        asyncio.timeout(60),
    ):
        run, event = await failures.get(), await failures.get()
    assert run.id.endswith("-01-01T00:00:00Z")
    assert (run.error.error_type, event.error.error_type) == ("ValueError", "KeyError")
