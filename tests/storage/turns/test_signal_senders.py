"""Work that is repeated sends each of its signals once."""

import asyncio

import pytest

from agentbus import Agent, Message, on, rpc
from agentbus._turns._handle import named_handle
from agentbus.entities import Entity
from agentbus.errors import TurnEnded
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .signalling import Case, Decision, Outcome, host, listed, receiving, reviewer, started, status, texts

YES = Decision(text="yes")


class Click(Message, package="signalling"):
    key: str = ""


def turn_of(ctx, kind):
    return ctx.turn(kind.review, to="review", id="t")


def subscriber(body, **options):
    class Sender(Agent):
        @on(Click, durable="clicks", **options)
        async def click(self, click, ctx):
            await body(ctx)

    return Sender()


def entity(body, **options):
    class Sender(Entity):
        state = Outcome

        @on(Click, key="key", **options)
        async def click(self, click, ctx):
            await body(ctx)

    return Sender()


def workflow(body):
    class Sender(Agent):
        @on(Click, durable="clicks")
        async def click(self, click, ctx):
            await ctx.submit(Sender.work, click, to="sender", id="w")

        @rpc(Click, Outcome, durable=True)
        async def work(self, click, ctx):
            await body(ctx)
            return Outcome()

    return Sender()


def step(body):
    return workflow(lambda ctx: ctx.step("send", lambda: body(ctx)))


async def click(sim, agent):
    await sim.node("sender", agents={"sender": agent})
    await sim.running("web").publish(Click(key="k"), durable=True)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("count", [2, 3], ids=["the turn ends in between", "the turn waits for more"])
@pytest.mark.parametrize("sender", [subscriber, entity, workflow, step])
def test_sender_that_crashes_after_two_equal_signals_sends_two(sender, count, signed):
    async def scenario(sim):
        async def body(ctx):
            await turn_of(ctx, kind).signal(YES)
            await turn_of(ctx, kind).signal(YES)
            attempts.append(ctx.node)
            if len(attempts) == 1:
                await asyncio.Event().wait()
            finished.append(ctx.node)

        attempts, finished = [], []
        _, turn = await started(sim, kind := reviewer(receiving(count, timeout_s=1000)))
        await click(sim, sender(body))
        await sim.until(lambda: attempts)
        sim.crash("sender")
        await sim.skip(300)  # The broker forgets the ids of the events.
        await sim.restart("sender")
        await sim.until(lambda: finished, every_s=1)
        await sim.skip(1100)
        assert await texts(turn) == ["yes", "yes", "timeout"][:count]

    Simulation(signed=signed).run(scenario)


@simulated
async def test_turn_that_is_parked_between_equal_signals_sends_both(sim):
    async def body(ctx):
        for _ in range(2):
            await turn_of(ctx, kind).signal(YES)
            await ctx.sleep(100)
        finished.append(ctx.node)

    finished = []
    _, turn = await started(sim, kind := reviewer(receiving(2, timeout_s=150)))
    await click(sim, workflow(body))
    assert await texts(turn) == ["yes", "yes"]
    await sim.until(lambda: finished, timeout_s=200, every_s=1)  # Its replay does not notice that the turn has ended.


@simulated
async def test_retry_with_another_signal_is_stopped(sim):
    async def body(ctx):
        await turn_of(ctx, kind).signal(Decision(text=f"attempt {ctx.delivery.attempt}"))
        if ctx.delivery.attempt == 1:
            raise ConnectionError("the database does not answer")

    web, turn = await started(sim, kind := reviewer(receiving(2, timeout_s=60)))
    await click(sim, subscriber(body))
    assert await texts(turn) == ["attempt 1", "timeout"]
    [letter] = await web.dead_letters.ls()
    assert "signal signalling.Decision" in str(letter)


@pytest.mark.parametrize("sender", [subscriber, entity, workflow, step])
@simulated
async def test_each_attempt_can_catch_the_error_of_an_ended_turn(sim, sender):
    async def body(ctx):
        try:
            await turn_of(ctx, kind).signal(YES)
        except TurnEnded:
            caught.append(ctx.node)
        await turn_of(ctx, kind).state()
        if len(caught) == 1:
            await asyncio.Event().wait()

    caught = []
    await started(sim, kind := reviewer(receiving(timeout_s=0)))
    await click(sim, sender(body))
    await sim.until(lambda: caught)
    await sim.sleep(1)
    sim.crash("sender")
    await sim.restart("sender")
    await sim.until(lambda: len(caught) == 2, every_s=1)


@simulated
async def test_signal_of_an_entity_is_rolled_back_with_its_state(sim):
    async def body(ctx):
        await turn_of(ctx, kind).signal(YES)
        raise KeyError("a bug")

    web, turn = await started(sim, kind := reviewer(receiving()))
    await click(sim, entity(body))
    await sim.sleep(30)
    assert len(await web.dead_letters.ls()) == 1
    assert (await status(turn), await listed(web, turn)) == ("running", [])


@simulated
async def test_entity_submits_and_signals_in_one_transaction(sim):
    async def body(ctx):
        await (await ctx.submit(kind.review, Case(), to="review", id="t")).signal(YES)
        with pytest.raises(TurnNotFound):
            await ctx.turn(kind.review, to="review", id="other").signal(YES)

    await host(sim, kind := reviewer(receiving(timeout_s=5)))
    web = await sim.node("web")
    await click(sim, entity(body))
    await sim.sleep(5)
    assert await texts(turn_of(web, kind)) == ["yes"]


@simulated
async def test_caller_without_the_class_signals_by_names_and_only_in_its_scope(sim):
    web, turn = await started(sim, reviewer(receiving()))
    with pytest.raises(TurnNotFound):
        await named_handle(web, "review", "review", "t", owner="0a" * 20).signal(YES)
    await named_handle(web, "review", "review", "t").signal(YES)
    assert await texts(turn) == ["yes"]
