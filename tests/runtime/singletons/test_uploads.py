"""A singleton uploads an unchanged state once in each term, however often its progress changes."""

import pytest

from agentbus.storage import Bucket
from tests.entities.journal import simulated

from .till import Booked, Till, booked, pay


class LargeTill(Till):
    def snapshot(self):
        return Booked(numbers=self.numbers, node="x" * 1_500_000)


async def start_twice(sim, end="stop"):
    await pay(await sim.node("a", agents={"till": LargeTill()}), [1])
    await sim.sleep(6)
    if end == "crash":
        sim.crash("a")
    await sim.stop("a")
    node = await sim.node("b", agents={"till": LargeTill()})
    await sim.sleep(40)
    return node


@pytest.mark.slow
@pytest.mark.parametrize("end", ["stop", "crash"])
@simulated
async def test_term_uploads_an_unchanged_state_once(sim, end):
    await start_twice(sim, end)
    await sim.stop("b")
    assert sum(each.subject.endswith(("till.0.0", "till.1.0")) for each in sim.log.find("store", source="b")) == 1
    assert (await booked(await sim.restart("a"))).numbers == [1]


@pytest.mark.slow
@simulated
async def test_changed_state_with_as_many_chunks_is_uploaded(sim):
    node = await start_twice(sim)
    for number in 2, 3:
        await pay(node, [number], pause_s=6)
    await sim.stop("b")
    assert (await booked(await sim.restart("a"))).numbers == [1, 2, 3]


@pytest.mark.slow
@simulated
async def test_chunks_that_a_restarted_server_has_lost_are_uploaded(sim, monkeypatch):
    bucket = await Bucket.open(await start_twice(sim), "checkpoints")
    for slot in range(2):
        assert await bucket.purge(f"till.{slot}.0")
    # Only the NATS transport counts its reconnects.
    monkeypatch.setattr("agentbus.storage.checkpoints._checkpointed_agent._reconnects", lambda _: 1)
    await sim.stop("b")
    assert (await booked(await sim.restart("a"))).numbers == [1]
