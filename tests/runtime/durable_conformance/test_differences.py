"""The intended differences. Each function observes one row of the manual's table, and returns the text of a cell."""

from pathlib import Path

import pytest

from agentbus import Backoff
from tests.entities.journal import simulated

from .shop import ONE_KEY_KINDS, Invoice, Order, Shop, calls_in_state, invoice_ids, raising, sleeping

MANUAL = Path(__file__).parents[3] / "docs" / "guides" / "events.md"


async def concurrent_keys(sim, kind):
    shop = Shop(kind, sleeping(1))
    await shop.start(sim, 2)
    await sim.until(lambda: len(shop.calls) == 2)
    return "one at a time" if shop.done else "concurrently"


async def later_event(sim, kind):
    shop = Shop(kind, raising(KeyError, times=1))
    client = await shop.start(sim)
    await client.publish(Order(key="0", number=1), durable=True)
    await sim.sleep(5)
    return {(1, 0): "overtakes", (0, 1): "waits"}[tuple(shop.done)]


async def state_after_failure(sim, kind):
    shop = Shop(kind, raising(KeyError, times=1))
    client = await shop.start(sim)
    await sim.until(lambda: shop.done)
    return {2: "kept", 1: "rolled back"}[await calls_in_state(client)]


async def events_after_failure(sim, kind):
    async def handler(order, ctx):
        await ctx.publish(Invoice(), durable=True)
        raise KeyError

    ids = await invoice_ids(sim)
    await Shop(kind, handler, max_deliver=1).start(sim)
    await sim.sleep(5)
    return {1: "published", 0: "discarded"}[len(ids)]


async def crash_after_handler(sim, kind):
    shop = Shop(kind, sleeping(0))
    client = await shop.start(sim)
    await sim.until(lambda: shop.done)
    await sim.sleep(0.1)
    sim.crash("shop")
    await sim.restart("shop")
    await sim.sleep(40)
    outcomes = {(1, 0): "lost", (1, 1): "kept"}
    return outcomes[len(shop.calls), await calls_in_state(client)]


async def attempt_after_stop(sim, kind):
    shop = Shop(kind, sleeping(20))
    await shop.start(sim, drain_s=0.1)
    await sim.until(lambda: shop.calls)
    await sim.restart("shop")
    await sim.until(lambda: len(shop.calls) == 2)
    return str(shop.attempts[1])


async def delay_after_stop(sim, kind):
    shop = Shop(kind, raising(KeyError, times=1), backoff=Backoff(first_s=20.0))
    await shop.start(sim)
    await sim.sleep(5)
    await sim.restart("shop")
    await sim.until(lambda: shop.done, every_s=1)
    return "continues" if sim.now() >= 20 else "ends"


async def crashes_until_dead_letter(sim, kind):
    shop = Shop(kind, sleeping(20))
    client = await shop.start(sim)
    crashes = 0
    while not await client.dead_letters.ls():
        await sim.sleep(1)
        if len(shop.calls) > crashes:
            crashes += 1
            sim.crash("shop")
            await sim.restart("shop")
    return str(crashes)


async def chosen_id(sim, kind):
    ids = await invoice_ids(sim)
    await Shop(kind, lambda order, ctx: ctx.publish(Invoice(), durable=True, id="same")).start(sim, 2)
    await sim.sleep(5)
    return {1: "one event", 2: "two events"}[len(ids)]


async def late_duplicate(sim, kind):
    shop = Shop(kind, sleeping(0))
    client = await shop.start(sim, 0)
    for pause_s in (125, 1):
        await client.publish(Order(key="0"), durable=True, id="same")
        await sim.sleep(pause_s)
    return {1: "skipped", 2: "handled"}[len(shop.calls)]


ROWS = {
    "By default, events with different keys run": concurrent_keys,
    "While an event waits for a retry, a later event with the same key": later_event,
    "If a handler raises, its changes to the state are": state_after_failure,
    "If a handler raises, the events that it has passed to `ctx.publish` are": events_after_failure,
    "If the process crashes shortly after a handler, the handler's changes are": crash_after_handler,
    "After a stop has interrupted the first attempt, `ctx.delivery.attempt` is": attempt_after_stop,
    "When the node restarts, the remaining delay before a retry": delay_after_stop,
    "The number of crashes after which an event becomes a dead letter is": crashes_until_dead_letter,
    "The handlers of two keys that publish with the same `id=` store": chosen_id,
    "Without the `dedupe` middleware, an event whose id is repeated after the broker's duplicate window is": (
        late_duplicate
    ),
}


def documented():
    section = MANUAL.read_text(encoding="utf-8").partition("### Differences between kinds of agent")[2].split("\n#")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    return {title: dict(zip(("ordinary", "entity"), cells, strict=True)) for title, *cells in rows[1:]}


def test_manual_lists_exactly_these_differences():
    assert list(documented()) == list(ROWS)


@pytest.mark.slow
@pytest.mark.parametrize("title", ROWS, ids=lambda title: ROWS[title].__name__)
@simulated
async def test_difference_is_as_documented(sim, kind, title):
    is_about_two_keys = ROWS[title] in (concurrent_keys, chosen_id)
    counts_stops = ROWS[title] is attempt_after_stop and kind in ("singleton", "checkpointed")
    is_ordinary = kind == "ordinary" or counts_stops or (kind in ONE_KEY_KINDS and is_about_two_keys)
    column = "ordinary" if is_ordinary else "entity"
    assert await ROWS[title](sim, kind) == documented()[title][column]
