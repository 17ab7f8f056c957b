"""Lifespans across outages, and what a stop waits for and logs. In virtual time."""

import asyncio
import time
from contextlib import suppress
from itertools import pairwise

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, DeadlineExceeded, Supervision, lifespan, on, on_start, on_stop, rpc
from agentbus.errors import AgentStopped, NotConnected
from agentbus.testing import Simulation

ASK = StringValue()


def logged(sim, words):
    return [entry for entry in sim.logs if words in entry["event"]]


class Database:
    """A server that a test takes down, and the times at which clients tried to connect."""

    def __init__(self, error=ConnectionError("refused")):  # noqa: B008
        self.down = asyncio.Event()
        self.error = error
        self.attempts = []


class Client(Agent):
    def __init__(self, database):
        self.database = database

    @lifespan
    async def connect(self, ctx):
        self.database.attempts.append(ctx.now())
        if self.database.down.is_set():
            raise self.database.error
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(self.read())
            yield
            reading.cancel()

    async def read(self):
        await self.database.down.wait()
        raise self.database.error

    @rpc(StringValue, StringValue)
    async def answer(self, ask, ctx):
        return StringValue(value="there")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "error", [ConnectionError("refused"), ExceptionGroup("all failed", [OSError()]), NotConnected("no link")]
)
def test_a_lifespan_is_retried_for_as_long_as_its_server_is_away(error):
    async def scenario(sim):
        database = Database(error)
        node = await sim.node("a", agents=[Client(database)])
        database.down.set()
        await sim.sleep(3600.0)
        database.down.clear()
        assert (await node.request(ASK, StringValue)).value == "there"
        assert sim.now() <= 3610.1
        pauses = [after - before for before, after in pairwise(database.attempts)]
        assert max(pauses) == pytest.approx(10.0)
        assert min(pauses[10:]) > 3.0

    Simulation(seed=1).run(scenario)


def test_a_start_hook_that_fails_during_the_outage_is_retried_too():
    class Lazy(Client):
        @lifespan
        async def connect(self, ctx):
            async with asyncio.TaskGroup() as group:
                reading = group.create_task(self.read())
                yield
                reading.cancel()

        @on_start
        async def ping(self, ctx):
            await asyncio.sleep(0.1)

    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[Lazy(database)])
        database.down.set()
        await sim.sleep(100.0)
        database.down.clear()
        assert (await node.request(ASK, StringValue)).value == "there"

    Simulation(seed=1).run(scenario)


def test_a_group_that_contains_the_cancellation_restarts_the_agent():
    class Grouping(Agent):
        @lifespan
        async def connect(self, ctx):
            self.task = asyncio.current_task()
            try:
                yield
            except asyncio.CancelledError as cancelled:
                raise BaseExceptionGroup("the client failed", [cancelled, OSError()]) from None

    async def scenario(sim):
        node = await sim.node("a", agents=[agent := Grouping()])
        agent.task.cancel()
        await sim.sleep(1.0)
        assert node.agent_statistics("grouping").restarts == 1

    Simulation(seed=1).run(scenario)


def test_a_failure_at_the_first_start_ends_the_start():
    async def scenario(sim):
        database = Database()
        database.down.set()
        with pytest.raises(AgentStopped, match="could not start: ConnectionError"):
            await sim.node("a", agents=[Client(database)])

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    "policy", [Supervision(on_failure="resume", max_restarts=3), Supervision(max_restarts=1, then="escalate")]
)
def test_an_agent_with_an_explicit_limit_keeps_it(policy):
    class Limited(Client):
        supervision = policy

    async def scenario(sim):
        database = Database()
        node = await sim.node("a", agents=[Limited(database)])
        database.down.set()
        with pytest.raises(AgentStopped):
            await node.run()
        assert len(database.attempts) == 1 + policy.max_restarts

    Simulation(seed=1).run(scenario)


def test_a_stop_during_an_outage_is_immediate():
    async def scenario(sim):
        database = Database()
        await sim.node("a", agents=[Client(database)])
        database.down.set()
        await sim.sleep(100.0)
        await sim.stop("a")
        assert sim.now() < 100.5

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("drain_s", "takes_s", "closes"), [(30.0, 25.0, True), (30.0, 35.0, False), (0.1, 4.0, True)])
def test_the_time_for_closing_follows_a_longer_drain_s(drain_s, takes_s, closes):
    said = []

    class Slow(Agent):
        @lifespan
        async def connect(self, ctx):
            yield
            await asyncio.sleep(takes_s)
            said.append("closed")

        @on_stop
        async def flush(self, ctx):
            await asyncio.sleep(takes_s)
            said.append("flushed")

    async def scenario(sim):
        await sim.node("a", agents=[Slow()], drain_s=drain_s)
        await sim.stop("a")
        assert said == (["flushed", "closed"] if closes else [])

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("ending", ["stop", "restart"])
@pytest.mark.parametrize(("takes_s", "closed_s", "errors"), [(4.0, 4.0, 0), (60.0, 6.0, 1)])
def test_a_lifespan_waits_for_a_thread_that_outlives_its_handler(ending, takes_s, closed_s, errors):
    closed = []

    class Booking(Agent):
        supervision = Supervision()

        @lifespan
        async def connect(self, ctx):
            yield
            closed.append(ctx.now())

        @rpc(StringValue, StringValue)
        async def book(self, ask, ctx):
            if ask.value:
                raise ValueError("boom")
            await ctx.work(time.time, takes_s=takes_s)
            return ask

    async def scenario(sim):
        node = await sim.node("a", agents=[Booking()])
        with pytest.raises(DeadlineExceeded):
            await node.request(ASK, StringValue, timeout_s=1.0)
        with suppress(Exception):
            await (sim.stop("a") if ending == "stop" else node.request(StringValue(value="fail"), StringValue))
        await sim.sleep(10.0)
        assert closed == [pytest.approx(closed_s, abs=0.1)]
        assert [entry["functions"] for entry in logged(sim, "waiting for functions")] == [["time"]]
        assert len(logged(sim, "still running")) == errors

    Simulation(seed=1).run(scenario)


def test_a_function_that_a_lifespan_awaits_itself_does_not_delay_the_stop():
    class Serving(Agent):
        @lifespan
        async def serve(self, ctx):
            task = asyncio.create_task(ctx.work(time.time, takes_s=1000.0))
            yield
            task.cancel()

    async def scenario(sim):
        await sim.node("a", agents=[Serving()])
        await sim.sleep(1.0)
        await sim.stop("a")
        assert sim.now() < 1.1

    Simulation(seed=1).run(scenario)


def mailer(handled, takes_s, **options):
    class Mailer(Agent):
        @on(StringValue, **options)
        async def mail(self, event, ctx):
            await asyncio.sleep(takes_s)
            handled.append(event)

    return Mailer()


@pytest.mark.parametrize("ending", ["stop", "remove"])
@pytest.mark.parametrize(("takes_s", "concurrency"), [(0.1, 1), (0.1, 4), (100.0, 4)])
def test_a_stop_logs_the_number_of_dropped_events_in_one_line(ending, takes_s, concurrency):
    async def scenario(sim):
        handled = []
        node = await sim.node("a", agents=[mailer(handled, takes_s, concurrency=concurrency)])
        for _ in range(300):
            await node.publish(ASK)
        await sim.sleep(0.01)
        await (sim.stop("a") if ending == "stop" else node.remove("mailer"))
        assert [entry["count"] for entry in logged(sim, "dropped")] == [300 - len(handled)]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("stops", [False, True])
def test_the_rate_limit_of_the_log_loses_no_count(stops):
    async def scenario(sim):
        handled = []
        node = await sim.node("a", agents=[mailer(handled, 0.1, mailbox=2)])
        for _ in range(50):
            await node.publish(ASK)
            await sim.sleep(0.001)
        await (sim.stop("a") if stops else sim.sleep(2.0))
        assert sum(entry["count"] for entry in logged(sim, "dropped")) == 50 - len(handled) > 40

    Simulation(seed=1).run(scenario)
