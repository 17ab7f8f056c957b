"""One coordinator of a federation works at a time, and another one goes on from its last round."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
import pytest

from agentbus import Node
from agentbus.errors import Conflict, ContentNotFound
from agentbus.learning._weight_serialization import Array
from agentbus.learning.standby import CoordinatorFailover, Saved
from agentbus.learning.standby._run_store import RunStore
from agentbus.membership import Membership
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from harness.waiting import until


def model(value: float, size: int = 4) -> list[Array]:
    return [np.full((2, size), value, np.float32), np.arange(3)]


def same(saved: Saved | None, number: int, *, finished: bool = False) -> bool:
    assert saved is not None
    expected = model(float(number), saved.weights[0].shape[1])
    return (saved.number, saved.finished) == (number, finished) and all(
        (a == b).all() and a.dtype == b.dtype for a, b in zip(saved.weights, expected, strict=True)
    )


def state(number: int) -> Saved:
    return Saved(number, model(float(number)), (np.array([0.5]),))


async def test_a_run_that_has_ended_is_followed_by_a_new_one(url: str) -> None:
    async with Node(url) as node:
        for _ in range(3):
            async with CoordinatorFailover(node, "digits") as post:
                assert await post.take() is None
                await post.save(state(1))
                await post.finish(state(2))


async def test_a_run_that_was_left_goes_on_from_its_last_round(url: str) -> None:
    async with Node(url) as node:
        async with CoordinatorFailover(node, "digits") as post:
            await post.take()
            await post.save(state(1))
            await post.save(state(2))
        async with CoordinatorFailover(node, "digits") as post:
            saved = await post.take()
            assert same(saved, 2)
            assert saved is not None
            assert saved.server[0].tolist() == [0.5]
        async with CoordinatorFailover(node, "others") as post:
            assert await post.take() is None


async def work(post: CoordinatorFailover, rounds: int, *, pause_s: float = 0.0, done: list[int] | None = None) -> Saved:
    """A coordinator: each round adds one to the weights."""
    async with post:
        while True:
            saved = await post.take()
            try:
                while saved is None or not saved.finished:
                    number = saved.number + 1 if saved else 1
                    await asyncio.sleep(pause_s)
                    before = saved.weights[0][0, 0] if saved else 0.0
                    saved = Saved(number, model(before + 1.0), finished=number == rounds)
                    await (post.finish(saved) if saved.finished else post.save(saved))
                    if done is not None:
                        done.append(number)
                return saved
            except Conflict:
                continue


async def test_others_stand_by_and_get_the_final_weights(url: str) -> None:
    done: list[int] = []
    async with Node(url) as one, Node(url) as two:
        posts = [CoordinatorFailover(node, "digits") for node in (one, one, two)]
        for _ in range(3):  # a second run is the second one for all
            ends = await asyncio.gather(*(work(post, 5, done=done) for post in posts))
            assert all(same(saved, 5, finished=True) for saved in ends)
    assert done == [1, 2, 3, 4, 5] * 3


@pytest.mark.parametrize("membership", [False, True])
def test_a_killed_coordinator_is_replaced(membership: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = [await sim.node(name, agents=[Membership()] if membership else []) for name in "ab"]
        done: list[int] = []
        first = asyncio.create_task(work(CoordinatorFailover(nodes[0], "digits"), 10**9, pause_s=0.1, done=done))
        await sim.sleep(1.0)
        second = asyncio.create_task(work(CoordinatorFailover(nodes[1], "digits"), 100, pause_s=0.1, done=done))
        await sim.sleep(5.0)
        sim.crash("a")
        first.cancel()
        killed_s, number = sim.now(), len(done)
        await sim.until(lambda: len(done) > number)
        assert sim.now() - killed_s < 3.0
        assert same(await second, 100, finished=True)
        assert done == sorted(set(done))
        await asyncio.wait({first})

    Simulation(seed=1).run(scenario)


def test_a_coordinator_that_is_cancelled_is_replaced_at_once() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = [await sim.node(name) for name in "ab"]
        first = asyncio.create_task(work(CoordinatorFailover(nodes[0], "digits"), 100, pause_s=1.0))
        await sim.sleep(1.5)
        second = asyncio.create_task(work(CoordinatorFailover(nodes[1], "digits"), 3))
        await sim.sleep(1.1)
        first.cancel()
        left_s = sim.now()
        assert same(await second, 3, finished=True)
        assert sim.now() - left_s < 0.01
        await asyncio.wait({first})

    Simulation(seed=1).run(scenario)


LARGE = 1 << 18
"""Numbers in each of two rows: 2 MiB."""


def large(number: int) -> Saved:
    return Saved(number, model(float(number), LARGE))


async def stand_by(post: CoordinatorFailover) -> Saved | None:
    async with post:
        return await post.take()


@pytest.mark.slow
async def test_large_weights_go_by_the_content_store(url: str, tmp_path: Path) -> None:
    async with Node(url, content=tmp_path / "one") as one, Node(url, content=tmp_path / "two") as two:
        async with CoordinatorFailover(one, "digits") as post:
            assert await post.take() is None
            for number in range(1, 5):
                await post.save(large(number))
        async with CoordinatorFailover(two, "digits") as post:  # the newest was saved when the post was left
            assert same(await post.take(), 4)
            waiting = asyncio.create_task(stand_by(other := CoordinatorFailover(one, "digits")))
            await post.save(large(5))
            await until(lambda: fetched(other) == 5)
            await post.finish(large(6))
            final = await waiting
        assert same(final, 6, finished=True)


@pytest.mark.slow
async def test_large_weights_that_are_on_no_machine_that_is_there(url: str, tmp_path: Path) -> None:
    async with Node(url, content=tmp_path / "two") as two:
        async with Node(url, content=tmp_path / "one") as one, CoordinatorFailover(one, "digits") as post:
            await post.take()
            await post.save(large(1))
        async with CoordinatorFailover(two, "digits") as post:
            with pytest.raises(ContentNotFound) as caught:
                await post.take()
            assert "after round 1. Start a node on the machine" in caught.value.__notes__[0]
            async with Node(url, content=tmp_path / "one"):
                assert same(await post.take(), 1)


@pytest.mark.slow
@pytest.mark.parametrize("finished", [False, True])
async def test_weights_that_are_lost_with_their_machine_are_made_again(
    url: str, tmp_path: Path, finished: bool
) -> None:
    async with Node(url, content=tmp_path / "one") as one, Node(url, content=tmp_path / "two") as two:
        async with CoordinatorFailover(one, "digits") as post:
            await post.take()
            await post.save(large(1))
            waiting = asyncio.create_task(stand_by(other := CoordinatorFailover(two, "digits")))
            await until(lambda: fetched(other) == 1)
            async with Node(url, content=tmp_path / "lost") as lost:
                address = await lost.content.put(b"weights")
            bucket = await Bucket.open(one.transport, "checkpoints", realm="default")
            records = RunStore(bucket, "digits.learning", one.log)
            newest = (await records.read())[-1]
            await records.write(replace(newest, number=2, content=address, finished=finished))
        assert same(await waiting, 1)


def fetched(post: CoordinatorFailover) -> int:
    """The round whose weights a post has fetched ahead of time."""
    numbers = vars(post).get("_large")
    return numbers.copy.number if numbers else 0


ROUNDS = 30


@dataclass
class Run:
    """What coordinators have done.

    Attributes:
        saved: the number that each round has written into the weights, once it was saved.
        ending: whether the last round was over.
    """

    saved: dict[int, int] = field(default_factory=dict[int, int])
    ending: bool = False


class Program:
    """Coordinates on one node; its task returns the final weights."""

    def __init__(self, sim: Simulation, node: Node, runs: list[Run]) -> None:
        self.node = node
        self._sim = sim
        self._runs = runs
        self._post = CoordinatorFailover(node, "digits")
        self.task = asyncio.create_task(self._work())

    async def _work(self) -> list[int]:
        async with self._post as post:
            while True:
                saved = await post.take()
                if saved is None and self._runs[-1].saved:
                    assert self._runs[-1].ending, "a run was forgotten"
                    self._runs.append(Run())
                try:
                    while saved is None or not saved.finished:
                        saved = await self._round(post, saved)
                    return saved.weights[0].tolist()
                except Conflict:
                    continue

    async def _round(self, post: CoordinatorFailover, saved: Saved | None) -> Saved:
        weights = saved.weights[0].copy() if saved else np.zeros(ROUNDS, np.int64)
        number, mine, run = saved.number + 1 if saved else 1, self._sim.rng.getrandbits(62), self._runs[-1]
        await self._sim.sleep(self._sim.rng.uniform(0.0, 2.0))
        weights[number - 1] = mine
        now = Saved(number, [weights], finished=number == ROUNDS)
        run.ending = run.ending or now.finished
        await (post.finish(now) if now.finished else post.save(now))
        assert number not in run.saved, "a round counts twice"
        run.saved[number] = mine
        return now

    async def kill(self) -> None:
        self.task.cancel()
        await asyncio.wait({self.task})


@pytest.mark.parametrize("seed", range(12))
def test_no_saved_round_is_lost_or_counts_twice(seed: int) -> None:
    """Whatever is killed, paused or cut off meanwhile."""

    async def scenario(sim: Simulation) -> None:
        runs = [Run()]
        names = ["a", "b", "c"]
        programs = {name: Program(sim, await sim.node(name), runs) for name in names}
        while not any(program.task.done() for program in programs.values()):
            await sim.sleep(sim.rng.expovariate(0.5))
            name = sim.rng.choice(names)
            match sim.rng.choice(["kill", "cancel", "pause", "cut", "broker"]):
                case "kill":
                    sim.crash(name)
                    await programs[name].kill()
                    node = await sim.restart(name)
                    assert node is not None
                    programs[name] = Program(sim, node, runs)
                case "cancel":
                    await programs[name].kill()
                    programs[name] = Program(sim, programs[name].node, runs)
                case "pause":
                    sim.freeze(name)
                    await sim.sleep(sim.rng.uniform(0.0, 20.0))
                    sim.thaw(name)
                case "cut":
                    sim.partition({name}, {"broker", *names} - {name})
                    await sim.sleep(sim.rng.uniform(0.0, 20.0))
                    sim.heal()
                case _:
                    sim.crash("broker")
                    await sim.sleep(sim.rng.uniform(0.0, 5.0))
                    await sim.restart("broker")
        trace = next(program.task.result() for program in programs.values() if program.task.done())
        assert len(set(trace)) == ROUNDS
        assert any(run.saved and all(trace[at - 1] == mine for at, mine in run.saved.items()) for run in runs)
        for program in programs.values():
            await program.kill()

    Simulation(seed=seed).run(scenario)
