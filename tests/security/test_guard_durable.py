"""Signed durable events: each is completed once, whoever copies it, whatever crashes, and whichever node has it."""

from __future__ import annotations

import asyncio

from agentbus import Agent, Context, on
from agentbus.errors import Unauthorized
from agentbus.testing import Simulation
from agentbus.transports._interface import Transport
from examples.climate.v1.climate_pb2 import Alarm
from harness.waiting import until
from tests.wire import Heard, wire

from .guarded import Keeper, node
from .guards import guard


async def stored(transport: Transport, sequence: int) -> Heard:
    message = await transport.after("agentbus_city_log", "city.log.>", sequence - 1)
    assert message is not None
    return Heard(message.subject, message.body, "")


async def test_durable_events_are_redelivered_until_completed_and_copies_are_refused_after_a_restart_too(
    url: str,
) -> None:
    keeper, by = Keeper("2"), guard("b", "keeper")
    async with node(url, "a") as a, wire(url) as bare:
        async with node(url, "b", agents={"keeper": keeper}, by=by):
            for room in "123":
                await a.publish(Alarm(room=room), durable=True)
            await until(lambda: len(keeper.kept) == 3)
            assert sorted(keeper.kept) == [("a", "1", 1), ("a", "2", 2), ("a", "3", 3)]
            assert by.counters.again == 1
            copies = [await stored(bare.transport, sequence) for sequence in (1, 2, 3)]
            for place, copy in enumerate(copies):
                await bare.transport.store(copy.subject, copy.body, message_id=f"copy-{place}")
            await until(lambda: by.counters.copies == 3)
        again, by = Keeper(), guard("b", "keeper")
        async with node(url, "b", agents={"keeper": again}, by=by) as b:
            for place, copy in enumerate(copies):
                await bare.transport.store(copy.subject, copy.body, message_id=f"copy-again-{place}")
                await bare.transport.store(copy.subject + ".attic", copy.body, message_id=f"moved-{place}")
            await a.publish(Alarm(room="4"), durable=True)
            await until(lambda: again.kept == [("a", "4", 4)])
            assert by.counters.copies == 3
            assert by.counters.forged == 3
            await until(lambda: b.statistics().agents["keeper"].behaviors["keep"].dead_lettered == 3)
        assert keeper.rooms() == ["1", "3", "2"] or sorted(keeper.rooms()) == ["1", "2", "3"]


async def test_two_nodes_of_one_durable_name_share_what_they_know(monkeypatch) -> None:
    # The copies must arrive while the original is open, so the blocked workers must fetch ahead as quick ones do.
    monkeypatch.setattr("agentbus.runtime._durable._prefetch.Prefetch.wanted", lambda _: 256)
    gate = asyncio.Event()
    keepers, guards = [Keeper(gate=gate), Keeper(gate=gate)], [guard("b", "keeper"), guard("c", "keeper")]
    url = "memory://shared"
    async with (
        node(url, "b", agents={"keeper": keepers[0]}, by=guards[0]),
        node(url, "c", agents={"keeper": keepers[1]}, by=guards[1]),
        node(url, "a") as a,
        wire(url) as bare,
    ):
        for number in range(40):
            await a.publish(Alarm(room=str(number)), durable=True)
        first = await stored(bare.transport, 1)
        for number in range(20):
            await bare.transport.store(first.subject, first.body, message_id=f"copy-{number}")
        await until(lambda: sum(by.counters.copies for by in guards) == 20)
        gate.set()
        await until(lambda: sum(len(keeper.kept) for keeper in keepers) == 40)
        assert sorted(map(int, keepers[0].rooms() + keepers[1].rooms())) == list(range(40))
        assert keepers[0].kept
        assert keepers[1].kept


async def test_a_dead_letter_is_kept_as_it_came() -> None:
    class Never(Agent):
        @on(Alarm, durable="never", max_deliver=1)
        async def keep(self, alarm: Alarm, ctx: Context) -> None:
            raise Unauthorized("never")

    url = "memory://dead"
    async with node(url, "b", "never", agents={"never": Never()}) as b, node(url, "a") as a, wire(url) as bare:
        await a.publish(Alarm(room="1"), durable=True)
        await until(lambda: b.statistics().agents["never"].behaviors["keep"].dead_lettered == 1)
        dead = await bare.transport.last("agentbus_city_dead", "city.dead.>")
        assert dead is not None
        assert dead.body == (await stored(bare.transport, 1)).body
        by = guard("c")
        by.open(dead.body[2:], subject=dead.subject.replace(".dead.", ".log."), reply="", ear="", durable=True)


async def test_an_event_whose_id_another_has_taken_is_stored_under_a_random_id(url: str) -> None:
    async with node(url, "a") as a, wire(url) as bare:
        first = await a.publish(Alarm(room="1"), durable=True)
        assert first is not None
        number = a.bus.take_numbers(1) + 1
        taken = await bare.transport.store(
            "city.log.examples-climate-v1-Alarm", b"mine", message_id=f"a:{a.epoch}:{number}"
        )
        last = await a.publish(Alarm(room="2"), durable=True)
        assert last is not None
        assert last.sequence == taken.sequence + 1


def test_a_crash_of_the_receiver_loses_no_durable_event_and_repeats_none_that_was_completed() -> None:
    kept: list[str] = []

    class Slow(Agent):
        @on(Alarm, durable="slow", ack_wait_s=2.0, concurrency=4)
        async def keep(self, alarm: Alarm, ctx: Context) -> None:
            await asyncio.sleep(0.05)
            kept.append(alarm.room)

    async def scenario(sim: Simulation) -> None:
        def clock() -> float:
            return 946_684_800.0 + sim.now()

        by = guard("b", "slow", clock=clock)
        await sim.node("b", realm="city", guard=by, agents={"slow": Slow()})
        a = await sim.node("a", realm="city", guard=guard("a", clock=clock))
        for number in range(100):
            await a.publish(Alarm(room=str(number)), durable=True)
        for _ in range(3):
            await sim.sleep(0.3)
            sim.crash("b")
            await sim.sleep(0.3)
            await sim.restart("b")
        await sim.until(lambda: len(set(kept)) == 100, timeout_s=30.0)
        assert by.counters.refused == 0
        assert by.counters.again > 0

    Simulation(seed=3).run(scenario)


def test_what_can_not_be_judged_now_is_judged_later() -> None:
    """The broker is away while durable frames wait to be claimed."""

    async def scenario(sim: Simulation) -> None:
        def clock() -> float:
            return 946_684_800.0 + sim.now()

        keeper, by = Keeper(), guard("b", "keeper", clock=clock)
        await sim.node("b", realm="city", guard=by, agents={"keeper": keeper})
        a = await sim.node("a", realm="city", guard=guard("a", clock=clock))
        sim.link("b", delay_s=(0.02, 0.02))
        for number in range(20):
            await a.publish(Alarm(room=str(number)), durable=True)
            if number == 10:
                sim.crash("broker")
                await sim.sleep(3.0)
                await sim.restart("broker")
                await sim.sleep(2.0)
        await sim.until(lambda: len(set(keeper.rooms())) == 20, timeout_s=120.0)
        assert by.counters.refused == 0

    Simulation(seed=4).run(scenario)
