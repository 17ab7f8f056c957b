"""Crashes do not fill a board, and the counters stay exact."""

from __future__ import annotations

import pytest

from agentbus.blackboard import Blackboard, BlackboardConfig
from agentbus.blackboard._crdt import Tally
from agentbus.errors import StorageFailed
from agentbus.membership import Membership
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from harness.realm_servers import World
from harness.waiting import until

CONFIG = BlackboardConfig(max_entries=2)
"""Has room for 64 tallies, so that 16 writers of two counters crowd a board."""


async def start(sim: Simulation, name: str) -> Blackboard:
    board = Blackboard(CONFIG)
    await sim.node(name, agents={"members": Membership(), "sales": board})
    return board


def sell(board: Blackboard) -> None:
    board.seat().add("sold")
    board.seat().add("stock", -1)


async def crowded(sim: Simulation, name: str = "keeper") -> Blackboard:
    keeper = await start(sim, name)
    crowd(keeper, name)
    return keeper


def crowd(board: Blackboard, name: str) -> None:
    """Add the tallies of 16 crashed nodes that have each sold once."""
    for number in range(16):
        board.board.merge(Tally("sold", f"{name}-{number}@1", 1, 0))
        board.board.merge(Tally("stock", f"{name}-{number}@1", 0, 1))


def counts(sales: int) -> dict[str, int]:
    return {"sold": sales, "stock": -sales}


@pytest.mark.parametrize("is_crowded", [False, True])
@pytest.mark.parametrize("age_s", [2.0, 2.3])
def test_first_addition_survives_a_crash_after_one_round_although_a_peer_is_dead(
    is_crowded: bool, age_s: float
) -> None:
    async def scenario(sim: Simulation) -> None:
        keeper = await (crowded(sim) if is_crowded else start(sim, "keeper"))
        for number in range(5):  # Membership still lists the node that has crashed last.
            board = await start(sim, f"shop-{number}")
            await sim.sleep(age_s)
            sell(board)
            await sim.sleep(CONFIG.period_s + 0.05)
            sim.crash(f"shop-{number}")
        await sim.sleep(5)
        assert keeper.seat().counts() == counts(21 if is_crowded else 5)

    Simulation(1).run(scenario)


@pytest.mark.parametrize(("end", "signed"), [("crash", False), ("crash", True), ("stop", False)])
def test_further_nodes_add_no_tallies_to_a_crowded_board(end: str, signed: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        keeper = await crowded(sim)
        for number in range(3 if signed else 18):
            board = await start(sim, f"shop-{number}")
            sell(board)
            for _ in range(30):  # A killed node would lose an addition that it has not sent.
                if keeper.seat().counts()["sold"] == 17 + number * (1 if end == "crash" else 2):
                    break
                await sim.sleep(0.5)
            if end == "crash":
                sim.crash(f"shop-{number}")
            else:
                sell(board)
                await sim.stop(f"shop-{number}")
            await sim.sleep(1)
            assert keeper.seat().counts() == counts(16 + (number + 1) * (1 if end == "crash" else 2))
        assert keeper.status().tallies == 34

    Simulation(1, signed=signed).run(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_shared_counts_are_exact_despite_splits_and_undecided_writes(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        keeper = await crowded(sim)
        boards = {name: await start(sim, name) for name in ("anna", "bert", "cleo")}
        await sim.sleep(5)
        for board in boards.values():
            sell(board)
        sim.storage_faults(late_write=0.2, undecided=0.2, stale_read=0.3, delay_s=(0.5, 3.0))
        for step in range(60):
            sell(boards[sim.rng.choice(list(boards))])
            if step % 20 == 5:
                sim.disconnect("bert")
            elif step % 20 == 15:
                sim.reconnect("bert")
            for _ in range(5):
                await sim.sleep(0.1)
                assert max(board.seat().counts()["sold"] for board in boards.values()) <= 20 + step
        sim.storage_faults()
        await sim.sleep(30)
        for board in (keeper, *boards.values()):
            assert (board.seat().counts(), board.status().tallies) == (counts(79), 34)

    Simulation(seed).run(scenario)


def test_board_that_was_lost_does_not_find_its_old_shared_counts() -> None:
    async def scenario(sim: Simulation) -> None:
        for name in ("first", "second"):
            keeper = await crowded(sim, name)
            sell(keeper)
            await sim.sleep(3)
            assert keeper.seat().counts() == counts(17)
            sim.crash(name)

    Simulation(1).run(scenario)


def test_board_without_storage_takes_tallies_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise StorageFailed("the server has no JetStream")

    async def scenario(sim: Simulation) -> None:
        keeper = await crowded(sim)
        board = await start(sim, "shop")
        monkeypatch.setattr(Bucket, "open", refuse)
        sell(board)
        await sim.sleep(20)
        assert keeper.seat().counts() == counts(17)

    Simulation(1).run(scenario)


@pytest.mark.slow
async def test_realm_with_identities_needs_no_declaration_for_the_shared_id(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    world = World(tmp_path)
    world.start(1)
    board = Blackboard(CONFIG)
    try:
        agents = {"members": Membership(), "sales": board}
        async with world.enroller(), world.node("shop", agents, names=tuple(agents)):
            crowd(board, "old")
            for sales in (17, 18):
                sell(board)
                await until(lambda: not board.board.tallies(board.machine.actor))
                assert (board.seat().counts(), board.status().tallies) == (counts(sales), 34)
    finally:
        world.stop()
