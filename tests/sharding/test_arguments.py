"""numpy's numbers and arrays in sharded work."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from agentbus.errors import ConfigurationError
from agentbus.sharding import Journal, ShardConfig, ShardJob, collect
from agentbus.testing import Simulation

from .world import CONFIG, JOB, Chain, feed

np: Any = pytest.importorskip("numpy")


@pytest.mark.parametrize("kind", [np.int64, np.float64, np.array])
def test_a_shard_is_a_whole_number_of_any_type(kind: Any) -> None:
    async def scenario(sim: Simulation) -> None:
        transport = (await sim.node("feeder")).transport
        job = ShardJob(name="numbers", shards=kind(2))
        journal = Journal(transport, "default", job)
        await journal.ensure()
        await journal.put(kind(1), np.arange(3).tobytes(), message_id="1")
        found = await collect(transport, job, liars=kind(1))
        assert [shard.inputs for shard in found.shards] == [0, 1]
        with pytest.raises(ConfigurationError, match=r"shard=1\.5: use a whole number"):
            await journal.put(1.5, b"", message_id="2")  # type: ignore[arg-type]
        with pytest.raises(ConfigurationError, match=r"body is of type ndarray: give array\.tobytes\(\)"):
            await journal.put(1, np.arange(3), message_id="2")

    Simulation(1).run(scenario)


class Unpacked(Chain):
    """Returns an array."""

    def step(self, state: bytearray, batch: bytes) -> Any:
        return np.frombuffer(super().step(state, batch), dtype=np.uint8)


def test_a_step_that_returns_an_array_is_told_how_to_convert_it() -> None:
    async def scenario(sim: Simulation) -> None:
        await feed((await sim.node("feeder")).transport, [(0, b"record")])
        await sim.node("n", agents={"w": Unpacked(JOB, config=CONFIG)})
        await sim.sleep(10.0)
        told = "the result of step is of type ndarray: give array.tobytes()"
        assert any(told in str(record) for record in sim.logs)

    Simulation(1).run(scenario)


def test_settings() -> None:
    config = replace(ShardConfig(), liars=np.int64(2), segment_inputs=np.float64(9), report_s=np.float32(1.0))
    assert [type(each) for each in (config.liars, config.segment_inputs, config.report_s)] == [int, int, float]
    with pytest.raises(ConfigurationError, match="ShardJob: shards='4' is not a number"):
        ShardJob(name="job", shards="4")  # type: ignore[arg-type]
