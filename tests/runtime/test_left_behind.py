"""What nobody waits for any more ends, and takes nothing else along."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import (
    Agent,
    AgentBusError,
    Context,
    DeadlineExceeded,
    HandlerFailed,
    Node,
    Refused,
    cooperative,
    lowest_bid,
    on,
    rpc,
)
from agentbus.approvals import ApprovalDesk, Question, Settle
from agentbus.errors import PayloadTooLarge, SchemaMismatch
from agentbus.middleware import Handler
from agentbus.testing import Simulation
from harness.waiting import until


def joined(parts: Any) -> StringValue:
    return StringValue(value="".join(part.value for part in parts))


def simulated(scenario: Callable[[Simulation], Coroutine[Any, Any, None]]) -> None:
    Simulation(seed=1).run(scenario)


class Slow(Agent):
    """Takes three seconds, or yields nothing for ever."""

    def __init__(self) -> None:
        self.log: list[str] = []

    @rpc(StringValue, StringValue)
    async def work(self, ask: StringValue, ctx: Context) -> StringValue:
        self.log.append(f"{ask.value} begins")
        await asyncio.sleep(3)
        self.log.append(f"{ask.value} is done")
        return ask

    @rpc(Int64Value, StringValue)
    async def silent(self, ask: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        if ask.value:
            yield StringValue(value="spoken")
            return
        await asyncio.Event().wait()


class Desk(Agent, ApprovalDesk):
    """A person who takes her time."""

    def __init__(self) -> None:
        self.waiting: list[Settle] = []

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        self.waiting.append(settle)
        return lambda: None


class Careful(Agent):
    def __init__(self) -> None:
        self.done = 0

    @rpc(StringValue, StringValue, approval="boss")
    async def pay(self, ask: StringValue, ctx: Context) -> StringValue:
        self.done += 1
        return ask


def test_a_request_that_was_left_is_not_carried_out_when_a_person_approves_it_later() -> None:
    async def scenario(sim: Simulation) -> None:
        desk, careful = Desk(), Careful()
        host = await sim.node("host", agents={"desk": desk, "careful": careful})
        user = await sim.node("user")
        asked = asyncio.ensure_future(user.request(StringValue(), StringValue, to="careful"))
        await sim.sleep(0.4)
        asked.cancel()
        await sim.sleep(10)
        desk.waiting[0](None)
        await sim.sleep(1)
        assert (careful.done, host.agent_statistics("careful").behaviors["pay"].expired) == (0, 1)

    simulated(scenario)


def test_a_request_that_was_left_in_a_queue_stays_left() -> None:
    async def scenario(sim: Simulation) -> None:
        slow = Slow()
        await sim.node("host", agents=[slow])
        user = await sim.node("user")
        first = asyncio.ensure_future(user.request(StringValue(value="a"), StringValue, to="slow", plain=True))
        await sim.sleep(0.01)
        second = asyncio.ensure_future(user.request(StringValue(value="b"), StringValue, to="slow"))
        await sim.sleep(0.1)
        second.cancel()
        assert (await first).value == "a"
        await sim.sleep(10)
        assert slow.log == ["a begins", "a is done"]

    simulated(scenario)


def test_answers_that_were_given_up_take_no_places() -> None:
    async def scenario(sim: Simulation) -> None:
        host = await sim.node("host", agents=[Slow()])
        user = await sim.node("user")

        async def read(count: int, **options: float) -> list[str]:
            async with user.stream(Int64Value(value=count), StringValue, to="slow", **options) as answer:  # type: ignore[arg-type]
                return [part.value async for part in answer]

        results = await asyncio.gather(*(read(0, idle_s=1) for _ in range(64)), return_exceptions=True)
        assert {type(result) for result in results} == {DeadlineExceeded}
        assert await read(1) == ["spoken"]
        assert len(host.bus.pending) == 0

    simulated(scenario)


def test_a_gather_that_is_over_leaves_no_work_behind() -> None:
    async def scenario(sim: Simulation) -> None:
        slow = Slow()
        await sim.node("host", agents=[slow])
        user = await sim.node("user")
        calls = [user.gather(StringValue(value=f"{n}"), StringValue) for n in range(9)]
        await asyncio.gather(*calls)
        ended_s, done = sim.now(), len(slow.log)
        await sim.sleep(20)
        assert ended_s < 11
        assert len(slow.log) <= done + 1

    simulated(scenario)


async def test_thousands_of_requests_are_left_at_once(url: str) -> None:
    async with Node(url, agents=[Slow()]) as host, Node(url) as user:
        calls = [asyncio.ensure_future(user.request(StringValue(), StringValue, to="slow")) for _ in range(3000)]
        await until(lambda: len(host.bus.pending) == 3000)
        await until(lambda: all(call.responders for call in user.bus.calls))
        for call in calls:
            call.cancel()
        await until(lambda: len(host.bus.pending) == 0, within_s=20)


class Endless(Agent):
    """Yields for ever, without a pause."""

    @rpc(StringValue, StringValue, join=joined)
    async def say(self, word: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        while True:
            yield word

    @rpc(Int64Value, StringValue, concurrency=1)
    async def stubborn(self, ask: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        while True:
            try:
                yield StringValue(value="again")
                await asyncio.sleep(0)
            except asyncio.CancelledError:
                ask.value += 1


async def test_an_endless_generator_harms_no_other_agent(url: str) -> None:
    async with Node(url, agents=[Endless(), Slow()]) as node:
        await node.send(StringValue(value="x"), to="endless")
        with pytest.raises(PayloadTooLarge):
            await node.request(StringValue(), StringValue, to="endless")
        async with node.stream(Int64Value(value=1), StringValue, to="slow") as answer:
            assert (await anext(answer)).value == "spoken"


async def test_a_generator_that_ignores_its_cancellation_ends_all_the_same(url: str) -> None:
    async with Node(url, agents=[Endless()]) as node:
        for _ in range(3):
            async with node.stream(Int64Value(), StringValue, to="endless", timeout_s=60) as answer:
                assert (await anext(answer)).value == "again"


class Breaking(Agent):
    """Says one word, and refuses the rest."""

    @rpc(StringValue, StringValue, join=joined)
    async def say(self, word: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        yield word
        if word.value != "fine":
            raise Refused("no more")

    @rpc(Int64Value, StringValue)
    async def count(self, ask: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        yield StringValue(value="1")


async def test_no_error_is_lost_when_another_thread_gives_up_waiting(url: str) -> None:
    async with Node(url, agents=[Breaking()]) as node:
        ends: list[str] = []

        async def read() -> None:
            async with node.stream(StringValue(value="x"), StringValue, to="breaking") as answer:
                while True:
                    try:
                        async with asyncio.timeout(0.0005):
                            await anext(answer)
                    except TimeoutError:
                        continue
                    except (AgentBusError, StopAsyncIteration) as error:
                        ends.append(type(error).__name__)
                        return

        async def reads() -> None:
            for _ in range(60):
                await read()

        thread = threading.Thread(target=lambda: asyncio.run(reads()))
        thread.start()
        await until(lambda: not thread.is_alive())
        assert ends == ["Refused"] * 60


async def test_a_plain_request_never_takes_a_part_for_the_whole(url: str) -> None:
    async with Node(url, agents=[Breaking()]) as node:
        ask = StringValue(value="fine")
        assert (await node.request(ask, StringValue, to="breaking", plain=True)).value == "fine"
        with pytest.raises(SchemaMismatch, match="streaming reply"):
            await node.request(Int64Value(), StringValue, to="breaking", plain=True)
        assert node.bus.foreign.listeners == {}


def test_a_joined_answer_may_ask_others_for_as_long_as_it_goes_on() -> None:
    class Asking(Agent):
        @rpc(Int64Value, StringValue, join=joined)
        async def say(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
            for number in range(count.value):
                await asyncio.sleep(4.7)
                yield await ctx.request(StringValue(value=f"{number}"), StringValue, to="echo")

    class Echo(Agent):
        @rpc(StringValue, StringValue)
        async def echo(self, word: StringValue, ctx: Context) -> StringValue:
            return word

    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Asking(), Echo()])
        user = await sim.node("user")
        assert (await user.request(Int64Value(value=8), StringValue, to="asking")).value == "01234567"

    simulated(scenario)


def test_copies_of_an_agent_are_told_apart() -> None:
    async def scenario(sim: Simulation) -> None:
        for name in ("one", "two"):
            await sim.node(name, agents={"w": Breaking()})
        user = await sim.node("user")
        async with user.stream_all(StringValue(value="fine"), StringValue) as answers:
            assert [(sender, part.value) async for sender, part in answers] == [("w", "fine")] * 2
        assert answers.failures == {}

    simulated(scenario)


def test_parts_that_come_twice_count_once() -> None:
    async def scenario(sim: Simulation) -> None:
        class Counting(Agent):
            @rpc(Int64Value, Int64Value)
            async def count(self, until: Int64Value, ctx: Context) -> AsyncIterator[Int64Value]:
                for number in range(until.value):
                    await asyncio.sleep(0.01)
                    yield Int64Value(value=number)

        await sim.node("host", agents=[Counting()])
        user = await sim.node("user")
        sim.link(duplicate=0.3)
        async with user.stream(Int64Value(value=200), Int64Value, to="counting") as answer:
            assert [part.value async for part in answer] == list(range(200))

    simulated(scenario)


async def test_a_middleware_that_forgets_the_answer_is_told(url: str) -> None:
    def careless(handler: Handler) -> Handler:
        async def forget(message: Message, ctx: Context) -> None:
            await handler(message, ctx)

        return forget

    async with Node(url, agents=[Breaking()], middleware=[careless]) as node:
        with pytest.raises(HandlerFailed, match="say returned nothing"):
            await node.request(StringValue(value="fine"), StringValue, to="breaking")


# -- jobs --------------------------------------------------------------------------------------------------------------


class Buyer(Agent):
    """Hears what its winners publish."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    @on(Int64Value)
    async def hear(self, news: Int64Value, ctx: Context) -> None:
        self.heard.append(ctx.sender)

    @rpc(StringValue, StringValue)
    async def buy(self, what: StringValue, ctx: Context) -> StringValue:
        return await ctx.delegate(what, StringValue, deadline_s=10)


class Maker(Agent):
    def __init__(self, price: float) -> None:
        self.price = price

    @cooperative(StringValue, StringValue, join=joined)
    async def make(self, what: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        for number in range(8):
            await asyncio.sleep(1)
            if what.value == "publish":
                await ctx.publish(Int64Value(value=number))
        yield StringValue(value=ctx.me)

    @make.cost
    def cost(self, what: StringValue) -> float:
        return self.price


def test_what_a_winner_publishes_to_its_buyer_keeps_others_from_the_job() -> None:
    async def scenario(sim: Simulation) -> None:
        buyer = Buyer()
        await sim.node("host", agents={"buyer": buyer, "cheap": Maker(1.0), "dear": Maker(2.0)})
        user = await sim.node("user")
        assert (
            await user.request(StringValue(value="publish"), StringValue, to="buyer", timeout_s=20)
        ).value == "cheap"
        assert buyer.heard == ["cheap"] * 8

    simulated(scenario)


def test_jobs_in_parts_leave_no_cost_behind() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents={"maker": Maker(1.0)})
        user = await sim.node("user")
        prices: list[float] = []

        async def buy() -> None:
            async with user.stream(StringValue(), StringValue, award=lowest_bid(), deadline_s=60.0) as answer:
                assert [part.value async for part in answer] == ["maker"]
            assert answer.deal is not None
            prices.append(answer.deal.winners[0].price)

        for _ in range(3):
            await asyncio.gather(buy(), buy())
        await buy()
        assert prices[-1] == 1.0
        assert user.statistics().open_calls == 0

    simulated(scenario)
