"""Budgets in a realm with identities, on a real nats-server: who may charge which, and who pays for a chain."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, on_start, rpc
from agentbus.conversations import Ask, Part
from agentbus.conversations.budgets import Budget, declare, list_budgets
from agentbus.errors import BudgetExceeded, Unauthorized
from harness.realm_servers import World

from .world import Spender, spend

BUDGETS = (
    Budget("trip", calls=2),
    Budget("none", calls=0),
    Budget("crowd", calls=20),
    Budget("turns", calls=2, per="turn"),
)


class Guide(Agent):
    """Has a budget of its own pay for what it asks others: as many times as the text says."""

    @on_start
    async def begin(self, ctx: Context) -> None:
        await declare(ctx, *BUDGETS)

    @rpc(Ask, Part, concurrency=10)
    async def plan(self, ask: Ask, ctx: Context) -> Part:
        budget, _, times = ask.text.partition(" ")
        asked = (ctx.request(Ask(text="a"), Part, to="clerk", budget=budget, timeout_s=30.0) for _ in range(int(times)))
        answers = await asyncio.gather(*asked, return_exceptions=True)
        if others := [answer for answer in answers if not isinstance(answer, Part | BudgetExceeded)]:
            raise others[0]  # type: ignore[misc]
        return Part(text=str(sum(isinstance(answer, Part) for answer in answers)))


@asynccontextmanager
async def realm(folder: Path) -> AsyncGenerator[World]:
    world = World(folder)
    world.start()
    try:
        async with world.enroller():
            yield world
    finally:
        world.stop()


async def calls_paid(desk: Node, budget: str, times: int) -> int:
    """How many of the guide's calls its budget has paid for."""
    return int((await desk.request(Ask(text=f"{budget} {times}"), Part, to="guide", timeout_s=60.0)).text)


async def test_who_may_charge_a_budget_in_a_realm_of_identities(tmp_path: Path) -> None:
    one, two, team = Spender(), Spender(), Budget("team", calls=2, per="team")
    async with (
        realm(tmp_path) as world,
        world.node("one", {"clerk": one}, names=("clerk", "team")),
        world.node("two", {"guide": two}, names=("guide",)),
    ):
        assert await spend(two.ctx, Budget("own", calls=1), 1)
        assert await spend(one.ctx, team, 1)
        with pytest.raises(Unauthorized, match=r"may not charge budgets of 'team'\. Enroll it .* --agent team"):
            await spend(two.ctx, team, 1)
        with pytest.raises(Unauthorized, match="may not charge budgets of 'team'"):
            await declare(two.ctx, team)


@pytest.mark.slow
async def test_the_middle_of_a_chain_pays_though_each_node_is_enrolled_for_itself_only(tmp_path: Path) -> None:
    async with realm(tmp_path) as world:
        guide = world.identity("guide", names=("guide",))
        clerks = [Spender() for _ in range(3)]
        owner = Node(identity=guide, agents=[Guide()])
        async with (
            world.node("one", {"clerk": clerks[0]}, names=("clerk",)),
            world.node("two", {"clerk": clerks[1]}, names=("clerk",)),
            world.node("three", {"clerk": clerks[2]}, names=("clerk",)),
            world.node("desk", names=("desk",)) as desk,
        ):
            await owner.start()
            assert await calls_paid(desk, "trip", 1) == 1
            assert await calls_paid(desk, "none", 1) == 0
            assert [await calls_paid(desk, "turns", 3) for _ in range(2)] == [2, 2]
            assert await calls_paid(desk, "crowd", 200) == 20
            await owner.stop()
            async with Node(identity=guide, agents=[Guide()]):
                assert [await calls_paid(desk, "trip", 1) for _ in range(2)] == [1, 0]
            told = {(info.owner, info.name, info.account.spent) for info in await list_budgets(desk)}
            assert told == {("guide", "trip", 2), ("guide", "turns", 2), ("guide", "crowd", 20)}


async def test_a_node_that_does_not_declare_its_budget_can_not_pay(tmp_path: Path) -> None:
    async with realm(tmp_path) as world, world.node("one", {"clerk": Spender()}, names=("clerk",)):
        identity = world.identity("desk", names=("desk",))
        async with Node(identity=identity) as desk:
            await declare(desk, Budget("trip", calls=5))
            assert await desk.request(Ask(text="a"), Part, to="clerk", budget="trip")
        async with Node(identity=identity) as desk:
            with pytest.raises(Unauthorized, match="must `declare` it when it starts"):
                await desk.request(Ask(text="a"), Part, to="clerk", budget="trip")
