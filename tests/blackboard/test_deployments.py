"""Deployments keep a board exact and small, and a board that fills up is reported."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

import pytest

from agentbus import Agent, Context, Supervision, lifespan, on_start, on_stop
from agentbus.blackboard import Blackboard, BlackboardConfig
from agentbus.errors import AgentStopped, BoardFull
from agentbus.membership import Membership
from agentbus.testing import Simulation
from tests.monitoring.reports import root_problems


class Till(Agent):
    """Adds before its node knows any peer, and at the end of a slow stop."""

    def __init__(self, board: Blackboard) -> None:
        self.seat = board.seat()

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.seat.add("started")
        self.watch = self.seat.watch()

    @on_stop
    async def end(self, ctx: Context) -> None:
        assert [change async for change in self.watch] == []
        await asyncio.sleep(0.3)
        self.seat.add("stopped")


async def start(sim: Simulation, name: str) -> Blackboard:
    board = Blackboard()
    await sim.node(name, agents={"members": Membership(), "sales": board, f"till-{name}": Till(board)})
    return board


@pytest.mark.parametrize(("at_once", "signed"), [(1, True), (3, False)])
def test_replaced_nodes_pass_their_tallies_on(at_once: int, signed: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        sim.link(delay_s=(0.001, 0.005))
        running: list[str] = []
        for release in range(5):
            names = [f"shop-{release}-{copy}" for copy in range(at_once)]
            boards = [await start(sim, name) for name in names]
            await sim.sleep(2.0)
            await asyncio.gather(*map(sim.stop, running))
            running = names
        await sim.sleep(2.0)
        for board in boards:
            assert board.seat().counts() == {"started": 5 * at_once, "stopped": 4 * at_once}
            assert len({item.id.actor for item in board.board}) == 2 * at_once

    Simulation(1, signed=signed).run(scenario)


def test_a_failed_restart_does_not_hand_an_id_over_again() -> None:
    class StartsOnce(Blackboard):
        supervision = Supervision(max_restarts=0)
        broken = False

        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            if self.broken:
                raise ValueError("no database")
            yield

    async def scenario(sim: Simulation) -> None:
        await start(sim, "peer")
        board = StartsOnce()
        node = await sim.node("shop", agents={"members": Membership(), "sales": board})
        board.seat().add("sold")
        await sim.sleep(2.0)
        await node.remove("sales")
        sent = board.status().messages_sent
        board.broken = True
        with pytest.raises(AgentStopped, match="no database"):
            await node.add(board, name="sales")
        assert board.status().messages_sent == sent

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("seed", range(6))
def test_counts_are_exact_after_stops_and_crashes_on_a_faulty_network(seed: int, signed: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        rng = Random(seed)
        boards = {name: await start(sim, name) for name in "abc"}
        everyone = list(boards.values())
        sim.link(delay_s=(0.001, 0.15), loss=0.1, duplicate=0.3, reorder=0.3)
        total = 0
        for number in range(12):
            for board in boards.values():
                amount = rng.randint(-50, 100)
                board.seat().add("sold", amount)
                total += amount
            await sim.until(lambda total=total: all(each.seat().count("sold") == total for each in boards.values()))
            name = rng.choice(sorted(boards))
            del boards[name]
            if number % 4 == 3:
                sim.crash(name)
            else:
                await sim.stop(name)
            boards[f"n{number}"] = await start(sim, f"n{number}")
            everyone.append(boards[f"n{number}"])
        await sim.sleep(15.0)
        assert {board.seat().count("sold") for board in boards.values()} == {total}
        assert len({board.machine.actor for board in everyone}) < len(everyone)

    Simulation(seed, signed=signed).run(scenario)


@pytest.mark.parametrize(
    ("limit", "usage"), [({"max_entries": 10}, "9 of 10 entries"), ({"max_bytes": 11_500}, "11,500")]
)
def test_a_nearly_full_board_is_a_problem_until_it_has_room(limit: dict[str, int], usage: str) -> None:
    async def scenario(sim: Simulation) -> None:
        board = Blackboard(BlackboardConfig(forget_s=1.0, **limit))
        seat = board.seat()
        await sim.node("shop", agents={"members": Membership(), "sales": board})
        observer = await sim.node("observer")
        for key in "abcdefghi":
            seat.put(key, "x" * 1000)
        await sim.sleep(1.0)
        (problem,) = await root_problems(observer)
        assert problem.title == "The blackboard sales is nearly full"
        assert usage in problem.error

        seat.put("j", "x" * 1000)
        with pytest.raises(BoardFull, match="entities"):
            seat.put("k", "x" * 1000)
        for key in "abc":
            seat.delete(key)
        await sim.sleep(3.0)
        assert await root_problems(observer) == []

    Simulation(1).run(scenario)
