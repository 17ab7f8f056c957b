"""A durable event is handled, or kept for a person: whatever dies, is replaced, is away or can't be read yet."""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import pairwise
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Node, StreamLimits, Supervision, on, rpc
from agentbus.errors import ConfigurationError, HandlerFailed
from agentbus.messaging._durable._event_pages import PAGES
from agentbus.messaging._durable._retry_policy import decode_page
from agentbus.testing import Simulation
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from harness.waiting import until

HOUR_S = 3600.0


class Jobs(Agent):
    """Handles by the script: what to raise, or what to wait for."""

    def __init__(self, begun: Counter[str], done: list[str], script: dict[str, Any] | None = None) -> None:
        self.begun, self.done, self.script = begun, done, script or {}

    @on(StringValue, durable="jobs", ack_wait_s=5.0)
    async def handle(self, job: StringValue, ctx: Context) -> None:
        self.begun[job.value] += 1
        act = self.script.get(job.value)
        if isinstance(act, asyncio.Event):
            await act.wait()
        elif act is not None:
            raise act
        self.done.append(job.value)


async def order(node: Node, *names: str) -> None:
    for name in names:
        await node.publish(StringValue(value=name), durable=True)


def test_what_only_waited_in_processes_that_died_uses_up_no_attempt() -> None:
    begun, done = Counter[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        speaker = await sim.node("speaker")
        await order(speaker, "heavy", "a", "b", "c")
        for life in range(5):
            await sim.node(f"n{life}", agents={"j": Jobs(begun, done, {"heavy": asyncio.Event()})})
            await sim.until(lambda life=life: begun["heavy"] == life + 1)
            sim.crash(f"n{life}")
            await sim.sleep(6.0)
        await sim.node("last", agents={"j": Jobs(begun, done)})
        await sim.until(lambda: len(done) == 4)
        assert sorted(done) == ["a", "b", "c", "heavy"]

    Simulation(seed=3, limit_s=1e6).run(scenario)


@pytest.mark.extended
def test_an_outage_of_hours_loses_nothing_and_ends_with_pauses_of_up_to_ten_minutes() -> None:
    tries: list[float] = []

    class Bills(Agent):
        @on(StringValue, durable="bills")
        async def bill(self, order: StringValue, ctx: Context) -> None:
            tries.append(ctx.now())
            await ctx.request(order, Int64Value, to="prices", timeout_s=1)

    class Prices(Agent):
        @rpc(StringValue, Int64Value)
        async def price(self, what: StringValue, ctx: Context) -> Int64Value:
            return Int64Value(value=100)

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n", agents=[Bills()])
        await order(node, "x")
        await sim.sleep(5 * HOUR_S)
        assert node.agent_statistics("bills").behaviors["bill"].dead_lettered == 0
        pauses = [later - earlier for earlier, later in pairwise(tries)]
        assert 300.0 <= min(pauses[-20:]) < 550.0 < max(pauses[-20:]) <= 601.0
        await sim.node("back", agents=[Prices()])
        await sim.until(lambda: node.agent_statistics("bills").behaviors["bill"].handled == 1, timeout_s=700.0)

    Simulation(seed=3, limit_s=1e6).run(scenario)


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_an_outage_of_more_than_a_day_ends_with_the_dead_letters() -> None:
    begun, done = Counter[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n", agents={"j": Jobs(begun, done, {"x": ConnectionError("the database is away")})})
        await order(node, "x")
        await sim.sleep(23 * HOUR_S)
        assert node.agent_statistics("j").behaviors["handle"].dead_lettered == 0
        await sim.sleep(2 * HOUR_S)
        (letter,) = await node.dead_letters.ls()
        assert letter.reason == "ConnectionError: the database is away"
        assert letter.attempts == begun["x"] > 100

    Simulation(seed=3, limit_s=1e6).run(scenario)


def test_a_stop_in_the_middle_is_no_attempt() -> None:
    begun, done = Counter[str](), list[str]()

    async def scenario(sim: Simulation) -> None:
        speaker = await sim.node("speaker")
        await order(speaker, "long")
        for life in range(8):
            await sim.node(f"n{life}", agents={"j": Jobs(begun, done, {"long": asyncio.Event()})})
            await sim.until(lambda life=life: begun["long"] == life + 1)
            await sim.stop(f"n{life}")
        await sim.node("last", agents={"j": Jobs(begun, done)})
        await sim.until(lambda: done == ["long"])

    Simulation(seed=3, limit_s=1e6).run(scenario)


@pytest.mark.slow
def test_attempts_at_events_that_are_settled_are_not_kept() -> None:
    class Forgetful(Agent):
        @on(StringValue, durable="jobs")
        async def handle(self, job: StringValue, ctx: Context) -> None:
            assert ctx.delivery is not None
            if ctx.delivery.attempt == 1:
                raise ValueError("only the second time")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n", agents={"j": Forgetful()})
        await order(node, *map(str, range(4 * PAGES)))
        await sim.until(lambda: node.agent_statistics("j").behaviors["handle"].handled == 4 * PAGES)
        stream = "agentbus_default_seen"
        names = await node.transport.subjects(stream, "default.seen.*.attempts.>")
        pages = [await node.transport.last(stream, name) for name in names]
        assert [len(decode_page(page.body)) for page in pages if page is not None] == [1] * PAGES

    Simulation(seed=3, limit_s=1e6).run(scenario)


async def test_a_restart_before_the_handler_has_begun_uses_up_no_attempt(url: str) -> None:
    """With ``max_deliver`` each attempt is noted first: the agent is made anew just then."""
    done: list[str] = []

    class Once(Agent):
        @on(StringValue, durable="once", max_deliver=1, ack_wait_s=3600.0)
        async def handle(self, job: StringValue, ctx: Context) -> None:
            done.append(job.value)

        @rpc(Int64Value, Int64Value)
        async def fail(self, number: Int64Value, ctx: Context) -> Int64Value:
            raise ValueError(number.value)

    names = [str(number) for number in range(20)]
    async with Node(url) as node:
        await node.add(Once(), name="o", supervision=Supervision(max_restarts=1000, backoff_s=0.0))
        for name in names:
            await order(node, name)
            with pytest.raises(HandlerFailed):
                await node.request(Int64Value(), Int64Value, to="o")
        await until(lambda: len(done) == len(names))
        assert sorted(done) == sorted(names)


async def test_a_dead_letter_is_read_given_back_to_who_gave_it_up_and_dropped(url: str) -> None:
    heard: dict[str, list[str]] = {"fragile": [], "other": []}
    broken = [True]

    class Fragile(Agent):
        @on(StringValue, durable="fragile", max_deliver=1)
        async def hear(self, event: StringValue, ctx: Context) -> None:
            if broken:
                raise ValueError("a defect")
            heard["fragile"].append(event.value)
            assert ctx.message_id.startswith("speaker:")

    class Other(Agent):
        @on(StringValue, durable="other")
        async def hear(self, event: StringValue, ctx: Context) -> None:
            heard["other"].append(event.value)

    async with Node(url, agents=[Fragile(), Other()]) as node, Node(url, name="speaker") as speaker:
        for value in ("one", "two"):
            await speaker.publish(StringValue(value=value), topic="shop.north", durable=True)
        await until(lambda: node.agent_statistics("fragile").behaviors["hear"].dead_lettered == 2)
        one, two = await node.dead_letters.ls()
        assert (one.consumer, one.behavior, one.reason, one.attempts) == (
            "fragile--google-protobuf-StringValue",
            "fragile.hear",
            "ValueError: a defect",
            1,
        )
        assert one.subject == "default.log.google-protobuf-StringValue.shop.north"
        assert await node.dead_letters.show(two.number) == two
        broken.clear()
        await node.dead_letters.retry(one.number)
        await until(lambda: heard["fragile"])
        await node.dead_letters.drop(two.number)
        assert await node.dead_letters.ls() == []
        assert heard == {"fragile": ["one"], "other": ["one", "two"]}
        for number in (one.number, 99):
            with pytest.raises(ConfigurationError, match="there is no dead letter"):
                await node.dead_letters.retry(number)


async def test_an_event_that_fills_a_message_is_whole_among_the_dead_and_when_it_is_given_back() -> None:
    heard: list[str] = []

    class Fails(Agent):
        @on(StringValue, durable="fails", max_deliver=1)
        async def hear(self, event: StringValue, ctx: Context) -> None:
            heard.append(event.value)
            if len(heard) == 1:
                raise ValueError("no" * 200)

    limits = StreamLimits(max_bytes=100_000)
    small = MemoryTransport(MemoryBroker(max_payload=2000))
    async with Node(transport=small, agents=[Fails()], durable=limits) as node:
        await order(node, "x" * 1650)
        await until(lambda: node.agent_statistics("fails").behaviors["hear"].dead_lettered == 1)
        (letter,) = await node.dead_letters.ls()
        assert b"x" * 1650 in letter.body
        assert await node.dead_letters.ls(after=letter.number - 1) == [letter]
        await node.dead_letters.retry(letter.number)
        await until(lambda: len(heard) == 2)
        assert heard[0] == heard[1]
        assert await node.dead_letters.ls() == []


async def test_letter_without_a_durable_name_is_retried_at_the_given_name(url: str) -> None:
    begun, done = Counter[str](), list[str]()
    async with Node(url, agents={"j": Jobs(begun, done)}) as node:
        await node.streams.ensure()
        headers = {"Agentbus-Dead-Reason": "ValueError: no", "Agentbus-Dead-Behavior": "j.handle"}
        body = StringValue(value="old").SerializeToString()
        dead = "default.dead.google-protobuf-StringValue"
        await node.transport.store(dead, body, message_id="old", headers=headers)
        (letter,) = await node.dead_letters.ls()
        with pytest.raises(ConfigurationError, match=r"Specify the name with .* --durable NAME"):
            await node.dead_letters.retry(letter.number)
        await node.dead_letters.retry(letter.number, durable="jobs")
        await until(lambda: done == ["old"])


async def test_who_blocks_the_loop_handles_its_job_once(url: str) -> None:
    """The job comes again while the handler computes: as a second delivery that waits when the first has ended."""
    begun, done = Counter[str](), list[str]()
    async with Node(url, agents={"j": Jobs(begun, done)}) as node:
        await order(node, "one")
        await until(lambda: done)
        worker: Any = node.cells["j"].workers["handle"]
        answers: list[str] = []

        class Again:
            """The same event, delivered a second time."""

            subject, headers, attempt, sequence = "", None, 2, 1
            body = b""
            stored_at = next(iter(worker._events._settled)) >> 64

            def ack(self) -> None:
                answers.append("ack")

        class Delivered:
            job = Again()

        worker.offer(Delivered())
        assert answers == ["ack"]
        assert begun["one"] == 1


async def test_the_latest_settled_events_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agentbus.runtime._durable._held_events.SETTLED", 4)
    done: list[str] = []
    async with Node("memory://", agents={"j": Jobs(Counter[str](), done)}) as node:
        await order(node, *map(str, range(11)))
        await until(lambda: len(done) == 11)
        worker: Any = node.cells["j"].workers["handle"]
        known = sorted(identity % 2**64 for identity in worker._events._settled | worker._events._settled_before)
        assert known == [5, 6, 7, 8, 9, 10, 11]
