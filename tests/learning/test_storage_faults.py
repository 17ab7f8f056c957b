"""Coordinator failover with late writes, undecided writes and stale reads."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from agentbus import Node
from agentbus._lowlevel.storage import open_election_bucket
from agentbus.errors import Conflict
from agentbus.learning.standby import CoordinatorFailover, Saved
from agentbus.learning.standby._large_weight_store import LargeWeightStore
from agentbus.learning.standby._model import Record
from agentbus.learning.standby._run_store import RunStore
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.transports._stream_specs import WriteRefused
from tests.storage.fault_seeds import SEEDS

from .test_standby import large, same, state

ROUNDS = 8


class History:
    """The rounds of all coordinators. Each round appends its own mark to the weights.

    Attributes:
        saved: The weights of each round whose save was acknowledged.
        refused: The marks of the rounds whose save raised `Conflict` within the broker's memory of ids.
        ending: Whether a coordinator has started to save the last round.
    """

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.saved: dict[int, list[int]] = {}
        self.refused: set[int] = set()
        self.ending = False

    async def coordinate(self, node: Node) -> list[int]:
        async with CoordinatorFailover(node, "digits") as post:
            while True:
                known = max(self.saved, default=0)
                saved = await post.take()
                if saved is None and self.ending:  # this coordinator has started after the end of the run
                    return []
                marks: list[int] = saved.weights[0].tolist() if saved else []
                assert len(marks) >= known, "a saved round was forgotten"
                while len(marks) < ROUNDS and await self._round(post, marks):
                    pass
                if self.saved.get(ROUNDS) == marks or (saved is not None and saved.finished):
                    return marks

    async def _round(self, post: CoordinatorFailover, marks: list[int]) -> bool:
        await self.sim.sleep(self.sim.rng.uniform(0.0, 4.0))
        marks.append(self.sim.rng.getrandbits(62))
        saved, began_s = Saved(len(marks), [np.array(marks)]), self.sim.now()
        self.ending |= saved.number == ROUNDS
        try:
            await (post.finish(saved) if saved.number == ROUNDS else post.save(saved))
        except Conflict:
            if self.sim.now() - began_s < 100.0:
                self.refused.add(marks[-1])
            return False
        assert saved.number not in self.saved, "a round counts twice"
        self.saved[saved.number] = list(marks)
        return True


@pytest.mark.parametrize("seed", SEEDS)
def test_a_run_under_storage_faults_has_one_history_of_rounds(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        history = History(sim)
        tasks = {name: asyncio.create_task(history.coordinate(await sim.node(name))) for name in "ab"}
        await sim.sleep(1.0)
        delay_s = (121.0, 130.0) if seed % 4 == 3 else (1.0, 15.0)
        sim.storage_faults(late_write=0.15, undecided=0.03, stale_read=0.5, delay_s=delay_s)
        for _ in range(3):
            await sim.sleep(sim.rng.uniform(2.0, 12.0))
            if history.ending:
                break
            name = sim.rng.choice("ab")
            sim.crash(name)
            tasks[name].cancel()
            await asyncio.wait({tasks[name]})
            assert tasks[name].cancelled(), tasks[name].result()
            node = await sim.restart(name)
            assert node is not None
            tasks[name] = asyncio.create_task(history.coordinate(node))
        sim.storage_faults()
        async with asyncio.timeout(200.0):
            finals = [marks for marks in await asyncio.gather(*tasks.values()) if marks]
        assert {len(marks) for marks in finals} == {ROUNDS}
        assert finals[0] == finals[-1]
        assert all(finals[0][:number] == marks for number, marks in history.saved.items())
        assert history.refused.isdisjoint(finals[0]), "a stored round was reported as refused"

    Simulation(seed, limit_s=600.0).run(scenario)


@pytest.mark.parametrize("delay_s", [40.0, 130.0])
def test_a_late_save_is_no_conflict(delay_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        records = RunStore(await Bucket.open(node.transport, "runs", realm="agentbus"), "digits", node.log)
        sim.storage_faults(late_write=1.0, delay_s=(delay_s, delay_s))
        writing = asyncio.create_task(records.write(Record(run=1, number=1)))
        await sim.sleep(1.0)
        sim.storage_faults(stale_read=1.0)
        await writing
        await records.write(Record(run=1, number=2))
        assert await records.read(confirmed=False) == [Record(run=1, number=2)]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_stale_reads_neither_hide_a_run_nor_repeat_a_finished_run(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        sim.storage_faults(stale_read=0.6)
        for _ in range(3):
            async with CoordinatorFailover(node, "digits") as post:
                assert await post.take() is None
                await post.save(state(1))
            async with CoordinatorFailover(node, "digits") as post:
                assert same(await post.take(), 1)
                await sim.sleep(10.0)
                await post.finish(state(2))

    Simulation(seed).run(scenario)


def test_a_refused_save_reaches_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_arguments: Any, **_options: Any) -> None:
        raise WriteRefused("the stream is sealed")

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a")
        records = RunStore(await Bucket.open(node.transport, "runs", realm="agentbus"), "digits", node.log)
        monkeypatch.setattr(node.transport, "store", refuse)
        with pytest.raises(WriteRefused):
            await records.write(Record(run=1))

    Simulation(1).run(scenario)


def test_large_weights_are_kept_if_a_successor_may_have_continued_from_them(monkeypatch: pytest.MonkeyPatch) -> None:
    dropped: list[str] = []

    async def put(_store: LargeWeightStore, _saved: Saved) -> str:
        return "address"

    async def drop(_store: LargeWeightStore, content: str) -> None:
        dropped.append(content)

    async def scenario(sim: Simulation) -> None:
        one, two = await sim.node("a"), await sim.node("b")
        records = RunStore(await open_election_bucket(two), "digits.learning", two.log)
        async with CoordinatorFailover(one, "digits") as post:
            await post.take()
            sim.storage_faults(late_write=1.0, delay_s=(2.0, 2.0))
            await post.save(large(1))
            await sim.sleep(0.1)
            sim.storage_faults()
            sim.partition({"a"}, {"b", "broker"})
            await sim.sleep(130.0)
            (stored,) = await records.read()
            await records.write(replace(stored, token=stored.token + 1))
            sim.heal()
            with pytest.raises(Conflict):
                await post.finish(large(1))
            assert stored.content == "address"
            assert "address" not in dropped
            await post._leave()

    monkeypatch.setattr(LargeWeightStore, "put", put)
    monkeypatch.setattr(LargeWeightStore, "drop", drop)
    Simulation(1).run(scenario)
