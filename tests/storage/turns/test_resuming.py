"""A caller that stays reads the answer of a durable turn to its end, whatever happens to the agent's process."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, rpc
from agentbus.errors import Busy, DeadlineExceeded, HandlerFailed
from agentbus.storage.turns import TurnInterrupted
from agentbus.testing import Simulation

from .world import Ask, Books, Clerk, Part, whole

pytestmark = pytest.mark.slow


def joined(parts):
    return Part(text=" ".join(part.text for part in parts))


class Baker(Agent):
    """Has one step that takes as many seconds as the request says."""

    @rpc(Ask, Part, durable=lambda ask: f"order {ask.text}", join=joined)
    async def bake(self, ask: Ask, ctx: Context):
        yield Part(text="baking")
        await ctx.step("bake", asyncio.sleep, float(ask.text.removesuffix(" burnt")))
        if ask.text.endswith("burnt"):
            raise Busy("the oven is on fire")
        yield Part(text="done")


async def texts(answer):
    return [part.text async for part in answer]


async def end(sim, how, name="one"):
    if how == "kill":
        sim.crash(name)
    elif how == "freeze":
        sim.freeze(name)
    else:
        await sim.stop(name)


@pytest.mark.parametrize("how", ["kill", "stop", "freeze"])
@pytest.mark.parametrize("point", range(10))
def test_a_caller_reads_each_part_once(how, point):
    books = Books()

    async def scenario(sim):
        await sim.node("one", agents=[Clerk(books)], drain_s=0.05)
        buyer = await sim.node("buyer")
        sim.link(delay_s=(0.0, 0.004))
        async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            first = await anext(answer)
            await sim.node("two", agents=[Clerk(books)])
            await sim.sleep(0.17 * point)
            await end(sim, how)
            return [first.text, *await texts(answer)]

    assert Simulation(point).run(scenario) == whole("buyer", "boat")
    assert len(books.called) <= 4


@pytest.mark.parametrize("point", range(30))
def test_a_caller_is_not_told_of_a_failure_if_a_kill_before_the_first_part_leaves_the_turn_alive(point):
    books = Books()

    async def scenario(sim):
        await sim.node("one", agents=[Clerk(books)])
        buyer = await sim.node("buyer")
        sim.link(delay_s=(0.002, 0.002))
        async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
            await sim.sleep(0.002 * point + 0.001)
            sim.crash("one")
            await sim.sleep(1.0)
            await sim.node("two", agents=[Clerk(books)])
            (outcome,) = await asyncio.gather(texts(answer), return_exceptions=True)
        await sim.sleep(60.0)
        assert (outcome == whole("buyer", "boat")) if books.called else isinstance(outcome, Exception)

    Simulation(point).run(scenario)


def test_a_caller_waits_through_a_long_step_and_several_deployments():
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="500"), to="baker") as answer:
            for _ in range(3):
                await sim.sleep(200.0)
                sim.crash("one")
                await sim.sleep(45.0)
                await sim.restart("one")
            assert await texts(answer) == ["baking", "done"]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("how", ["kill", "stop", "freeze"])
def test_the_error_names_follow_and_the_turn_if_no_process_continues(how):
    async def scenario(sim):
        await sim.node("one", agents=[Baker()], drain_s=0.1)
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="9"), to="baker") as answer:
            await anext(answer)
            await end(sim, how)
            began = sim.now()
            with pytest.raises(TurnInterrupted, match=rf"within 60 s.*follow\('{answer.id}', \.+, after=1\)") as raised:
                await anext(answer)
        assert 60.0 <= sim.now() - began < 67.0
        assert not raised.value.retryable
        await sim.node("two", agents=[Baker()])
        async with buyer.follow(raised.value.turn, Part, after=1) as rest:
            assert await texts(rest) == ["done"]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("request_ids", [False, True])
@pytest.mark.parametrize("how", ["kill", "stop", "pause"])
def test_callers_of_queued_turns_keep_waiting_while_a_copy_works_through_the_queue(how, request_ids):
    class Oven(Agent):
        @rpc(Ask, Part, durable=True, concurrency=1)
        async def bake(self, ask: Ask, ctx: Context) -> Part:
            await ctx.step("bake", asyncio.sleep, 25)
            return Part(text=ask.text)

    async def order(buyer, cake):
        options = {"id": cake} if request_ids else {}
        return (await buyer.request(Ask(text=cake), Part, to="oven", timeout_s=400, **options)).text

    async def scenario(sim):
        await sim.node("one", agents=[Oven()])
        buyer = await sim.node("buyer")
        cakes = [f"cake {number}" for number in range(5)]
        replies = asyncio.gather(*(order(buyer, cake) for cake in cakes))
        await sim.sleep(2)
        if how == "pause":
            sim.pause("one")
            await sim.sleep(5)
            sim.resume("one")
        else:
            await end(sim, how)
            await sim.node("two", agents=[Oven()])
        assert await replies == cakes

    Simulation(1).run(scenario)


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(("absent", "timeout_s"), [("one", 400), ("broker", 400), ("one", 80)])
def test_request_with_an_id_waits_for_its_interrupted_turn_until_its_deadline(absent, timeout_s, streams):
    work = []

    class Oven(Agent):
        @rpc(Ask, Part, durable=True, join=joined)
        async def bake(self, ask: Ask, ctx: Context):
            await ctx.step("mix", work.append, "mix")
            await ctx.step("bake", asyncio.sleep, 9)
            yield Part(text="done")

    async def order(buyer):
        options = {"to": "oven", "id": "cake", "timeout_s": timeout_s}
        if not streams:
            return [(await buyer.request(Ask(), Part, **options)).text]
        async with buyer.stream(Ask(), Part, **options) as answer:
            return await texts(answer)

    async def scenario(sim):
        await sim.node("one", agents=[Oven()])
        reply = asyncio.create_task(order(await sim.node("buyer")))
        await sim.sleep(2)
        sim.crash(absent)
        await sim.sleep(75)
        assert not reply.done()
        await sim.sleep(25)
        await sim.restart(absent)
        if timeout_s > 100:
            assert await reply == ["done"]
        else:
            assert isinstance(reply.exception(), TurnInterrupted)
        assert work == ["mix"]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("cancels", [False, True])
def test_interrupted_request_with_an_id_can_be_sent_again(cancels):
    work = []

    class Oven(Agent):
        @rpc(Ask, Part, durable=True)
        async def bake(self, ask: Ask, ctx: Context):
            await ctx.step("mix", work.append, "mix")
            yield Part(text="baking")
            await ctx.step("bake", asyncio.sleep, 9)
            await ctx.step("pack", work.append, "pack")
            yield Part(text="done")

    async def scenario(sim):
        await sim.node("one", agents=[Oven()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Oven.bake, Ask(), to="oven", id="cake") as answer:
            await anext(answer)
            await end(sim, "kill")
            with pytest.raises(TurnInterrupted, match="again only if it has an id=") as raised:
                await anext(answer)
        await sim.node("two", agents=[Oven()])
        async with buyer.stream(Oven.bake, Ask(), to="oven", id="cake") as again:
            assert (await anext(again)).text == "baking"
            if cancels:
                await buyer.cancel(again.id)
            else:
                assert await texts(again) == ["done"]
                async with buyer.follow(again.id, Part) as stored:
                    assert await texts(stored) == ["baking", "done"]
        await sim.sleep(30)
        # The repetition has its own id, which refers to the interrupted turn.
        for turn in (again.id, raised.value.turn):
            assert (await buyer.turn_state(turn, Part)).status == ("cancelled" if cancels else "completed")

    Simulation(1).run(scenario)
    assert work == (["mix"] if cancels else ["mix", "pack"])


def test_a_caller_reads_on_after_a_restart_of_the_broker():
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="9"), to="baker") as answer:
            await anext(answer)
            sim.crash("one")
            await sim.sleep(4.0)
            sim.crash("broker")
            await sim.sleep(20.0)
            await sim.restart("broker")
            await sim.node("two", agents=[Baker()])
            assert await texts(answer) == ["done"]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_a_request_gets_the_joined_answer_from_another_process(how):
    async def scenario(sim):
        await sim.node("one", agents=[Baker()], drain_s=0.1)
        buyer = await sim.node("buyer")
        asking = asyncio.create_task(buyer.request(Baker.bake, Ask(text="3"), to="baker"))
        await sim.sleep(1.0)
        await sim.node("two", agents=[Baker()])
        await end(sim, how)
        assert (await asking).text == "baking done"

    Simulation(1).run(scenario)


def test_answers_of_several_agents_are_resumed():
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream_all(Baker.bake, Ask(text="3")) as answers:
            await anext(answers)
            sim.crash("one")
            await sim.restart("one")
            assert [(name, part.text) async for name, part in answers] == [("baker", "done")]
            assert not answers.failures

    Simulation(1).run(scenario)


@pytest.mark.parametrize("limit", ["timeout_s", "idle_s"])
def test_the_limits_of_a_caller_hold_during_a_takeover(limit):
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="9"), to="baker", **{limit: 20.0}) as answer:
            await anext(answer)
            sim.crash("one")
            began = sim.now()
            with pytest.raises(DeadlineExceeded, match=rf"\({limit}\).*follow\('{answer.id}'"):
                await anext(answer)
        assert sim.now() - began == pytest.approx(20.0, abs=0.5)

    Simulation(1).run(scenario)


@pytest.mark.parametrize("killed", [False, True])
def test_a_caller_gets_the_error_that_ends_the_turn(killed):
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="2 burnt"), to="baker") as answer:
            await anext(answer)
            if killed:
                sim.crash("one")
                await sim.restart("one")
            with pytest.raises(Busy, match="on fire"):
                await anext(answer)

    Simulation(1).run(scenario)


def test_a_resumed_turn_can_be_cancelled():
    async def scenario(sim):
        await sim.node("one", agents=[Baker()])
        buyer = await sim.node("buyer")
        async with buyer.stream(Baker.bake, Ask(text="500"), to="baker") as answer:
            await anext(answer)
            sim.crash("one")
            await sim.restart("one")
            await sim.sleep(20.0)
            await buyer.cancel("order 500")
            with pytest.raises(HandlerFailed, match="the turn was cancelled"):
                await anext(answer)

    Simulation(1).run(scenario)
