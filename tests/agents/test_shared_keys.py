"""A receiver's key survives both the deployment that sets `strict_idempotency` and a takeover under another name."""

import asyncio

import pytest

from agentbus.errors import StorageFull, Unauthorized
from agentbus.runtime._durable import _shared_keys
from agentbus.runtime._durable._shared_keys import DEPLOYMENT_S, SharedKeyRecord
from tests.entities.journal import simulated

from .test_shared_ids import AFTER_THE_WINDOW_S, outcome
from .wallets import Order, checkout, publish

pytestmark = pytest.mark.slow

CONSUMER = "checkout--attempts-Order"
TWO_EVENTS_WITH_ONE_KEY = (1, 2, 1)


async def start(sim, node, name="anna", *, strict=True):
    async def act(ctx):
        await publish(ctx)
        await asyncio.sleep(2)

    return await sim.node(node, agents={name: checkout(act, strict_idempotency=strict)})


async def interrupt(sim, bank, node):
    await bank.publish(Order(), durable=True)
    await sim.sleep(1)
    sim.crash(node)
    await sim.sleep(AFTER_THE_WINDOW_S)


@pytest.mark.parametrize("is_rolling", [False, True])
def test_event_that_began_without_the_switch_keeps_its_receivers_keys(is_rolling):
    async def scenario(sim, bank):
        await start(sim, "old", strict=None)
        if is_rolling:
            await (await start(sim, "first")).stop()
            await sim.sleep(10)
        await interrupt(sim, bank, "old")
        await start(sim, "new")
        await sim.sleep(40)

    assert outcome(scenario) == TWO_EVENTS_WITH_ONE_KEY


def test_another_name_can_take_over_after_the_deployment(monkeypatch):
    async def scenario(sim, bank):
        await (await start(sim, "old", strict=None)).stop()
        await start(sim, "new")
        await sim.sleep(10)
        await interrupt(sim, bank, "new")
        await start(sim, "other", "bert")
        await sim.sleep(40)

    monkeypatch.setattr(_shared_keys, "DEPLOYMENT_S", 10)
    assert outcome(scenario) == TWO_EVENTS_WITH_ONE_KEY


def record_at(node):
    return SharedKeyRecord(node._port().bus, node.streams, CONSUMER)


async def time_of(record):
    await record.begin()
    record.stop()
    return record.since_s


@simulated
async def test_node_adopts_the_time_of_a_node_that_writes_first(sim, monkeypatch):
    record = record_at(await sim.node("late"))
    choose = record._first_time_s

    async def choose_after_another_start():
        await start(sim, "early")
        chosen_s = await choose()
        assert chosen_s > DEPLOYMENT_S
        return chosen_s

    monkeypatch.setattr(record, "_first_time_s", choose_after_another_start)
    assert await time_of(record) == 0


@pytest.mark.parametrize("error", [StorageFull, Unauthorized])
@simulated
async def test_time_that_cannot_be_stored_is_not_used(sim, error, monkeypatch):
    async def refuse(stored):
        raise error("not stored")

    record = record_at(await start(sim, "old", strict=None))
    monkeypatch.setattr(record, "_renew", refuse)
    assert await time_of(record) == 0


@simulated
async def test_malformed_record_does_not_prevent_a_start(sim):
    node = await start(sim, "old", strict=None)
    record = record_at(node)
    await node.transport.store(record._subject("other"), b"\xff", message_id="malformed")
    assert await time_of(record) == 0


@simulated
async def test_running_agent_renews_the_record_without_changing_its_time(sim, monkeypatch):
    monkeypatch.setattr(_shared_keys, "CHECK_S", 5)
    monkeypatch.setattr(_shared_keys, "RENEW_S", 10)
    await start(sim, "old", strict=None)
    record = record_at(await start(sim, "new"))
    first = await record._read()
    await sim.sleep(20)
    renewed = await record._read()
    assert renewed.sequence > first.sequence
    assert renewed.body == first.body
