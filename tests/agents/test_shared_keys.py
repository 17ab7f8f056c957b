"""Repeated work keeps its key under another agent's name, and different receivers have different keys."""

import asyncio

import pytest

from agentbus import Agent, Busy, cooperative, rpc
from agentbus.transports.memory._transport import MemoryTransport
from tests.entities.journal import simulated

from .test_shared_ids import AFTER_THE_WINDOW_S, outcome
from .wallets import DEBIT, Debit, Order, checkout, publish

CONSUMER = "checkout--attempts-Order"
FAR_FUTURE_S = 1e11


def cashier(keys, fails=False):
    class Cashier(Agent):
        @rpc(Debit, Debit)
        async def pay(self, debit, ctx):
            keys.append(ctx.idempotency_key)
            if fails:
                raise ConnectionError("the bank's reply is lost")
            return debit

    return Cashier()


@pytest.mark.parametrize(("migrated_s", "different"), [(0, 1), (FAR_FUTURE_S, 2)], ids=["new", "older format"])
@simulated
async def test_request_to_any_agent_has_one_key_at_all_names(sim, monkeypatch, migrated_s, different):
    monkeypatch.setattr(MemoryTransport, "migration_time_s", migrated_s, raising=False)
    keys = []
    await sim.node("a", agents={"anna": cashier(keys, fails=True)})
    shop = await sim.node("shop", agents=[checkout(lambda ctx: ctx.request(DEBIT, Debit))])
    await shop.publish(Order(), durable=True)
    await sim.until(lambda: keys)
    await sim.stop("a")
    failures = len(keys)
    await sim.node("b", agents={"bert": cashier(keys)})
    await sim.until(lambda: len(keys) > failures)
    assert len(set(keys)) == different


@pytest.mark.parametrize("to", [None, ["anna", "bert"]])
@simulated
async def test_receivers_of_one_request_have_different_keys(sim, to):
    async def act(ctx):
        await ctx.gather(DEBIT, Debit, to=to, at_most=2)
        if ctx.delivery.attempt == 1:
            raise Busy("not yet")

    keys = []
    shop = await sim.node("shop", agents={"anna": cashier(keys), "bert": cashier(keys), "checkout": checkout(act)})
    await shop.publish(Order(), durable=True)
    await sim.sleep(10)
    assert (len(keys), len(set(keys))) == (4, 2)


@pytest.mark.slow
def test_event_of_a_job_keeps_its_key_in_a_replacement():
    class Worker(Agent):
        @cooperative(Order, Order)
        async def work(self, order, ctx):
            winners.append(ctx.node)
            await publish(ctx)
            await asyncio.sleep(AFTER_THE_WINDOW_S)
            return order

        @work.cost
        def cost(self, order):
            return 1.0

    async def scenario(sim, bank):
        for name in ("anna", "bert"):
            await sim.node(name, agents={name: Worker()})
        job = asyncio.create_task(bank.delegate(Order(), Order, deadline_s=600))
        await sim.sleep(AFTER_THE_WINDOW_S - 1)
        sim.crash(winners[0])
        await job

    winners = []
    assert outcome(scenario) == (1, 2, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("record", "expected"), [(None, "shared"), (b"0", "strict"), (b"\xff", "shared")])
@simulated
async def test_event_from_before_the_migration_keeps_the_derivation_of_its_consumer(sim, monkeypatch, record, expected):
    monkeypatch.setattr(MemoryTransport, "migration_time_s", FAR_FUTURE_S, raising=False)
    bank = await sim.node("bank")
    if record is not None:
        await bank.streams.ensure_seen()
        await bank.transport.store(f"{bank.subjects.realm}.seen.old.reader.keys.{CONSUMER}", record, message_id="old")
    kinds = []

    async def act(ctx):
        kinds.append("strict" if ctx._shares_keys() else "shared")

    await sim.node("shop", agents=[checkout(act)])
    await bank.publish(Order(), durable=True)
    await sim.until(lambda: kinds)
    assert kinds == [expected]
