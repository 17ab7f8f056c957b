"""A rollback needs no operator if the types that the later release has added were never used."""

import asyncio

import pytest

from agentbus import Agent, on, rpc
from agentbus.entities import reminder
from agentbus.errors import Busy, DeadlineExceeded
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .shop import (
    BOUGHT,
    KEYS,
    PAID,
    Bought,
    Paid,
    Raw,
    Shop,
    alarms,
    handled,
    release,
    remove,
    retry_letters,
    send,
    stored,
)

pytestmark = pytest.mark.slow

ADDED = {
    "event": PAID,
    "key function": on(Paid, key=lambda paid: paid.email.upper()),
    "topic": on(Paid, key="email", topic="eu"),
    "second method": BOUGHT,
    "reminder": reminder(Paid),
}


def extended(added, **options):
    return release({"buy": BOUGHT, "added": ADDED[added]}, **options)


async def upgrade(sim, agents):
    await sim.node("first", agents=release())
    await sim.node("second", agents=agents)
    await sim.stop("first")
    return await sim.node("web")


async def roll_back(sim):
    await sim.node("rollback", agents=release())
    await sim.stop("second")


@pytest.mark.parametrize("added", ADDED)
@simulated
async def test_a_rollback_fails_no_request_and_logs_no_warning(sim, added):
    web = await upgrade(sim, extended(added))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(roll_back(sim))
        for key in KEYS * 5:
            tasks.create_task(stored(web, key))
            await sim.sleep(0.002)
    if added == "second method":  # Its first event would pause the entity.
        await sim.sleep(2)
        await remove(web, type="releases.Bought#2", discard=True)
    await send(web, Bought, range(12))
    await sim.sleep(5)
    assert await handled(web, "buy") == [*range(12)]
    assert alarms(sim) == []


@pytest.mark.parametrize("added", ["event", "key function", "topic", "second method"])
@simulated
async def test_events_keep_their_order_however_long_the_later_release_is_absent(sim, added):
    runs = []

    def method(name):
        async def handle(self, event, ctx):
            runs.append((name, event.number))

        handle.__name__ = name
        return handle

    old = {"buy": BOUGHT(method("buy"))}
    new = old | {"added": ADDED[added](method("added"))}
    if added == "key function":
        new["added"] = on(Paid, key=lambda paid: paid.email.lower())(method("added"))
    web = await sim.node("web")
    await sim.node("old", agents={"shop": type("Old", (Shop,), old)()})
    await sim.node("new", agents={"shop": type("New", (Shop,), new)()})
    await sim.stop("new")
    await sim.sleep(3)
    await send(web, Paid, [0], topic="eu")
    await send(web, Bought, [12])
    await sim.sleep(70)
    assert runs == []
    assert "rm-type" in alarms(sim)[0]["remedy"]
    await sim.restart("new")
    await sim.sleep(2)
    assert runs == ([("buy", 12), ("added", 12)] if added == "second method" else [("added", 0), ("buy", 12)])
    assert not await web.dead_letters.ls()


@pytest.mark.parametrize(
    ("added", "error"), [("event", DeadlineExceeded), ("topic", DeadlineExceeded), ("key function", Busy)]
)
@simulated
async def test_an_operator_turns_the_events_after_a_rollback_into_dead_letters(sim, added, error):
    web = await upgrade(sim, extended(added))
    await roll_back(sim)
    await sim.sleep(2)
    await send(web, Paid, range(3), topic="eu")
    await sim.sleep(1)
    with pytest.raises(error, match="rm-type"):
        await web.request(Raw(key="k0"), Raw, to="shop", timeout_s=4)
    await remove(web, type="releases.Paid", keep=True)
    await sim.sleep(2)
    await stored(web, "k0")
    await sim.node("fixed", agents=extended(added))
    assert await retry_letters(web) == 3
    await sim.sleep(1)
    assert await handled(web, "added") == [0, 1, 2]


@simulated
async def test_a_second_method_with_an_overlapping_topic_misses_no_event(sim):
    methods = {"buy": on(Bought, key="email", topic="eu")}
    web = await sim.node("web")
    await sim.node("old", agents=release(methods))
    await sim.node("new", agents=release(methods | {"added": on(Bought, key="email", topic="*")}))
    await sim.stop("new")
    await sim.sleep(3)
    await send(web, Bought, range(6), topic="eu")
    await sim.sleep(3)
    await sim.restart("new")
    await sim.sleep(2)
    assert (await handled(web, "buy"), await handled(web, "added")) == ([*range(6)], [*range(6)])


@pytest.mark.parametrize("use", ["handled event", "waiting event", "reminder"])
@simulated
async def test_a_used_type_is_left_to_the_operator(sim, use):
    @rpc(Paid, Raw, key="email")
    async def schedule(self, paid, ctx):
        ctx.remind("later", paid, after_s=3600)
        return Raw()

    web = await upgrade(sim, extended("reminder", schedule=schedule) if use == "reminder" else extended("event"))
    if use == "reminder":
        await web.request(Paid(email="k0"), Raw, to="shop")
    if use == "handled event":
        await send(web, Paid, [0])
    await sim.sleep(12)
    await sim.stop("second")
    if use == "waiting event":
        await send(web, Paid, [0])
    await sim.node("rollback", agents=release())
    with pytest.raises(Busy, match="rm-type"):
        await stored(web, "k0")
    await sim.sleep(5)
    (warning,) = [each for each in alarms(sim) if "missing" in each]
    assert "rm-type" in warning["remedy"]


@simulated
async def test_a_stalled_release_records_its_types_again(sim):
    old = await sim.node("old", agents=release())
    await sim.node("new", agents=extended("event"))
    sim.freeze("new")
    await sim.sleep(10)
    assert await stored(old, "k0") == b""
    sim.thaw("new")
    await sim.sleep(5)
    await send(old, Paid, range(12))
    await sim.sleep(2)
    assert await handled(old, "added") == [*range(12)]


@simulated
async def test_an_idle_copy_warns_only_if_the_deployment_does_not_end(sim, monkeypatch):
    monkeypatch.setattr("agentbus.entities._copy_status.DEPLOYMENT_S", 10)
    await sim.node("old", agents=release())
    await sim.node("new", agents=extended("event"))
    await sim.sleep(8)
    assert alarms(sim) == []
    await sim.sleep(8)
    assert [each["missing"] for each in alarms(sim)] == [["releases.Paid"]]


@pytest.mark.parametrize("added", ["event", "reminder"])
@simulated
async def test_a_script_may_still_remove_the_type(sim, added):
    web = await upgrade(sim, extended(added))
    await roll_back(sim)
    await sim.sleep(2)
    await remove(web, type="releases.Paid", keep=True)
    assert (await remove(web, type="releases.Paid")).types == ["releases.Bought"]


class Checkout(Agent):
    @rpc(Paid, Paid)
    async def pay(self, paid, ctx):
        await asyncio.sleep(1)
        await stored(ctx, KEYS[0])
        return paid


@simulated
async def test_a_rollback_does_not_wait_for_the_other_agents_of_the_stopping_node(sim):
    web = await upgrade(sim, {**extended("event"), "checkout": Checkout()})
    reply = asyncio.ensure_future(web.request(Paid(), Paid, to="checkout", timeout_s=30))
    await sim.sleep(0.1)
    await roll_back(sim)
    assert await reply == Paid()


@pytest.mark.parametrize(("added", "signed"), [("event", False), ("topic", True)])
def test_events_wait_while_the_only_upgraded_copy_restarts(added, signed):
    async def scenario(sim):
        web = await upgrade(sim, extended(added))
        await roll_back(sim)
        await sim.sleep(2)
        await send(web, Paid, range(3), topic="eu")
        await send(web, Bought, range(6))
        await sim.sleep(20)
        assert await handled(web, "buy") == [3, 4, 5]
        await sim.node("restarted", agents=extended(added))
        await sim.sleep(2)
        assert await handled(web, "added") == [0, 1, 2]
        assert await handled(web, "buy") == [*range(6)]
        assert alarms(sim) == []

    Simulation(signed=signed).run(scenario)
