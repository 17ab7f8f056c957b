"""The behaviors of a singleton handle their events in the order of the log."""

import asyncio
from random import Random

import pytest

from agentbus import Context, Node, on
from agentbus.entities import _machine
from agentbus.entities._events import EVENT_BYTES
from agentbus.messaging._pipeline._large_message_receiver import LargeMessageReceiver
from agentbus.messaging._sites._site_streams import ContentPending
from agentbus.testing import Simulation

from .journal import Journal, Tip, alternate, slowly, start
from .till import Fare, Till, booked, logged, pay


@pytest.fixture
def little_room(monkeypatch):
    monkeypatch.setattr(_machine, "READ_AHEAD_BYTES", 16 * EVENT_BYTES)


async def test_backlog_keeps_its_order_beyond_the_read_ahead_and_around_a_large_event(url, little_room):
    async with Node(url) as node:
        await alternate(node, range(100))
        await pay(node, [100], size=1_500_000)
        await alternate(node, range(101, 120))
        await node.add(Journal(), name="till")
        assert (await booked(node)).numbers == list(range(120))


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("signed", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("seed", range(4))
def test_order_survives_crashes_stops_and_broker_outages(seed, signed, little_room):
    async def scenario(sim):
        rng, web = Random(seed), await start(sim, "web", signed=signed)
        await start(sim, "a", Journal(slowly), signed)
        sim.link("a", delay_s=(0.005, 0.005))
        for batch in range(6):
            for number in range(40 * batch, 40 * batch + 40):
                await web.publish(rng.choice([Fare, Tip])(number=number), durable=True)
            await sim.sleep(rng.choice([0.007, rng.random()]))
            victim = rng.choice(["a", "a", "broker"])
            await sim.stop("a") if victim == "a" and rng.random() < 0.5 else sim.crash(victim)
            await sim.sleep(7)
            await sim.restart(victim)
        await sim.sleep(30)
        assert (await booked(web)).numbers == list(range(240))

    Simulation(seed).run(scenario)


def test_failed_claim_does_not_let_later_events_overtake():
    async def scenario(sim):
        web = await start(sim, "web", signed=True)
        await start(sim, "a", journal := Journal(), signed=True)
        sim.link("a", delay_s=(0.1, 0.1))
        await sim.sleep(1)
        await pay(web, [0])
        await sim.sleep(0.15)
        sim.freeze("a")
        await alternate(web, range(1, 6))
        await sim.sleep(5.05)
        sim.thaw("a")
        await sim.sleep(10)
        assert journal.numbers == list(range(6))

    Simulation().run(scenario)


@pytest.mark.slow
def test_small_mailbox_does_not_reorder_events():
    class Narrow(Journal):
        @on(Fare, durable="till", mailbox_bytes=1 << 20)
        async def book(self, fare: Fare, ctx: Context) -> None:
            await slowly()
            self.numbers.append(fare.number)

    async def scenario(sim):
        web = await start(sim, "web")
        await pay(web, range(9), size=400_000)
        await alternate(web, [9])
        await start(sim, "a", Narrow())
        assert (await booked(web)).numbers == list(range(10))

    Simulation().run(scenario)


@pytest.mark.slow
def test_retries_do_not_overflow_a_small_mailbox():
    class Narrow(Journal):
        @on(Fare, durable="till", mailbox_bytes=1 << 20)
        async def book(self, fare: Fare, ctx: Context) -> None:
            if ctx.delivery.attempt == 1:
                raise OSError("not yet")
            await slowly()
            self.numbers.append(fare.number)

    async def scenario(sim):
        node = await start(sim, "a", till := Narrow())
        await pay(node, range(9), size=400_000)
        await sim.sleep(2)
        assert (len(till.numbers), node.agent_statistics("till").behaviors["book"].dropped) == (9, 0)

    Simulation().run(scenario)


async def test_large_event_keeps_its_place_while_its_content_is_copied_to_the_site(monkeypatch):
    stored, delays = LargeMessageReceiver.stored, [ContentPending("not yet")] * 2

    async def copied_late(*args):  # Real servers lose this race only now and then.
        if delays:
            raise delays.pop()
        return await stored(*args)

    monkeypatch.setattr(LargeMessageReceiver, "stored", copied_late)
    async with Node("memory://site") as node:
        await pay(node, [0], size=1_500_000)
        await alternate(node, [1, 2])
        await node.add(Journal(), name="till")
        assert (await booked(node)).numbers == [0, 1, 2]


def test_topics_of_one_type_keep_the_order_and_their_own_positions_and_letters():
    broken = {41}

    class ByTopic(Till):
        @on(Fare, durable="till", topic="even")
        async def book(self, fare: Fare, ctx: Context) -> None:
            await slowly()
            self.numbers.append(fare.number)

        @on(Fare, durable="till", topic="odd.*", max_deliver=1)
        async def book_odd(self, fare: Fare, ctx: Context) -> None:
            if fare.number in broken:
                raise ValueError("a bug")
            self.numbers.append(fare.number)

    async def scenario(sim):
        web = await start(sim, "web")
        for number in range(42):
            await web.publish(Fare(number=number), topic="odd.x" if number % 2 else "even", durable=True)
        await start(sim, "a", ByTopic())
        await sim.sleep(0.5)
        await sim.stop("a")
        await sim.restart("a")
        await sim.sleep(5)
        broken.clear()
        await web.dead_letters.retry(1)
        await sim.sleep(1)
        assert (await booked(web)).numbers == list(range(42))

    Simulation().run(scenario)


def test_added_type_starts_at_the_position_and_the_other_type_repeats_nothing(little_room):
    async def scenario(sim):
        web = await start(sim, "web")
        await start(sim, "a", Till())
        await alternate(web, range(79))
        await sim.sleep(1)
        await sim.stop("a")
        await alternate(web, range(80, 120))
        await start(sim, "b", Journal(slowly))
        assert (await booked(web)).numbers == [*range(0, 80, 2), *range(80, 120)]

    Simulation().run(scenario)


def test_handler_that_waits_for_a_later_event_is_reported_and_not_bypassed():
    async def scenario(sim):
        web = await start(sim, "web", journal := Journal(lambda *_: asyncio.Event().wait()))
        await alternate(web, range(2))
        await sim.sleep(40)
        assert journal.numbers == []
        assert logged(sim, "warning") == ["a handler has blocked its key for 30 s"]

    Simulation().run(scenario)


@pytest.mark.parametrize("fares", [1, 40])
def test_event_that_waits_for_a_retry_holds_back_the_other_types(fares, little_room):
    async def scenario(sim):
        async def fail_at_first(*_):
            if sim.now() < 5:
                raise OSError("not yet")

        web = await start(sim, "web", journal := Journal(fail_at_first))
        await pay(web, range(fares))
        await web.publish(Tip(number=fares), durable=True)
        await sim.sleep(10)
        assert journal.numbers == list(range(fares + 1))

    Simulation().run(scenario)


def test_another_durable_name_keeps_the_order():
    class Renamed(Journal):
        @on(Fare, durable="other")
        async def book(self, fare: Fare, ctx: Context) -> None:
            await slowly()
            self.numbers.append(fare.number)

    async def scenario(sim):
        web = await start(sim, "web")
        await alternate(web, range(4))
        await start(sim, "a", Renamed())
        assert (await booked(web)).numbers == [0, 1, 2, 3]
        assert not logged(sim, "warning")

    Simulation().run(scenario)


def test_retry_does_not_overlap_a_handler_of_another_type():
    class Counting(Journal):
        count = 0

        async def increase(self):
            count = self.count
            await asyncio.sleep(0.3)
            self.count = count + 1

        @on(Tip, durable="till")
        async def tip(self, tip: Tip, ctx: Context) -> None:
            await self.increase()

    async def fail_once(till, fare, ctx):
        if ctx.delivery.attempt == 1:
            raise OSError("not yet")
        await till.increase()

    async def scenario(sim):
        await alternate(await start(sim, "a", till := Counting(fail_once)), range(20))
        await sim.sleep(20)
        assert till.count == 20

    Simulation().run(scenario)


def test_handler_that_saves_holds_back_the_next_event_until_it_ends():
    async def save_first(till, fare, ctx):
        await till.save_checkpoint(ctx)
        await slowly()

    async def scenario(sim):
        web = await start(sim, "web", journal := Journal(save_first))
        await alternate(web, range(6))
        await sim.sleep(1)
        assert journal.numbers == list(range(6))

    Simulation().run(scenario)


@pytest.mark.parametrize(("count", "size"), [(300, 20_000), (40, 200_000), (800, 5000)])
def test_backlog_is_read_from_the_log_only_once(monkeypatch, count, size):
    refills, refill = [], _machine.Lane.refill
    monkeypatch.setattr(_machine.Lane, "refill", lambda lane, *more: refills.append(lane) or refill(lane, *more))

    async def scenario(sim):
        node = await sim.node("a")
        await pay(node, range(count), size=size)
        await node.add(Journal(slowly), name="till")
        assert (await booked(node, timeout_s=600)).numbers == list(range(count))

    Simulation().run(scenario)
    assert not refills
