"""`@cron` runs once in a fleet, through downtime, crashes, deployments and changes of the clocks."""

import asyncio
import subprocess
import sys
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from agentbus import Agent, Message, Refused, cron, every, on, on_final_failure, rpc
from agentbus._turns._submitting import submit_request
from agentbus.entities import Entity
from agentbus.entities._cron._model import CronRecord, run_id
from agentbus.errors import DefinitionError
from agentbus.storage import CheckpointedAgent
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation, explore

BERLIN = ZoneInfo("Europe/Berlin")


class Nothing(Message, package="cron_tests"):
    count: int


class Keyed(Entity):
    state = Nothing

    @on(Nothing, key="count")
    async def take(self, message, ctx): ...


class Singleton(Agent):
    singleton = True


class Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return Nothing()

    def restore(self, state):
        pass


async def idle(_):
    pass


def reports(runs, expression="* * * * *", work=idle, base=Agent, timezone="UTC"):
    """Return an agent that appends the due time and the occurrences of each finished run to `runs`."""

    class Reports(base):
        @cron(expression, timezone=timezone)
        async def report(self, ctx):
            await work(ctx)
            runs.append((ctx.due_s, ctx.occurrences))

    return Reports()


async def aligned(sim, period_s=60):
    """Wait until 1 s after a multiple of the period, and return that multiple as a Unix time."""
    client = await sim.node("client")
    await sim.skip(period_s - client._port().bus.clock_us() / 1e6 % period_s + 1)
    return client, round(client._port().bus.clock_us() / 1e6) - 1


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("base", [Agent, Keyed, Singleton, Checkpointed])
def test_cron_runs_once_in_a_fleet_as_a_turn_with_its_due_time_as_id(base, signed):
    async def scenario(sim):
        client, start_s = await aligned(sim)
        runs = []
        agents = [reports(runs, base=base) for _ in range(3)]
        for number, agent in enumerate(agents):
            await sim.node(f"host{number}", agents=[agent])
        await sim.sleep(125)
        assert runs == [(start_s + 60, 1), (start_s + 120, 1)]
        due = datetime.fromtimestamp(start_s + 60, UTC).isoformat().replace("+00:00", "Z")
        assert (await client.turn(type(agents[0]).report, to="reports", id=due).state()).status == "completed"

    Simulation(signed=signed).run(scenario)


def test_cron_merges_the_occurrences_of_downtime_into_one_run():
    async def scenario(sim):
        _, start_s = await aligned(sim)
        runs = []
        await sim.node("host", agents=[reports(runs)])
        await sim.sleep(5)
        await sim.stop("host")
        await sim.skip(3 * 86400)
        await sim.restart("host")
        await sim.sleep(60)
        assert runs == [(start_s + 60, 3 * 1440), (start_s + 3 * 86400 + 60, 1)]

    Simulation(limit_s=1e6).run(scenario)


def test_cron_run_waits_for_the_end_of_a_slow_run_and_covers_what_was_missed():
    async def scenario(sim):
        _, start_s = await aligned(sim)
        runs = []
        for name in "ab":
            await sim.node(name, agents=[reports(runs, work=lambda ctx: ctx.sleep(150 * (not runs)))])
        await sim.sleep(245)
        assert runs == [(start_s + 60, 1), (start_s + 120, 2), (start_s + 240, 1)]

    Simulation().run(scenario)


@pytest.mark.parametrize("retry_at_s", [110, 125], ids=["before the next run", "during the next run"])
def test_cron_run_that_is_retried_overlaps_no_other_run(retry_at_s):
    async def scenario(sim):
        client, start_s = await aligned(sim)
        runs, running, overlaps = [], [], []

        async def report():
            if now_s() < 100:
                raise ValueError("no data")
            overlaps.extend(running)
            running.append(now_s())
            await asyncio.sleep(20)
            running.clear()

        def now_s():
            return client._port().bus.clock_us() / 1e6 - start_s

        agent = reports(runs, work=lambda ctx: ctx.step("report", report))
        await sim.node("host", agents=[agent])
        await sim.sleep(retry_at_s - now_s())
        await client.turn(type(agent).report, to="reports", id=run_id(start_s + 60)).retry()
        await sim.sleep(178 - now_s())
        assert (sorted(runs), overlaps) == ([(start_s + 60, 1), (start_s + 120, 1)], [])

    Simulation().run(scenario)


def test_cron_run_continues_from_its_step_in_the_next_release():
    async def scenario(sim):
        _, start_s = await aligned(sim)
        runs, steps = [], []

        async def work(ctx):
            await ctx.step("collect", steps.append, ctx.due_s)
            await ctx.sleep(30)

        await sim.node("old", agents=[reports(runs, work=work)])
        await sim.sleep(65)
        await sim.node("new", agents=[reports(runs, work=work)])
        await sim.stop("old")
        await sim.sleep(100)
        assert steps == [start_s + 60, start_s + 120]
        assert runs == [(start_s + 60, 1), (start_s + 120, 1)]

    Simulation().run(scenario)


@pytest.mark.parametrize(
    ("stop_minute", "deploy_minute", "expected"),
    [(21, 20, [10, 30]), (5, 20, [10, 30]), (1, 4, [5, 30]), (35, 20, [10, 30, 32])],
    ids=["rolling", "missed run", "no old run", "both releases"],
)
def test_cron_expression_that_changes_neither_loses_nor_invents_a_run(stop_minute, deploy_minute, expected):
    async def scenario(sim):
        _, start_s = await aligned(sim, 3600)
        runs = []

        async def stop_old():
            await sim.sleep(60 * stop_minute)
            await sim.stop("old")

        await sim.node("old", agents=[reports(runs, "10,30,32 * * * *")])
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(stop_old())
            await sim.sleep(60 * deploy_minute)
            await sim.node("new", agents=[reports(runs, "5,30 * * * *")])
            await sim.sleep(60 * (36 - deploy_minute))
        assert runs == [(start_s + 60 * minute, 1) for minute in expected]

    Simulation().run(scenario)


@pytest.mark.parametrize("is_subclass", [False, True])
def test_cron_schedule_ends_with_its_decorator(is_subclass):
    async def scenario(sim):
        await aligned(sim)
        runs = []
        agent = reports(runs)

        class Reports(type(agent) if is_subclass else Agent):
            report = None

        await sim.node("old", agents=[agent])
        await sim.sleep(65)
        await sim.node("new", agents=[Reports()])
        await sim.stop("old")
        await sim.sleep(200)
        assert len(runs) == 1

    Simulation().run(scenario)


@pytest.mark.parametrize(
    ("expression", "start", "hours", "expected"),
    [
        ("30 2 * * *", "2027-03-28T00:00", 27, ["03-28 03:00+0200", "03-29 02:30+0200"]),
        ("30 2 * * *", "2027-10-31T00:00", 29, ["10-31 02:30+0200", "11-01 02:30+0100"]),
        ("30 * * * *", "2027-10-31T02:00", 2, ["10-31 02:30+0200", "10-31 02:30+0100"]),
    ],
    ids=["spring", "autumn", "autumn hourly"],
)
def test_cron_follows_the_changes_of_daylight_saving_time(expression, start, hours, expected):
    async def scenario(sim):
        client = await sim.node("client")
        start_s = datetime.fromisoformat(start).replace(tzinfo=BERLIN).timestamp()
        await sim.skip(start_s - client._port().bus.clock_us() / 1e6)
        runs = []
        await sim.node("host", agents=[reports(runs, expression, timezone=BERLIN)])
        for _ in range(hours):
            await sim.skip(3599)
            await sim.sleep(1)
        assert [(f"{datetime.fromtimestamp(due_s, BERLIN):%m-%d %H:%M%z}", count) for due_s, count in runs] == [
            (each, 1) for each in expected
        ]

    Simulation(limit_s=1e9).run(scenario)


def test_cron_record_counts_one_occurrence_for_each_day_across_both_changes():
    since_s, until_s = (datetime(year, 1, 1, tzinfo=BERLIN).timestamp() for year in (2027, 2028))
    assert CronRecord("30 2 * * *", "Europe/Berlin", since_s).claimed(until_s).occurrences == 365


def test_cron_run_that_fails_calls_its_hook_and_leaves_the_schedule_running():
    failures, cleanups = [], []

    class Reports(Agent):
        @cron("* * * * *")
        async def report(self, ctx):
            raise ValueError("no data")

        @cron("* * * * *")
        async def clean(self, ctx):
            cleanups.append(ctx.due_s)

        @on_final_failure(report)
        async def gave_up(self, failed, ctx):
            failures.append((failed.id, ctx.due_s))

    async def scenario(sim):
        _, start_s = await aligned(sim)
        await sim.node("host", agents=[Reports()])
        await sim.sleep(125)
        assert cleanups == [start_s + 60, start_s + 120]
        assert failures == [(run_id(due_s), due_s) for due_s in cleanups]

    Simulation().run(scenario)


def test_cron_method_refuses_a_request_of_another_sender():
    async def scenario(sim):
        client, _ = await aligned(sim)
        runs = []
        agent = reports(runs)
        await sim.node("host", agents=[agent])
        method = type(agent).report
        with pytest.raises(Refused, match="only its schedule"):
            await client.request(method, method.request(due_s=60, occurrences=1), to="reports")
        assert runs == []

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("signed", [False, True])
def test_cron_covers_each_occurrence_once_despite_faults(signed):
    async def scenario(sim):
        _, start_s = await aligned(sim)
        runs = {}

        async def work(ctx):
            await ctx.step("report", asyncio.sleep, 1)
            runs[ctx.idempotency_key] = ctx.due_s, ctx.occurrences

        for name in "ab":
            await sim.node(name, agents=[reports([], work=work)])
        await sim.sleep(58)
        async with sim.chaos(settle_s=130):
            await sim.sleep(4)
        covered = sorted(due_s + 60 * number for due_s, count in runs.values() for number in range(count))
        assert len(covered) >= 2
        assert covered == [start_s + 60 * (number + 1) for number in range(len(covered))]

    explore(scenario, runs=15, signed=signed)


@pytest.mark.parametrize(
    ("expression", "timezone", "text"),
    [
        ("30 2 * *", "UTC", "five fields"),
        (3600, "UTC", "five fields"),
        ("61 2 * * *", "UTC", "is invalid"),
        ("0 0 31 2 *", "UTC", "Bad day-of-month|matches no date"),
        ("*/90 * * * *", "UTC", "exceeds its cron field"),
        ("30 2 * * *", "Berlin", "time zone 'Berlin' is unknown"),
        ("30 2 * * *", None, "time zone 'None' is unknown"),
    ],
)
def test_cron_refuses_a_wrong_schedule_at_definition(expression, timezone, text):
    with pytest.raises(DefinitionError, match=f"^@cron at .*report: .*({text})"):
        reports([], expression, timezone=timezone)


def test_cron_refuses_a_wrong_method_at_definition():
    async def report(self, ctx): ...

    async def with_message(self, message, ctx): ...

    with pytest.raises(DefinitionError, match="needs brackets"):
        cron(report)
    with pytest.raises(DefinitionError, match="self, ctx"):
        cron("* * * * *")(with_message)
    with pytest.raises(DefinitionError, match="already another behavior"):
        cron("* * * * *")(every(1)(report))


@pytest.mark.slow
def test_program_without_cron_and_hooks_imports_neither():
    program = """
import sys
from agentbus import Agent, Message, on, rpc
from agentbus.entities import Entity
class Ping(Message, package="plain"):
    text: str
class Plain(Agent):
    @rpc(Ping, Ping, durable=True)
    async def answer(self, ping, ctx): ...
print([name for name in sys.modules if name.startswith("agentbus") and any(
    word in name for word in ("_cron", "_failure_hook", "_event_hook", "_final_failure"))])
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "[]\n"


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("form", ["submit", "request", "other type", "unchecked"])
def test_cron_run_cannot_be_blocked_by_a_request_with_its_id(form, signed):
    class Manual(Agent):
        @rpc(Nothing, Nothing, durable=True)
        async def report(self, nothing, ctx): ...

    async def scenario(sim):
        client, start_s = await aligned(sim)
        runs = []
        method = type(agent := reports(runs)).report
        due, chosen = method.request(due_s=start_s + 60, occurrences=1), run_id(start_s + 60)
        await sim.node("host", agents=[agent])
        if form == "other type":
            await client.submit(Manual.report, Nothing(), to="reports", id=chosen)
        elif form == "unchecked":  # The sender makes no check of its own.
            await submit_request(client, "reports", "report", due, chosen, is_due=True)
        else:
            with pytest.raises(Refused, match="only its schedule"):
                await getattr(client, form)(method, due, to="reports", id=chosen)
        await sim.sleep(1)
        with pytest.raises(TurnNotFound):
            await client.turn(method, to="reports", id=chosen).state()
        await sim.sleep(125)
        assert runs == [(start_s + 60, 1), (start_s + 120, 1)]

    Simulation(signed=signed).run(scenario)


def test_cron_method_is_not_described_as_a_public_method():
    async def scenario(sim):
        node = await sim.node("host", agents=[reports([])])
        assert (await node.describe("reports")).behaviors == ()

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "period_s", "copies"), [("0 0 * * *", 86400, 1), ("0 * * * *", 3600, 2), ("*/5 * * * *", 300, 1)]
)
def test_skip_stops_for_each_run(expression, period_s, copies):
    async def scenario(sim):
        _, start_s = await aligned(sim, period_s)
        runs, starts = [], []

        async def note_start(ctx):
            starts.append(round(ctx.clock()))

        for number in range(copies):
            await sim.node(f"host{number}", agents=[reports(runs, expression, note_start)])
        await sim.skip(3.5 * period_s)
        due = [start_s + period_s * number for number in (1, 2, 3)]
        assert (runs, starts) == ([(due_s, 1) for due_s in due], due)

    Simulation(seed=1).run(scenario)
