"""A limit holds for all copies of an agent, whichever process or message is late or lost."""

import asyncio
import random

import pytest

from agentbus import Agent, Busy, lifespan
from agentbus.middleware import limit
from tests.entities.journal import simulated

from .fleet import Lookup, Service, Throttled, ask, handlers, keeper_of, publish, start


def callers(service, limit, count=4, seconds=0.0):
    """An agent whose tasks call the service for ever."""

    class Api(Agent):
        api = limit

        @lifespan
        async def run(self, ctx):
            await asyncio.gather(*(self.keep_calling(ctx) for _ in range(count)))

        async def keep_calling(self, ctx):
            while True:
                await ctx.step("call", service.call, Lookup(seconds=seconds), ctx, limit=self.api)

    return Api


@pytest.mark.slow
@pytest.mark.parametrize(("rate", "period_s", "peak"), [(10, 1, 10), (2.5, 1, 3), (0.5, 1, 1), (30, 6, 30)])
@simulated
async def test_copies_use_the_whole_rate_and_no_more(sim, rate, period_s, peak):
    service = Service()
    sim.link(delay_s=(0.0005, 0.002))
    await start(sim, callers(service, limit(rate, period_s)))
    await sim.sleep(24)
    assert service.peak(period_s) == peak
    assert 0.97 * rate * 24 / period_s <= len(service.starts) <= rate * 24 / period_s + peak


@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_pauses_and_lost_messages_cause_no_excess(sim, seed):
    service, rng = Service(), random.Random(seed)
    await start(sim, callers(service, limit(10)))
    for one, other in "ab", "ac", "bc":
        sim.link(one, other, delay_s=(0.001, 0.05), loss=0.05, duplicate=0.05, reorder=0.05)
    for _ in range(15):
        sim.pause(name := rng.choice("abc"))
        await sim.sleep(rng.choice([0.3, 1.5, 5, 12]))
        sim.resume(name)
        await sim.sleep(rng.random())
    assert service.peak() <= 10
    assert len(service.starts) > 4 * sim.now()


@pytest.mark.parametrize("at_s", [2.95, 3.08], ids=["grant", "request"])
@simulated
async def test_a_lost_message_is_repeated(sim, at_s):
    service = Service()
    await ask(await sim.node("a", agents={"api": handlers(service, limit(1, period_s=3))()}))
    await sim.node("b", agents={"api": callers(service, limit(1, period_s=3), 1, seconds=0.13)()})
    await sim.sleep(service.starts[0] + at_s - sim.now())
    sim.link("a", "b", loss=1.0)
    await sim.sleep(0.1)
    sim.link("a", "b")
    await sim.until(lambda: len(service.starts) == 3, timeout_s=4)


@simulated
async def test_a_grant_that_outlasts_its_holders_silence_is_not_used(sim):
    service = Service()
    web = await start(sim, callers(service, limit(4)))
    await sim.sleep(3)
    sim.pause(holder := min(set("abc") - {await keeper_of(web)}))
    await sim.sleep(15)
    sim.resume(holder)
    await sim.sleep(2)
    assert service.peak() == 4


@pytest.mark.parametrize(("fault", "gap_s"), [("stop", 0.5), ("crash", 3), ("pause", 5)])
@simulated
async def test_a_successor_continues_the_accounts(sim, fault, gap_s):
    service = Service()
    web = await start(sim, handlers(service, limit(10)))
    await publish(web, 150)
    await sim.sleep(3.05)
    keeper = await keeper_of(web)
    await (getattr(sim, fault)(keeper) or asyncio.sleep(0))
    await sim.sleep(6)
    assert await keeper_of(web) != keeper
    if fault == "pause":
        sim.resume(keeper)
    await sim.sleep(2)
    assert service.peak() == 10
    assert service.longest_gap_s(after_s=3) <= gap_s


@pytest.mark.parametrize("after_s", [3.05, 3.85, 4.65])
@simulated
async def test_a_frozen_holder_leaves_most_of_the_rate_to_the_others(sim, after_s):
    service = Service()
    web = await start(sim, handlers(service, limit(10), concurrency=32))
    await publish(web, 200)
    await sim.sleep(after_s)
    sim.pause(min({"a", "b", "c"} - {await keeper_of(web)}))
    before = len(service.starts)
    await sim.sleep(7)
    assert len(service.starts) - before >= 40
    assert service.peak() == 10


@simulated
async def test_a_long_period_outlasts_all_copies_but_counts_the_downtime(sim):
    service = Service()
    web = await start(sim, handlers(service, limit(3, period_s=60)), "a")
    await asyncio.gather(*(ask(web) for _ in range(3)))
    assert sim.now() < 1
    await sim.stop("a")
    await sim.sleep(40)
    await sim.restart("a")
    await ask(web)
    assert 60 <= service.starts[3] <= 62


@simulated
async def test_a_high_rate_needs_less_than_one_message_for_a_permit(sim):
    service = Service()
    sim.link(delay_s=(0.0002, 0.001))
    nodes = [await sim.node(f"n{each}", agents={"api": callers(service, limit(1000), 8)()}) for each in range(16)]
    await sim.sleep(1.5)
    before = len(service.starts), sum(node.statistics().frames_sent for node in nodes)
    await sim.sleep(3)
    permits = len(service.starts) - before[0]
    assert permits >= 0.95 * 3000
    assert sum(node.statistics().frames_sent for node in nodes) - before[1] < 0.9 * permits
    assert service.peak() <= 1000


@simulated
async def test_an_idle_limit_sends_nothing(sim):
    node = await sim.node("a", agents={"api": handlers(Service(), limit(5, running=2))()})
    await ask(node)
    await sim.sleep(2)
    before = node.statistics().frames_sent
    await sim.sleep(60)
    assert node.statistics().frames_sent == before


@simulated
async def test_slots_are_shared(sim):
    service = Service()
    await publish(await start(sim, handlers(service, limit(running=2))), 12, seconds=15)
    await sim.until(lambda: len(service.finished) == 12, timeout_s=91, every_s=0.5)
    assert (service.most_running, len(service.starts)) == (2, 12)


@pytest.mark.parametrize("keeps", [True, False])
@simulated
async def test_a_killed_holders_slot_is_soon_free(sim, keeps):
    service = Service()
    web = await start(sim, callers(service, limit(running=1), 1, seconds=4))
    keeper = await sim.sleep(1) or await keeper_of(web)
    await sim.until(lambda: service.running and (service.running == [keeper]) == keeps)
    await sim.sleep(1)
    count = len(service.starts)
    sim.crash(service.running[0])
    await sim.until(lambda: len(service.starts) > count, timeout_s=3)


@simulated
async def test_a_holder_without_contact_ends_its_work_before_its_slot_is_free(sim):
    service = Service()
    web = await start(sim, handlers(service, limit(running=1)), "a")
    await ask(web)
    other = await sim.node("b", agents={"other": Agent()})
    await other.add(handlers(service, limit(running=1))(), name="api")
    requests = [ask(web, seconds=20) for _ in range(8)]
    await sim.until(lambda: service.running == ["b"], timeout_s=200, every_s=1)
    sim.freeze("b")
    await sim.sleep(8.1)
    assert not service.running
    sim.thaw("b")
    await asyncio.gather(*requests, return_exceptions=True)
    assert service.most_running == 1


@pytest.mark.parametrize(("terms", "outage_s", "starts"), [({"rate": 1}, 12, 1), ({"running": 1}, 4, 1)])
@simulated
async def test_an_outage_cancels_neither_a_mere_rate_nor_a_recent_slot(sim, terms, outage_s, starts):
    service = Service()
    await start(sim, callers(service, limit(**terms), 1, seconds=30), "a")
    await sim.sleep(1)
    sim.crash("broker")
    await sim.sleep(outage_s)
    await sim.restart("broker")
    await sim.sleep(29.5 - outage_s)
    assert len(service.finished) == starts


@simulated
async def test_a_slot_outlasts_a_holder_that_reconnects_late(sim):
    service = Service()
    web = await start(sim, callers(service, limit(running=1), 1, seconds=20), "ab")
    keeper = await sim.sleep(1) or await keeper_of(web)
    await sim.until(lambda: service.running and service.running != [keeper], every_s=1)
    sim.crash("broker")
    sim.partition(["broker", keeper], service.running)
    await sim.restart("broker")
    await sim.sleep(5)
    sim.heal()
    await sim.sleep(20)
    assert service.most_running == 1


@pytest.mark.parametrize("crashes", [False, True])
@simulated
async def test_retry_after_pauses_all_copies(sim, crashes):
    service = Service()
    web = await start(sim, handlers(service, limit(100)))
    service.errors.append(Throttled(20))
    with pytest.raises(Exception, match="Throttled"):
        await ask(web)
    await sim.sleep(0.1)
    if crashes:
        sim.crash(await keeper_of(web))
    await asyncio.gather(*(ask(web) for _ in range(9)))
    assert 20 <= service.starts[1] <= service.starts[-1] < 23


@simulated
async def test_a_live_request_waits_and_is_busy_at_its_deadline(sim):
    service = Service()
    web = await start(sim, handlers(service, limit(1, period_s=10)))
    await ask(web)
    with pytest.raises(Busy, match="the limit 'api' of 'api' had no room before the deadline"):
        await ask(web, timeout_s=3)
    assert 2.8 < sim.now() < 3.1
    await ask(web)
    assert service.starts[1] == pytest.approx(10, abs=0.1)
