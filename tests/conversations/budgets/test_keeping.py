"""Budgets where frames are signed: their owner's node keeps them for all who work for him."""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from agentbus import Agent, Context, Node, on_start, rpc
from agentbus._support._subjects import Subjects
from agentbus.conversations import Ask, Part
from agentbus.conversations.budgets import Budget, declare, list_budgets
from agentbus.conversations.budgets._account_server import PaymentSigner
from agentbus.conversations.budgets._model import Terms
from agentbus.errors import StorageFailed, Unauthorized
from agentbus.messaging._encoding._budget_references import Payment
from agentbus.messaging._encoding._serialization import Cause
from agentbus.testing import Simulation
from tests.security.guards import Clock, guard

from .world import spend


class Owner(Agent):
    """Has its budgets pay for what it asks."""

    def __init__(self, *budgets: Budget) -> None:
        self.budgets = budgets
        self.ctx: asyncio.Future[Context] = asyncio.get_running_loop().create_future()

    @on_start
    async def begin(self, ctx: Context) -> None:
        await declare(ctx, *self.budgets)
        if not self.ctx.done():
            self.ctx.set_result(ctx)


class Worker(Agent):
    """Takes jobs, and gives their contexts to the test."""

    def __init__(self) -> None:
        self.jobs = asyncio.Queue[Context]()

    @rpc(Ask, Part, concurrency=1000)
    async def take(self, ask: Ask, ctx: Context) -> Part:
        self.jobs.put_nowait(ctx)
        await asyncio.Event().wait()
        return Part()


async def member(sim: Simulation, name: str, **agents: Agent) -> Node:
    """A node that is enrolled for its agents only."""
    by = guard(name, *agents, clock=lambda: 946_684_800.0 + sim.now())
    return await sim.node(name, realm="city", guard=by, agents=agents)


async def job(
    sender: Context, worker: Worker, budget: str = "trip", *, to: str = "worker", timeout_s: float = 60.0
) -> Context:
    """The worker's context of a job that the budget pays for."""
    asking = asyncio.ensure_future(sender.request(Ask(), Part, to=to, budget=budget, timeout_s=timeout_s))
    asking.add_done_callback(lambda done: done.cancelled() or done.exception())
    return await worker.jobs.get()


async def settled(sim: Simulation, speaker: Context) -> dict[str, int]:
    """What was spent of each budget, when nothing is reserved any more."""
    await sim.sleep(3.0)
    found = await list_budgets(speaker)
    assert not any(info.account.holds for info in found)
    return {info.name: info.account.spent for info in found}


@pytest.mark.slow
def test_calls_of_several_nodes_use_a_kept_budget_up_exactly() -> None:
    async def scenario(sim: Simulation) -> None:
        owner, workers = Owner(Budget("trip", calls=20)), {f"w{number}": Worker() for number in range(4)}
        await member(sim, "one", owner=owner)
        for name, worker in workers.items():
            await member(sim, name, **{name: worker})
        jobs = [await job(await owner.ctx, worker, to=name) for name, worker in workers.items()]
        made = await asyncio.gather(*(spend(ctx, None, 1, 1, takes_s=0.5) for ctx in jobs for _ in range(50)))
        assert made.count(True) == 20
        assert await settled(sim, jobs[0]) == {"trip": 20}

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_without_its_keeper_a_budget_pays_for_nothing_until_the_keeper_is_back() -> None:
    async def scenario(sim: Simulation) -> None:
        owner, worker = Owner(Budget("trip", calls=5)), Worker()
        await member(sim, "one", owner=owner)
        await member(sim, "two", worker=worker)
        short, middle, long = [await job(await owner.ctx, worker, timeout_s=limit_s) for limit_s in (10.0, 30.0, 60.0)]
        assert await spend(short, None, 1, 1)
        sim.crash("one")
        made: list[int] = []
        with pytest.raises(StorageFailed, match="is kept by node 'one', which does not answer") as away:
            await spend(short, None, 1, making=lambda: made.append(1))
        assert (made, away.value.retryable) == ([], True)
        assert 9.0 < sim.now() < 10.0, "the requester gets the error in time"
        waiting = asyncio.create_task(spend(long, None, 1, 1))
        await sim.sleep(5.0)
        await sim.restart("one")
        assert await waiting
        assert await settled(sim, long) == {"trip": 2}
        sim.freeze("one")
        with pytest.raises(StorageFailed, match="budget 'trip': its account could not be read in time"):
            await spend(middle, None, 1)
        assert 29.0 < sim.now() < 30.0
        sim.thaw("one")

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_kept_budget_is_used_up_exactly_though_its_keeper_crashes(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        owner, workers = Owner(Budget("trip", tokens=1000)), {f"w{number}": Worker() for number in range(3)}
        await member(sim, "one", owner=owner)
        for name, worker in workers.items():
            await member(sim, name, **{name: worker})
        jobs = [await job(await owner.ctx, worker, to=name, timeout_s=600.0) for name, worker in workers.items()]
        chance = Random(seed)

        async def call(ctx: Context) -> int:
            await sim.sleep(chance.uniform(0.0, 10.0))
            return 10 * await spend(ctx, None, 15, 10, takes_s=chance.uniform(0.0, 1.0))

        async def crash() -> None:
            for _ in range(5):
                await sim.sleep(chance.uniform(0.0, 4.0))
                sim.crash("one")
                await sim.sleep(chance.uniform(0.0, 1.0))
                await sim.restart("one")

        _, *made = await asyncio.gather(crash(), *(call(ctx) for ctx in jobs for _ in range(60)))
        assert 980 < sum(made) <= 1000, "a call of 15 does not fit into the last 10"
        assert await settled(sim, jobs[0]) == {"trip": sum(made)}

    Simulation(seed).run(scenario)


@pytest.mark.slow
def test_a_payment_that_its_owner_has_not_signed_pays_for_nothing() -> None:
    async def scenario(sim: Simulation) -> None:
        budgets = Budget("trip", calls=5), Budget("purse", calls=5), Budget("turns", calls=1, per="turn")
        owner, forger, worker = Owner(*budgets), Worker(), Worker()
        await member(sim, "one", owner=owner)
        await member(sim, "forger", forger=forger)
        await member(sim, "two", worker=worker)
        trip, turns = [await job(await owner.ctx, forger, name, to="forger") for name in ("trip", "turns")]

        async def pays(ctx: Context, **changes: Any) -> bool | str:
            """Whether the worker gets paid, when the forger asks it with an altered payment."""
            port, (hops, cause) = ctx._port(), ctx._cause()  # pyright: ignore[reportPrivateUsage]
            assert isinstance(cause, Cause)
            assert cause.budget is not None
            forged = cause._replace(budget=cause.budget._replace(**changes))
            route = port.route_to(Ask(), Part, "worker", hops)
            asking = asyncio.ensure_future(port.request(route, Ask(), 60.0, forged))
            asking.add_done_callback(lambda done: done.cancelled() or done.exception())
            try:
                return await spend(await worker.jobs.get(), None, 1, 1)
            except Unauthorized as error:
                return str(error)

        refused = "does not pay for this call, because node 'one' has not signed the payment with a valid key"
        assert await pays(trip) is True, "whoever is paid may have others work for it"
        assert await pays(trip, name="purse") == f"budget 'purse' of 'owner' {refused}"
        assert await pays(trip, name="turns", turn="t") == f"budget 'turns' of 'owner' {refused}"
        assert await pays(trip, since_s=2**40) == f"budget 'trip' of 'owner' {refused}"
        assert await pays(trip, signature=bytes(64)) == f"budget 'trip' of 'owner' {refused}"
        assert "'owner' has not signed the payment" in str(await pays(trip, signature=b""))
        assert await pays(turns) is True
        assert await pays(turns) is False, "a copy pays for the same turn"
        assert await pays(turns, turn="another") == f"budget 'turns' of 'owner' {refused}"
        assert await settled(sim, trip) == {"trip": 1, "turns": 1}

    Simulation().run(scenario)


def test_a_payment_ends_when_its_account_may_have_been_forgotten() -> None:
    clock = Clock()
    bus = SimpleNamespace(
        guard=guard("one", clock=clock),
        node="one",
        epoch=1,
        subjects=Subjects("city"),
        clock_us=lambda: clock.now * 1e6,
    )
    signer, payment = PaymentSigner(cast("Any", bus)), Payment("b", "owner")
    for per, days in (("turn", 7), ("agent", 30)):
        terms = Terms("calls", 1, cast("Any", per))
        signed = signer.signed(payment, terms)
        assert signer.signed(payment, terms) == signed or per == "turn", "the payments of an hour share a reservation"
        clock.now += days * 86400
        signer.check_time(signed, terms)
        clock.now += 3600
        signer.check(signed, terms)
        with pytest.raises(Unauthorized, match=f"was signed {days} days ago or earlier"):
            signer.check_time(signed, terms)
