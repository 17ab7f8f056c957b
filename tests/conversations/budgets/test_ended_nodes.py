"""Budgets keep working after the node that signed a payment, or the node that reserved an amount, has ended."""

import asyncio

import pytest

from agentbus.conversations.budgets import Budget, _orphaned_reservations, free, list_budgets
from agentbus.errors import Unauthorized
from agentbus.security import Guard, KeyPair
from agentbus.security._enrolment_signatures import Distrust
from agentbus.testing import Simulation
from tests.security.guards import ISSUERS, enrolled, pair_of

from .test_keeping import Owner, Worker, job, member, settled
from .world import spend, spender

START_S = 946_684_800


@pytest.mark.parametrize("successor", ["new name", "older node", "revoked"])
def test_payment_outlives_the_node_that_signed_it_unless_its_key_is_revoked(successor):
    async def scenario(sim):
        budget = Budget("trip", calls=2)
        owner = Owner(budget)
        worker = Worker()
        if successor == "older node":
            await member(sim, "older", owner=Owner(budget))
        first = await member(sim, "one", owner=owner)
        await member(sim, "two", worker=worker)
        ctx = await job(await owner.ctx, worker)
        await first.abort()
        if successor != "older node":
            pair = KeyPair(b"new".ljust(32))
            enrolment = enrolled("newer", "owner", now_s=START_S, pair=pair)
            guard = Guard(pair, enrolment, ISSUERS, "city", clock=lambda: START_S + sim.now())
            await sim.node("newer", realm="city", guard=guard, agents={"owner": Owner(budget)})
        if successor == "revoked":
            guard._trust(ISSUERS, {}, Distrust(revoked={pair_of("one").key: 0}))
            with pytest.raises(Unauthorized, match="valid key"):
                await spend(ctx, None, 1, 1)
        else:
            assert [await spend(ctx, None, 1, 1) for _ in range(3)] == [True, True, False]
            assert await settled(sim, ctx) == {"trip": 2}

    Simulation().run(scenario)


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("fault", ["crash", "freeze", "none"])
def test_reservation_is_charged_only_while_its_process_is_gone(signed, fault, monkeypatch):
    async def wrong_verdict(port, hold):
        return hold.node == "a"

    if fault == "freeze":  # A real broker closes a frozen connection, but the simulated broker keeps it.
        monkeypatch.setattr(_orphaned_reservations, "has_ended", wrong_verdict)

    async def scenario(sim):
        budget = Budget("trip", tokens=100)
        if signed:
            owner = Owner(budget)
            await member(sim, "one", owner=owner)
            contexts = []
            for name in "ab":
                await member(sim, name, **{name: (worker := Worker())})
                contexts.append(await job(await owner.ctx, worker, to=name, timeout_s=600))
            budget = None
        else:
            contexts = [(await spender(sim, name)).ctx for name in "ab"]

        async def totals():
            (info,) = await list_budgets(contexts[1])
            return info.account.spent, info.account.reserved

        call = asyncio.create_task(spend(contexts[0], budget, 60, 10, takes_s=60))
        await sim.sleep(2)
        if fault == "crash":
            sim.crash("a")
        elif fault == "freeze":
            sim.freeze("a")
        assert await spend(contexts[1], budget, 5, 5)
        await sim.sleep(40)
        assert await totals() == ((5, 60) if fault == "none" else (65, 0))
        if fault == "crash":
            call.cancel()
            assert [hold.node for _, hold in await free(contexts[1], "trip")] == ["a"]
            assert await totals() == (5, 0)
            return
        if fault == "freeze":
            sim.thaw("a")
        assert await call
        await sim.sleep(5)
        assert await totals() == (15, 0)

    Simulation().run(scenario)


def test_long_call_leaves_no_task_when_its_node_stops():
    async def scenario(sim):
        assert await spend((await spender(sim, "a")).ctx, Budget("trip", calls=3), 1, takes_s=5)

    Simulation().run(scenario)
