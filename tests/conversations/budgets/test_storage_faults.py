"""Budgets while writes are stored late, reads are stale, and processes die."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from agentbus import Agent, Context, every
from agentbus.conversations import Ask, Part
from agentbus.conversations._chat_types import Usage
from agentbus.conversations.budgets import Budget, declare, list_budgets, reserve
from agentbus.errors import BudgetExceeded, StorageFailed
from agentbus.testing import BackgroundFailed, Simulation
from tests.storage.fault_seeds import SEEDS

from .test_reservations import spent
from .world import spend, spender

NODES = ("a", "b", "c")
LIMIT = 150
BUDGET = Budget("b", tokens=LIMIT)


class Calls:
    """The cost of the calls of each process, by node and epoch."""

    def __init__(self) -> None:
        self.costs = Counter[tuple[str, int]]()
        self.wanted = True


class Caller(Agent):
    def __init__(self, calls: Calls) -> None:
        self.calls = calls

    @every(3.0)
    async def call(self, ctx: Context) -> None:
        if self.calls.wanted:
            with suppress(BudgetExceeded, StorageFailed):
                async with reserve(ctx, BUDGET, most=Usage(10, 0)) as spending:
                    cost = ctx.rng.randint(1, 10)
                    self.calls.costs[ctx.node, ctx.epoch] += cost
                    spending.used(Usage(cost, 0))
                    await asyncio.sleep(ctx.rng.uniform(0.0, 2.0))


@pytest.mark.parametrize("seed", SEEDS)
def test_a_budget_is_never_overspent_and_counts_each_call_once(seed: int) -> None:
    calls, killed = Calls(), set[tuple[str, int]]()

    async def scenario(sim: Simulation) -> None:
        nodes = {name: await sim.node(name, agents={"spender": Caller(calls)}) for name in NODES}
        sim.link(delay_s=(0.0, 0.01))
        longest_s = sim.rng.choice((45.0, 90.0, 150.0))
        sim.storage_faults(late_write=0.1, undecided=0.03, stale_read=0.3, delay_s=(1.0, longest_s))
        for _ in range(3):
            await sim.sleep(sim.rng.uniform(0.0, 60.0))
            if sim.rng.random() < 0.4:
                name = sim.rng.choice(NODES)
                killed.add((name, nodes[name].bus.epoch))
                sim.crash(name)
                nodes[name] = await sim.restart(name) or nodes[name]
        calls.wanted = False
        sim.storage_faults(stale_read=0.5)
        await sim.sleep(longest_s + 70.0)
        sim.storage_faults()
        cost = sum(calls.costs.values())
        assert cost <= LIMIT
        for info in await list_budgets(nodes["a"], "b"):
            orphaned = sum(hold.reserved for hold in info.account.orphans)
            assert info.account.spent - orphaned <= cost <= info.account.spent + info.account.reserved <= LIMIT
            assert {(hold.node, hold.epoch) for hold in (*info.account.holds, *info.account.orphans)} <= killed
        left = LIMIT - sum(map(sum, await spent(nodes["a"])))
        assert left <= LIMIT - cost
        ctx = (await spender(sim, "d")).ctx
        assert await spend(ctx, BUDGET, left, left)
        assert not await spend(ctx, BUDGET, 1)

    Simulation(seed).run(scenario)


def test_a_reservation_that_is_stored_after_its_call_has_left_is_released() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx, observer = (await spender(sim, "a")).ctx, await sim.node("observer")
        assert await spend(ctx, BUDGET, 10, 10)
        await sim.sleep(5.0)
        sim.storage_faults(late_write=1.0, delay_s=(50.0, 50.0))
        call = asyncio.create_task(spend(ctx, BUDGET, 100, 100))
        await sim.sleep(1.0)
        sim.storage_faults()
        call.cancel()
        await sim.sleep(70.0)
        assert await spent(observer) == [(10, 0)]

    Simulation(1).run(scenario)


def test_a_stale_read_does_not_leave_a_reservation_behind() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx, observer = (await spender(sim, "a")).ctx, await sim.node("observer")
        assert await spend(ctx, BUDGET, 10, 10)
        await sim.sleep(20.0)
        sim.storage_faults(stale_read=1.0)
        assert await spend(ctx, BUDGET, 100, 0)
        await sim.sleep(20.0)
        sim.storage_faults()
        assert await spent(observer) == [(10, 0)]

    Simulation(1).run(scenario)


def test_a_stale_read_does_not_let_a_call_escape_a_declared_budget() -> None:
    async def scenario(sim: Simulation) -> None:
        await spender(sim, "a")
        owner = await sim.node("owner")
        await declare(owner, Budget("trip", tokens=3))
        sim.storage_faults(stale_read=1.0)
        with pytest.raises(BudgetExceeded):
            await owner.request(Ask(text="too long"), Part, to="spender", budget="trip")

    Simulation(1).run(scenario)


def test_an_unexpected_error_of_an_update_fails_the_waiting_call_but_not_the_next(monkeypatch) -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = (await spender(sim, "a")).ctx
        with monkeypatch.context() as patch:
            patch.setattr("agentbus.conversations.budgets._local_balance.encode", lambda _: 1 / 0)
            with pytest.raises(StorageFailed, match="was not updated: ZeroDivisionError"):
                await spend(ctx, BUDGET, 10)
        made.append(await spend(ctx, BUDGET, 10))

    made: list[bool] = []
    with pytest.raises(BackgroundFailed, match="ZeroDivisionError"):
        Simulation(seed=1).run(scenario)
    assert made == [True]
