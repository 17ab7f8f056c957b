"""With identities, an event with `id=` counts once if an agent with another name takes over its publisher's work."""

import pytest

from agentbus import Agent, Refused, on_start
from agentbus.messaging._ports._chosen_event_ids import ChosenEvent
from agentbus.testing import Simulation

from .shop import Entry, Shop, guard, hang


async def ship(ctx, order_id="o"):
    return await ctx.publish(Entry(text=order_id), durable=True, id=order_id)


@pytest.mark.parametrize("enrolled", [False, True], ids=["for all names", "for its own name"])
@pytest.mark.parametrize("kind", ["handler", "job"])
def test_successor_with_another_name_does_not_repeat_the_event(kind, enrolled):
    async def work(ctx, run):
        await ship(ctx)
        if run == 1:
            await hang()

    async def scenario(sim):
        shop = await Shop(sim, kind, work, enrolled=enrolled).start()
        await shop.replace_worker(name="other")
        await sim.sleep(60)
        return shop.runs, await shop.texts()

    assert Simulation(seed=1, signed=not enrolled).run(scenario) == (2, ["o"])


def test_successor_does_not_repeat_the_event_that_is_the_record_of_a_busy_handler():
    async def scenario(sim):
        async def work(ctx, run):
            await ship(ctx, shop.order_id)
            if run == 2:
                await hang()

        shop = Shop(sim, "handler", work, enrolled=True)
        await shop.start("a", "b")
        await sim.until(lambda: shop.runs == 2)
        await sim.sleep(0.1)
        assert any(".ahead-" in subject for subject in await shop.stored())
        await shop.replace_worker(2, name="other")
        await sim.sleep(60)
        return shop.order_id, shop.runs > 2, await shop.texts()

    assert Simulation(seed=1).run(scenario) == ("b", True, ["a", "b"])


def test_copy_from_a_member_that_has_not_attempted_the_work_does_not_replace_the_event():
    class Bystander(Agent):
        @on_start
        async def copy(self, ctx):
            await ship(ctx)

    duplicates = []

    async def work(ctx, run):
        if run == 1:
            await ship(ctx, "earlier")
            await hang()
        duplicates.append((await ship(ctx)).duplicate)

    async def scenario(sim):
        shop = await Shop(sim, "job", work, enrolled=True).start()
        await sim.node("corner", agents={"bystander": Bystander()}, guard=guard("corner", ["bystander"]))
        await shop.replace_worker(name="other")
        await sim.sleep(60)

    Simulation(seed=1).run(scenario)
    assert duplicates == [False]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "orders"), [("handler", "a"), ("job", "a"), ("handler", "ab")])
def test_successor_does_not_repeat_the_event_after_the_duplicate_window(kind, orders):
    async def scenario(sim):
        async def work(ctx, run):
            await ship(ctx, shop.order_id)
            if run == len(orders):
                await hang()

        shop = Shop(sim, kind, work, enrolled=True)
        await shop.start(*orders)
        await sim.until(lambda: shop.runs == len(orders))
        await sim.sleep(0.1)
        sim.forget_message_ids()
        await shop.replace_worker(len(orders), name="other")
        await sim.sleep(60)
        return shop.runs > len(orders), await shop.texts()

    assert Simulation(seed=1).run(scenario) == (True, [*orders])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "pause_s", "stops"), [("other", 0, False), ("other", 125, True), ("worker", 125, False)]
)
def test_late_successor_with_another_name_stops_if_the_event_was_not_confirmed(name, pause_s, stops, monkeypatch):
    runs = []
    store = ChosenEvent.store

    async def store_and_hang(*arguments):
        stored = await store(*arguments)
        return await hang() if runs == [1] else stored

    monkeypatch.setattr(ChosenEvent, "store", store_and_hang)

    async def scenario(sim):
        async def work(ctx, run):
            runs.append(run)
            await sim.sleep(pause_s if run == 2 else 0)
            await ship(ctx)

        shop = await Shop(sim, "handler", work, enrolled=True).start()
        await shop.replace_worker(name=name)
        await sim.sleep(pause_s + 45)
        assert await shop.texts() == ["o"]
        assert bool(await shop.web.dead_letters.ls()) == stops
        if stops:
            with pytest.raises(Refused, match="--force"):
                await shop.retry()
            await shop.retry(force=True)
            assert await shop.texts() == ["o", "o"]

    Simulation(seed=1).run(scenario)
