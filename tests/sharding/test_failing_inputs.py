"""An input on which the user's code fails pauses only its own shard."""

from dataclasses import replace

import pytest

from agentbus import every
from agentbus.errors import Conflict
from agentbus.membership import Membership
from agentbus.sharding._paused_shards import PausedShards
from tests.entities.journal import simulated

from .world import CONFIG, JOB, Chain, feed, outcome, plain_loop


class Fragile(Chain):
    def step(self, state, batch):
        result = super().step(state, batch)
        if error := {b"bug": ValueError, b"conflict": Conflict}.get(batch):
            raise error("invalid")
        if batch == b"snapshot":
            state.clear()
        return None if batch == b"none" else result

    def snapshot(self, state):
        return bytes(self.restore(state))


def reports(sim):
    return [entry for entry in sim.logs if entry["event"].startswith("a shard is paused")]


@pytest.mark.parametrize(("bad", "workers"), [(b"bug", "ab"), (b"conflict", "a"), (b"none", "a")])
@simulated
async def test_failing_step_pauses_its_shard_until_the_code_is_corrected(sim, bad, workers):
    inputs = [(0, b"before"), (1, b"other"), (0, bad), (0, b"after")]
    client = await sim.node("client")
    await feed(client.transport, inputs)
    nodes = [await sim.node(name, agents={"m": Membership(), name: Fragile(JOB, config=CONFIG)}) for name in workers]
    await sim.sleep(12)
    assert (await outcome(client.transport)).results() == plain_loop(inputs[:2])
    assert not any(node.agent_statistics(node.name).restarts for node in nodes)
    assert len(reports(sim)) == 2 * len(workers)
    assert all("input 3 of shard 0" in entry["error"] for entry in reports(sim))
    await sim.node("fixed", agents={"m": Membership(), "fixed": Chain(JOB, config=CONFIG)})
    await sim.sleep(8)
    assert (await outcome(client.transport)).results() == plain_loop(inputs)


@simulated
async def test_failing_snapshot_pauses_its_shard_and_frees_its_place(sim):
    node = await sim.node("a", agents={"a": Fragile(JOB, config=replace(CONFIG, limit=3))})
    await feed(node.transport, [(0, b"snapshot"), (3, b"other")])
    await sim.sleep(5)
    assert (await outcome(node.transport)).results() == plain_loop([(3, b"other")])
    assert [entry["shard"] for entry in reports(sim)] == [0]


@simulated
async def test_worker_that_supervision_gives_up_releases_its_shards(sim):
    class Failing(Chain):
        @every(2.0)
        async def fail(self, ctx):
            raise KeyError

    worker = Failing(JOB, config=CONFIG)
    node = await sim.node("a", agents={"m": Membership(), "a": worker})
    await sim.until(lambda: worker.held)
    await sim.sleep(25)
    assert (node.agent_statistics("a").state, worker.held) == ("failed", ())


def test_pause_doubles_up_to_a_limit_and_is_forgotten():
    paused = PausedShards()
    assert [paused.add(1, 0.0) for _ in range(9)] == [5, 10, 20, 40, 80, 160, 320, 600, 600]
    assert (paused.at(599.0), paused.at(600.0)) == ({1}, set())
    assert paused.add(1, 1200.0) == 5
