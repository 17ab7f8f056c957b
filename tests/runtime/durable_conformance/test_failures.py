"""Retries, outages and dead letters."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest

from agentbus import Backoff, Supervision
from agentbus.errors import Busy, Refused
from agentbus.messaging._durable import _retry_policy
from tests.entities.journal import simulated

from .shop import Shop, raising, sleeping


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("error", "options", "delays_s"),
    [
        (KeyError, {}, [0.2, 0.4, 0.8, 1.6]),
        (Refused, {}, [0.2, 0.4, 0.8, 1.6]),
        (asyncio.CancelledError, {"backoff": Backoff()}, [0.2, 0.4, 0.8, 1.6]),
        (KeyError, {"backoff": Backoff(first_s=0.5, factor=3.0, max_s=2.0)}, [0.5, 1.5, 2.0, 2.0]),
        (KeyError, {"max_deliver": 1}, []),
        (ConnectionError, {"max_deliver": 3}, [0.2, 0.4]),
    ],
)
@simulated
async def test_counted_attempts_follow_the_backoff_and_end_in_a_dead_letter(sim, kind, error, options, delays_s):
    shop = Shop(kind, raising(error), **options)
    client = await shop.start(sim)
    await sim.sleep(12)
    assert [b.at_s - a.at_s for a, b in pairwise(shop.calls)] == pytest.approx(delays_s, abs=0.05)
    assert shop.attempts == list(range(1, len(delays_s) + 2))
    assert [call.last for call in shop.calls] == [False] * len(delays_s) + [True]
    [letter] = await client.dead_letters.ls()
    assert (letter.behavior, letter.attempts) == ("shop.take", len(shop.calls))
    assert error.__name__ in letter.reason
    counters = shop.node.agent_statistics("shop").behaviors["take"]
    assert (counters.failed + counters.refused, counters.dead_lettered) == (len(shop.calls), 1)


@pytest.mark.sampled
@pytest.mark.parametrize("error", [ConnectionError, TimeoutError, Busy])
@simulated
async def test_outage_uses_up_no_attempts(sim, kind, error):
    async def handler(order, ctx):
        raise (error if ctx.delivery.attempt <= 7 else KeyError)("failed")

    shop = Shop(kind, handler, backoff=Backoff(max_s=0.2))
    client = await shop.start(sim)
    await sim.sleep(8)
    assert [letter.attempts for letter in await client.dead_letters.ls()] == [7 + 5]


@simulated
async def test_outage_that_outlasts_the_patience_ends_in_a_dead_letter(sim, kind, monkeypatch):
    monkeypatch.setattr(_retry_policy, "PATIENCE_S", 10.0)
    shop = Shop(kind, raising(ConnectionError), backoff=Backoff(max_s=1.0))
    client = await shop.start(sim)
    await sim.sleep(16)
    assert 10 <= shop.calls[-1].at_s - shop.calls[0].at_s < 11.1
    assert len(await client.dead_letters.ls()) == 1


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("orders", "outage_s"), [(40, 10), (100, 120)])
@simulated
async def test_outage_delays_no_order_by_more_than_its_own_length(sim, kind, orders, outage_s):
    async def handler(order, ctx):
        if sim.now() < outage_s:
            raise ConnectionError("the database is down")

    shop = Shop(kind, handler)
    client = await shop.start(sim, orders)
    await sim.sleep(2 * outage_s + 1)
    assert sorted(shop.done) == list(range(orders))
    assert not await client.dead_letters.ls()


@pytest.mark.slow
@simulated
async def test_jitter_spreads_a_burst_that_overloads_a_service(sim, kind):
    calls = Counter()

    async def handler(order, ctx):
        calls[int(ctx.now())] += 1
        if calls[int(ctx.now())] > 4:
            raise ConnectionError("too many requests")

    shop = Shop(kind, handler)
    await shop.start(sim, 40)
    await sim.sleep(45)
    assert len(shop.done) == 40


@simulated
async def test_dead_letter_is_retried_with_the_same_id_and_new_attempts(sim, kind):
    shop = Shop(kind, raising(KeyError, times=3), max_deliver=2)
    client = await shop.start(sim)
    await sim.sleep(5)
    [letter] = await client.dead_letters.ls()
    assert "shop.py" in letter.raised_at
    await client.dead_letters.retry(letter.number)
    await sim.until(lambda: shop.done)
    assert shop.attempts == [1, 2, 1, 2]
    assert len({call.message_id for call in shop.calls}) == 1
    assert not await client.dead_letters.ls()


@simulated
async def test_dead_letter_of_an_unreadable_event_has_no_attempts(sim, kind):
    shop = Shop(kind, sleeping(0))
    client = await shop.start(sim)
    await client.transport.store(client.subjects.durable("conformance.Order"), b"\xff\xff", message_id="damaged")
    await sim.sleep(5)
    assert [letter.attempts for letter in await client.dead_letters.ls()] == [0]
    assert len(shop.calls) == 1


@pytest.mark.sampled
@pytest.mark.parametrize("error", [Refused, Busy, KeyError])
@simulated
async def test_dead_letters_are_counted_in_warnings(sim, kind, error):
    await Shop(kind, raising(error), max_deliver=1).start(sim, 3)
    await sim.sleep(5)
    warnings = [line for line in sim.logs if line["level"] == "warning" and "dead letters" in line["event"]]
    assert sum(line["count"] for line in warnings) == 3


@simulated
async def test_jitter_of_an_outage_does_not_lengthen_the_delay_after_a_later_bug(sim, kind):
    async def handler(order, ctx):
        if ctx.delivery.attempt <= 5:
            raise Busy("down") if ctx.delivery.attempt < 5 else KeyError

    shop = Shop(kind, handler, backoff=Backoff(first_s=1, factor=2))
    await shop.start(sim)
    await sim.sleep(40)
    first, *_, bug, last = (call.at_s for call in shop.calls)
    assert last - bug == pytest.approx(1 + bug - first, abs=0.5)


@pytest.mark.slow
@simulated
async def test_supervision_of_the_manual_outlasts_an_outage(sim, kind):
    async def handler(order, ctx):
        if sim.now() < 90:
            raise ConnectionError

    shop = Shop(kind, handler, backoff=Backoff(max_s=1))
    shop.agent.supervision = Supervision(max_restarts=20)
    await shop.start(sim, 3)
    await sim.sleep(130)
    assert set(shop.done) == {0, 1, 2}
