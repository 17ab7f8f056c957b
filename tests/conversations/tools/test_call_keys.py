"""Each tool call has one key through crashes, retries and outages."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

from agentbus import Agent, AgentBusError, Context, Message, on, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.conversations.sessions import read_session
from agentbus.entities import Entity, EntityContext
from agentbus.errors import Busy, ModelUnavailable
from agentbus.testing import Simulation, explore


class Credit(Message, package="keys"):
    cents: int


class Accounts(Entity):
    state = Credit

    @rpc(Credit, Credit, key=lambda _: "bert")
    async def credit(self, credit: Credit, ctx: EntityContext[Credit]) -> Credit:
        await asyncio.sleep(0.5)
        ctx.state.cents += credit.cents
        return ctx.state


@dataclass
class World:
    """An assistant whose model makes `rounds` rounds of `parallel` equal refunds, and then reports the last result."""

    remote: bool = False
    idempotent: bool = False
    durable: bool = True
    rounds: int = 1
    parallel: int = 1
    search: str = ""
    effect: Callable[[Context], Awaitable[object]] = lambda _: asyncio.sleep(8)
    outages: list[int] = field(default_factory=list)  # the numbers of results at which the model fails
    keys: list[str] = field(default_factory=list)

    def agents(self) -> tuple[Agent, Agent]:
        world = self

        async def scripted(messages: list[Any], tools: list[Any]) -> AsyncIterator[Any]:
            await asyncio.sleep(1)
            start = max(at for at, each in enumerate(messages) if each["role"] == "user")
            results = [each["content"] for each in messages[start:] if each["role"] == "tool"]
            if messages[start]["content"] == "hello" or not tools:
                yield "hello"
            elif len(results) in world.outages:
                world.outages.remove(len(results))
                yield "Well"
                raise ModelUnavailable("overloaded")
            elif len(results) >= world.rounds * world.parallel:
                yield results[-1]
            else:
                for _ in range(world.parallel):
                    yield {"name": "refund", "arguments": {}}

        class Shop(Agent):
            @tool(annotations={"idempotentHint": world.idempotent})
            async def refund(self, ctx: Context) -> str:
                """Refunds an order."""
                world.keys.append(ctx.idempotency_key)
                await world.effect(ctx)
                return "refunded"

        class Assistant(Shop):
            reads_history = True
            model = Model(scripted)

            @rpc(Ask, Part, durable=world.durable, join=lambda parts: Part(text="".join(each.text for each in parts)))
            async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
                remote = ctx.tools(world.search) if world.search else ctx.tools(agent="shop")
                async with ctx.session(ask.session) as session:
                    async for part in self.model.talk(
                        session, ask.text, tools=remote if world.remote else [self.refund]
                    ):
                        yield part

        return Assistant(), Shop()

    async def start(self, sim: Simulation, *others: Agent) -> Any:
        assistant, shop = self.agents()
        await sim.node("ai", agents=[assistant])
        await sim.node("store", agents=[shop])
        return await sim.node("web", agents=others)


async def ask(speaker: Any, text: str = "refund", session: str = "bert", **options: Any) -> str:
    options.setdefault("timeout_s", 400)
    return (await speaker.request(Ask(text=text, session=session), Part, to="assistant", **options)).text


async def credit(speaker: Any, cents: int = 5) -> int:
    return (await speaker.request(Credit(cents=cents), Credit, to="accounts")).cents


async def credit_slowly(ctx: Context) -> None:
    await credit(ctx)
    await asyncio.sleep(8)


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("durable", [False, True])
def test_equal_calls_have_different_keys(remote: bool, durable: bool) -> None:
    world = World(remote=remote, durable=durable, rounds=2, parallel=2)

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim)
        await ask(web)
        await ask(web)

    Simulation().run(scenario)
    assert len(set(world.keys)) == 8


@pytest.mark.parametrize(("remote", "victims"), [(False, "ai"), (True, "ai"), (True, "store"), (True, "ai store")])
def test_interrupted_call_keeps_its_key_and_credits_an_entity_once(remote: bool, victims: str) -> None:
    world = World(remote=remote, effect=credit_slowly)

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim, Accounts())
        answer = asyncio.create_task(ask(web))
        await sim.sleep(6)
        for name in victims.split():
            sim.crash(name)
        for name in victims.split():
            await sim.sleep(40)
            await sim.restart(name)
        assert await answer == "refunded"
        assert await credit(web, 0) == 5

    Simulation().run(scenario)
    assert world.keys == [world.keys[0]] * 2


def test_request_of_a_tool_waits_for_an_absent_entity() -> None:
    async def scenario(sim: Simulation) -> None:
        answer = asyncio.create_task(ask(await World(effect=credit).start(sim)))
        await sim.sleep(20)
        await sim.node("bank", agents=[Accounts()])
        assert await answer == "refunded"

    Simulation().run(scenario)


@pytest.mark.parametrize("is_entity", [False, True])
def test_request_of_a_tool_whose_reply_is_lost_is_resent_only_to_an_entity(is_entity: bool) -> None:
    booked: list[int] = []

    class Ledger(Agent):
        @rpc(Credit, Credit)
        async def credit(self, credit: Credit, ctx: Context) -> Credit:
            booked.append(credit.cents)
            await asyncio.sleep(0.5)
            return Credit(cents=sum(booked))

    async def scenario(sim: Simulation) -> None:
        world = World(effect=credit)
        web = await world.start(sim)
        await sim.node("bank", agents={"accounts": Accounts() if is_entity else Ledger()})
        await credit(web, 0)
        answer = asyncio.create_task(ask(web))
        await sim.sleep(1.3)
        sim.partition({"ai"}, {"bank"})
        await sim.sleep(0.5)
        assert (len(world.keys), answer.done()) == (1, False)
        sim.crash("bank")
        sim.heal()
        await sim.sleep(10)
        await sim.restart("bank")
        assert (await answer).startswith("refunded" if is_entity else "refund failed: DeadlineExceeded")
        assert await credit(web, 0) == 5

    Simulation().run(scenario)


@pytest.mark.parametrize("session", ["bert", ""])
@pytest.mark.parametrize("outages", [[0], [2], [0, 1, 2, 2]])
def test_reopened_turn_keeps_its_calls_and_leaves_one_copy_in_the_session(session: str, outages: list[int]) -> None:
    world = World(rounds=2, outages=list(outages))

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim)
        for _ in outages:
            with pytest.raises(AgentBusError, match="overloaded"):
                await ask(web, session=session, id="7")
            await ask(web, "hello")
        assert await ask(web, session=session, id="7") == "refunded"
        own = ["refund", "", "refunded", "", "refunded", "refunded"] if session else []
        assert [each.text for each in await read_session(web, "assistant", "bert")] == ["hello"] * 2 * len(
            outages
        ) + own

    Simulation().run(scenario)
    assert len(world.keys) == 2


@pytest.mark.parametrize("in_entity", [False, True])
def test_handler_that_times_out_and_fails_after_the_answer_causes_one_call(in_entity: bool) -> None:
    world = World()
    answers: list[str] = []

    async def work(ctx: Context) -> None:
        answers.append(await ask(ctx, timeout_s=None))
        if len(answers) == 1:
            raise ConnectionError("the mail server is down")

    class Parcels(Agent):
        @on(Credit, durable="parcels")
        async def late(self, _: Credit, ctx: Context) -> None:
            await work(ctx)

    class Customers(Entity):
        state = Credit

        @on(Credit, key=lambda _: "bert")
        async def late(self, _: Credit, ctx: EntityContext[Credit]) -> None:
            await work(ctx)

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim, Customers() if in_entity else Parcels())
        await web.publish(Credit(), durable=True)
        await sim.sleep(90)

    Simulation().run(scenario)
    assert (len(world.keys), answers) == (1, ["refunded"] * 2)


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("in_step", [False, True])
def test_long_outage_of_an_idempotent_tool_fails_the_turn_until_a_retry(remote: bool, in_step: bool) -> None:
    outages = [ConnectionError("the bank is down")]
    keys: set[str] = set()

    async def pay(ctx: Context) -> None:
        keys.add(ctx.idempotency_key)
        if outages:
            raise outages[0]

    world = World(
        remote=remote,
        idempotent=True,
        parallel=2,
        effect=(lambda ctx: ctx.step("pay", pay, ctx, patience_s=0)) if in_step else pay,
    )

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim)
        with pytest.raises(Busy, match="refund is unavailable"):
            await ask(web, id="7")
        attempts = len(world.keys)
        outages.clear()
        await sim.sleep(30)
        assert len(world.keys) == attempts
        assert await ask(web, id="7") == "refunded"

    Simulation().run(scenario)
    assert len(keys) == 2


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("idempotent", [False, True])
def test_tool_that_raises_an_outage_is_repeated_only_if_it_is_idempotent(remote: bool, idempotent: bool) -> None:
    async def pay(ctx: Context) -> None:
        await credit(ctx)
        if len(world.keys) < 3:
            raise ConnectionError("down")

    world = World(remote=remote, idempotent=idempotent, effect=pay)

    async def scenario(sim: Simulation) -> None:
        web = await world.start(sim, Accounts())
        assert await ask(web) == ("refunded" if idempotent else "refund failed: ConnectionError: down")
        assert await credit(web, 0) == 5

    Simulation().run(scenario)


@pytest.mark.parametrize("search", ["", "refund"])
def test_search_waits_once_for_an_absent_agent(search: str) -> None:
    async def scenario(sim: Simulation) -> None:
        web = await World(remote=True, search=search).start(sim)
        await ask(web)
        await sim.stop("store")
        answer = asyncio.create_task(ask(web))
        await sim.sleep(60)
        await sim.restart("store")
        assert await answer == "refunded"
        await sim.stop("store")
        with pytest.raises(AgentBusError, match="has stopped"):
            await ask(web, id="7")
        assert await ask(web, "hello", timeout_s=5) == "hello"
        await sim.restart("store")
        assert await ask(web, id="7") == "refunded"

    Simulation().run(scenario)


@pytest.mark.parametrize("has_tools", [True, False])
def test_search_for_an_unknown_absent_agent_fails_the_turn_until_a_retry(has_tools: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        assistant, shop = World(remote=True).agents()
        web = await sim.node("web", agents=[assistant])
        with pytest.raises(AgentBusError, match="tools of agent 'shop'"):
            await ask(web, id="7")
        await sim.node("store", agents={"shop": shop if has_tools else Accounts()})
        if has_tools:
            assert await ask(web, id="7") == "refunded"
        else:
            with pytest.raises(AgentBusError, match="the agent 'shop' has no tools"):
                await ask(web, id="7")

    Simulation().run(scenario)


def test_search_forgets_a_removed_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(sim: Simulation) -> None:
        web = await World(remote=True, search="refund").start(sim)
        await ask(web)
        await sim.stop("store")
        assert await ask(web) == "hello"

    monkeypatch.setattr("agentbus.conversations.tools._durable_search.FORGET_S", 60.0)
    Simulation().run(scenario)


def test_stream_with_an_id_makes_its_call_once() -> None:
    async def scenario(sim: Simulation) -> None:
        world = World()
        web = await world.start(sim)
        for _ in range(2):
            async with web.stream(Ask(text="refund"), Part, to="assistant", id="7") as parts:
                assert "".join([part.text async for part in parts]) == "refunded"
        assert await ask(web, session="", id="7") == "refunded"
        assert len(world.keys) == 1

    Simulation().run(scenario)


async def retried_through_faults(sim: Simulation) -> None:
    world = World(remote=True, idempotent=True, rounds=2, outages=[1, 2], effect=credit_slowly)
    web = await world.start(sim)
    await sim.node("bank", agents=[Accounts()])
    await ask(web, "hello")
    answer = ""
    async with sim.chaos():
        while not answer:
            await sim.sleep(1)
            with suppress(AgentBusError):
                answer = await ask(web, id="7")
    assert answer.endswith("refunded")
    assert (len(set(world.keys)), await credit(web, 0)) == (2, 10)
    assert len(await read_session(web, "assistant", "bert")) == 8


@pytest.mark.extended
def test_retried_question_has_each_effect_once_through_faults() -> None:
    explore(retried_through_faults, runs=8)
