"""Sharded jobs with late writes, undecided writes, stale reads and a broker that loses entries."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from agentbus.errors import Conflict, StorageFailed
from agentbus.sharding import Finding, Journal, ShardJob, collect
from agentbus.sharding._shard_processor import Recomputation
from agentbus.testing import Simulation
from agentbus.transports._interface import StoredMessage, Transport
from tests.storage.fault_seeds import SEEDS

from . import chaos
from .world import Chain, batches, feed, outcome, plain_loop

JOB = ShardJob(name="chain", shards=2)
INPUTS = batches(16, JOB)
CONFIG = replace(chaos.CONFIG, segment_inputs=2, report_s=3.0, decide_s=1.0, idle_s=2.0)


@pytest.fixture(autouse=True)
def rare_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Count the inputs less often, because the scenarios last for minutes."""
    monkeypatch.setattr("agentbus.sharding._worker_task_scheduler.COUNT_S", 10.0)


async def put_once(journal: Journal, shard: int, body: bytes, after: int) -> int:
    """Store an input exactly once, however long that takes."""
    while True:
        with suppress(StorageFailed):
            try:
                return await journal.put(shard, body, message_id=body.decode(), expected=after)
            except Conflict:  # the broker has stored the input, and forgotten its id
                return await journal.last_input(shard, confirmed=True)


async def results(sim: Simulation, transport: Transport) -> list[bytes]:
    """Wait for a complete outcome."""
    async with asyncio.timeout(200.0):
        while not (found := await outcome(transport, JOB, CONFIG)).complete:
            await sim.sleep(1.0)
    return found.results()


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_result_under_storage_faults_equals_the_result_of_one_loop(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        names = ["a", "b"]
        for name in names:
            await sim.node(name, agents={f"w{name}": Chain(JOB, config=CONFIG)})
        transport = (await sim.node("feeder")).transport
        journal = Journal(transport, "default", JOB)

        async def feed_shard(shard: int) -> None:
            after = 0
            for body in (body for its, body in INPUTS if its == shard):
                after = await put_once(journal, shard, body, after)
                await sim.sleep(2.0)

        delay_s = (121.0, 130.0) if seed % 4 == 3 else (1.0, 8.0)
        sim.storage_faults(late_write=0.15, undecided=0.05, stale_read=0.3, delay_s=delay_s)
        feeding = asyncio.gather(*(feed_shard(shard) for shard in range(JOB.shards)))
        for _ in range(3):
            await sim.sleep(sim.rng.uniform(2.0, 8.0))
            name = sim.rng.choice(names)
            sim.crash(name)
            await sim.sleep(sim.rng.uniform(0.0, 3.0))
            await sim.restart(name)
        sim.storage_faults()
        await feeding
        # The shards are fed concurrently, and the chain of digests shows the order within each shard.
        assert sorted(await results(sim, transport)) == sorted(plain_loop(INPUTS, JOB))
        assert sum(shard.ignored for shard in (await outcome(transport, JOB, CONFIG)).shards) == 0
        assert [entry for entry in sim.logs if entry["event"] == "segment is wrong"] == []

    Simulation(seed, limit_s=600.0).run(scenario)


def test_an_unanswered_commit_is_repeated_with_its_id_and_not_computed_again() -> None:
    steps: list[bytes] = []

    class Counting(Chain):
        def step(self, state: bytearray, batch: bytes) -> bytes:
            steps.append(batch)
            return super().step(state, batch)

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents={"w": Counting(JOB, config=CONFIG)})
        await sim.sleep(6.0)
        await feed(node.transport, INPUTS[:1], JOB)
        sim.storage_faults(undecided=1.0, delay_s=(5.0, 5.0))
        await sim.until(lambda: steps)
        await sim.sleep(0.5)
        sim.storage_faults()
        assert await results(sim, node.transport) == plain_loop(INPUTS[:1], JOB)
        assert len(steps) == 1

    Simulation(1).run(scenario)


class Deposed:
    """A transport whose plain reads do not see the inputs after `newest`, for `seconds`."""

    def __init__(self, sim: Simulation, transport: Transport, newest: int, seconds: float) -> None:
        self._sim, self._transport, self._newest, self._until_s = sim, transport, newest, sim.now() + seconds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def _hides(self, stream: str) -> bool:
        return stream.endswith("_in") and self._sim.now() < self._until_s

    async def after(self, stream: str, subject: str, sequence: int, *, timeout_s: float) -> StoredMessage | None:
        found = await self._transport.after(stream, subject, sequence, timeout_s=timeout_s)
        return None if found and self._hides(stream) and found.sequence > self._newest else found

    async def subjects(self, stream: str, pattern: str, *, timeout_s: float) -> Mapping[str, int]:
        found = await self._transport.subjects(stream, pattern, timeout_s=timeout_s)
        return dict.fromkeys(found, self._newest // JOB.shards) if self._hides(stream) else found


def test_collect_does_not_call_a_job_complete_after_a_stale_read() -> None:
    async def scenario(sim: Simulation) -> None:
        transport = (await sim.node("feeder")).transport
        await sim.node("a", agents={"w": Chain(JOB, config=CONFIG)})
        await feed(transport, INPUTS[:4], JOB)
        await results(sim, transport)
        await sim.stop("a")
        await feed(transport, INPUTS[4:], JOB)
        deposed: Any = Deposed(sim, transport, 4, 16.0)
        assert not (await collect(deposed, JOB)).complete
        deposed = Deposed(sim, transport, 4, 60.0)
        with pytest.raises(StorageFailed, match="confirmed state"):
            await collect(deposed, JOB)

    Simulation(1).run(scenario)


def test_a_stale_read_of_the_inputs_does_not_convict_an_honest_worker() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("a", agents={"w": Chain(JOB, config=CONFIG)})
        await feed(node.transport, INPUTS, JOB)
        await results(sim, node.transport)
        deposed: Any = Deposed(sim, node.transport, 14, 16.0)
        journal = Journal(deposed, "default", JOB)
        check, newest = Recomputation(Chain(JOB), journal), await journal.last(0)
        assert await check.judge(0, newest) is Finding.UNKNOWN
        await sim.sleep(17.0)
        assert await check.judge(0, newest) is Finding.DENIED

    Simulation(1).run(scenario)


@pytest.mark.parametrize("followed", [False, True])
def test_a_worker_whose_logs_have_lost_entries_restarts_and_computes_them_again(followed: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        worker = Chain(JOB, config=CONFIG)
        node = await sim.node("a", agents={"w": worker})
        await feed(node.transport, INPUTS, JOB)
        expected = await results(sim, node.transport)
        if followed:
            assert worker._scheduler is not None
            worker._scheduler._read(0, 1, None)
        else:
            await node.transport.purge(Journal(node.transport, "default", JOB).results_stream, "default.shard.>")
        await sim.sleep(5.0)
        assert node.statistics().agents["w"].restarts == 1
        assert await results(sim, node.transport) == expected

    Simulation(1).run(scenario)
