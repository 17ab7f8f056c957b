"""A request with an id outlasts outages within its deadline, and takes effect once."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, errors, rpc
from agentbus.cli._cancellable_request import parts_of
from agentbus.entities import Entity, EntityContext
from agentbus.errors import AgentBusError, DeadlineExceeded, NoResponders, NotConnected, SchemaMismatch
from agentbus.testing import Simulation, explore


class Add(Message, package="tests.redelivery"):
    key: str = ""
    takes_s: float = 0.0
    error: str = ""


class Total(Message, package="tests.redelivery"):
    count: int = 0


async def work(add, keys, ctx):
    keys.append(ctx.idempotency_key)
    await asyncio.sleep(add.takes_s)
    if add.error:
        raise getattr(errors, add.error)("from the handler")


def entity(keys):
    class Till(Entity):
        state = Total

        @rpc(Add, Total, key="key")
        async def add(self, add: Add, ctx: EntityContext[Total]) -> Total:
            ctx.state.count += 1
            await work(add, keys, ctx)
            return ctx.state

    return Till()


def turn(keys):
    class Till(Agent):
        @rpc(Add, Total, durable=True, join=lambda chunks: chunks[0])
        async def add(self, add: Add, ctx: Context):
            await ctx.step("work", lambda: work(add, keys, ctx))
            yield Total(count=len(set(keys)))

    return Till()


async def request(web, name="one", timeout_s=120, to="till", **fields):
    return (await web.request(Add(key="a", **fields), Total, to=to, id=name, timeout_s=timeout_s)).count


async def stream(web, name="one", timeout_s=120, to="till", **fields):
    async with web.stream(Add(key="a", **fields), Total, to=to, id=name, timeout_s=timeout_s) as answer:
        [total] = [each async for each in answer]
    return total.count


async def command(web, to="till", **fields):
    [total] = [each async for each in parts_of(web, Add(key="a", **fields), Total, to or "", "", 120, "one")]
    return total.count


with_command = pytest.mark.parametrize("ask", [request, stream, command])
both_forms = pytest.mark.parametrize("ask", [request, stream])
both_receivers = pytest.mark.parametrize("till", [entity, turn])


@pytest.mark.slow
@with_command
@pytest.mark.parametrize("to", ["till", None])
@pytest.mark.parametrize("crashes", [False, True])
def test_interrupted_request_waits_for_the_next_copy(ask, to, crashes):
    async def scenario(sim):
        await sim.node("old", agents=[entity([])])
        reply = asyncio.ensure_future(ask(await sim.node("web"), to=to, takes_s=8))
        await sim.sleep(2)
        if crashes:
            sim.crash("old")
        else:
            await sim.stop("old")
        await sim.sleep(6)
        await sim.node("new", agents=[entity([])])
        assert await reply == 1

    Simulation(seed=1, signed=to is None).run(scenario)


@with_command
@both_receivers
def test_request_outlasts_a_partition_that_drops_all_early_resends(ask, till):
    async def scenario(sim):
        await sim.node("host", agents=[till([])])
        web = await sim.node("web")
        sim.partition({"web"}, {"host"})
        reply = asyncio.ensure_future(ask(web))
        await sim.sleep(40)
        sim.heal()
        assert await reply == 1

    Simulation(seed=1).run(scenario)


@both_forms
def test_only_a_request_with_an_id_waits_for_its_connection(ask):
    async def scenario(sim):
        await sim.node("host", agents=[entity([])])
        web = await sim.node("web")
        sim.disconnect("web")
        reply = asyncio.ensure_future(ask(web))
        began_s = sim.now()
        with pytest.raises(NotConnected):
            await ask(web, None)
        assert sim.now() == began_s
        with pytest.raises(NotConnected):
            await ask(web, "short", timeout_s=3)
        sim.reconnect("web")
        assert await reply == 1

    Simulation(seed=1).run(scenario)


@both_forms
@both_receivers
def test_errors_of_the_handler_and_an_unknown_name_fail_at_once(ask, till):
    """A durable turn waits out an outage itself, so only an entity passes one on."""
    keys = []
    errors = ["Refused"]
    if isinstance(till([]), Entity):
        errors += ["Busy", "DeadlineExceeded", "NoResponders", "NotConnected"]

    async def scenario(sim):
        await sim.node("host", agents=[till(keys)])
        web = await sim.node("web")
        began_s = sim.now()
        for name in errors:
            with pytest.raises(AgentBusError, match="from the handler"):
                await ask(web, name, error=name)
        with pytest.raises(NoResponders):
            await ask(web, to="misspelt")
        assert sim.now() - began_s < 3

    Simulation(seed=1).run(scenario)
    assert len(keys) == len(errors)


@with_command
@both_receivers
def test_handler_does_not_run_again_if_its_error_was_lost(ask, till):
    keys = []

    async def scenario(sim):
        await sim.node("host", agents=[till(keys)])
        web = await sim.node("web")
        sim.link("host", "web", delay_s=(0.2, 0.2))
        reply = asyncio.ensure_future(ask(web, error="HandlerFailed"))
        await sim.until(lambda: keys)
        sim.disconnect("web")
        await sim.sleep(4)
        assert not reply.done()
        sim.reconnect("web")
        with pytest.raises(errors.HandlerFailed, match="from the handler"):
            await reply

    Simulation(seed=1).run(scenario)
    assert len(keys) == 1


@with_command
@both_receivers
def test_reply_that_is_lost_after_heartbeats_is_fetched_again(ask, till):
    keys = []

    async def scenario(sim):
        await sim.node("host", agents=[till(keys)])
        reply = asyncio.ensure_future(ask(await sim.node("web"), takes_s=2))
        await sim.sleep(1.8)
        sim.disconnect("web")
        await sim.sleep(0.5)
        sim.reconnect("web")
        assert await reply == 1

    Simulation(seed=1).run(scenario)
    assert len(keys) == 1


@pytest.mark.slow
@both_receivers
@pytest.mark.parametrize("fault", ["stop", "crash", "lost request", "lost reply"])
def test_stream_without_a_deadline_outlasts_a_short_outage(till, fault):
    keys = []

    async def scenario(sim):
        await sim.node("old", agents=[till(keys)])
        web = await sim.node("web")
        if fault == "lost request":
            sim.partition({"web"}, {"old"})
        reply = asyncio.ensure_future(stream(web, timeout_s=None, takes_s=8))
        await sim.sleep(2)
        sim.heal()
        await sim.node("new", agents=[till(keys)])
        if fault == "stop":
            await sim.stop("old")
        elif fault == "crash":
            sim.crash("old")
        elif fault == "lost reply":
            await sim.sleep(5)
            sim.disconnect("web")
            await sim.sleep(2)
            sim.reconnect("web")
        assert await reply == 1

    Simulation(seed=1).run(scenario)
    assert len(set(keys)) == 1


@pytest.mark.parametrize(("till", "fault"), [(entity, "crash"), (entity, "partition"), (turn, "partition")])
def test_stream_without_a_deadline_does_not_wait_forever(till, fault):
    async def scenario(sim):
        await sim.node("old", agents=[till([])])
        web = await sim.node("web")
        if fault == "partition":
            sim.partition({"web"}, {"old"})
        reply = asyncio.ensure_future(stream(web, timeout_s=None, takes_s=8))
        await sim.sleep(2)
        if fault == "crash":
            sim.crash("old")
        await sim.sleep(45)
        assert isinstance(reply.exception(), DeadlineExceeded)

    Simulation(seed=1).run(scenario)


@both_forms
@pytest.mark.parametrize(("first", "second"), [("till", None), (None, "till"), ("another type", "till")])
def test_request_waits_for_an_agent_that_has_responded_on_another_route(ask, first, second):
    async def scenario(sim):
        await sim.node("old", agents=[entity([])])
        web = await sim.node("web")
        if first == "another type":
            with pytest.raises(SchemaMismatch):
                await web.request(Total(), Total, to="till")
        else:
            await ask(web, to=first)
        await sim.stop("old")
        reply = asyncio.ensure_future(ask(web, to=second))
        await sim.sleep(3)
        await sim.node("new", agents=[entity([])])
        assert await reply == 1

    Simulation(seed=1).run(scenario)


class WithoutReceipts(Agent):
    @rpc(Add, Total)
    async def add(self, add: Add, ctx: Context) -> Total:
        return Total()


@both_forms
@pytest.mark.parametrize("successor", [None, WithoutReceipts])
def test_later_refusal_does_not_hide_that_the_request_may_have_run(ask, successor):
    async def scenario(sim):
        await sim.node("old", agents=[entity([])])
        web = await sim.node("web")
        reply = asyncio.ensure_future(ask(web, timeout_s=15, takes_s=8))
        await sim.sleep(2)
        sim.crash("old")
        if successor is not None:
            await sim.node("new", agents={"till": successor()})
        with pytest.raises(DeadlineExceeded, match="its process is gone"):
            await reply
        with pytest.raises(NoResponders if successor is None else SchemaMismatch):
            await ask(web, "two", timeout_s=3)

    Simulation(seed=1).run(scenario)


@both_forms
def test_waiting_request_ends_with_its_node(ask):
    async def scenario(sim):
        await sim.node("host", agents=[entity([])])
        web = await sim.node("web")
        await ask(web)
        await sim.stop("host")
        reply = asyncio.ensure_future(ask(web, "two"))
        await sim.sleep(3)
        assert not reply.done()
        await sim.stop("web")
        with pytest.raises((errors.Closed, NotConnected)):
            await asyncio.wait_for(reply, 1)

    Simulation(seed=1).run(scenario)


@pytest.mark.extended
@both_forms
@both_receivers
def test_requests_take_effect_once_under_random_faults(ask, till):
    async def scenario(sim):
        keys = []
        for name in "ab":
            await sim.node(name, agents=[till(keys)])
        web = await sim.node("web")
        async with sim.chaos(settle_s=0):
            counts = [await ask(web, str(number), timeout_s=300, takes_s=0.2) for number in range(6)]
        assert counts == [1, 2, 3, 4, 5, 6]

    explore(scenario, runs=20)


@with_command
@both_receivers
def test_first_request_of_a_node_waits_for_an_agent_that_has_stored_work(ask, till):
    async def scenario(sim):
        await ask(await sim.node("old", agents=[till([])]))
        await sim.stop("old")
        reply = asyncio.ensure_future(ask(await sim.node("web")))
        await sim.sleep(3)
        await sim.node("new", agents=[till([])])
        assert await reply == 1

    Simulation(seed=1).run(scenario)
