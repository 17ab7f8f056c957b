"""A singleton uploads a large state only if it has changed."""

import pytest

from tests.entities.journal import simulated

from .till import Booked, Till, booked, pay


class LargeTill(Till):
    def snapshot(self):
        return Booked(numbers=self.numbers, node="x" * 1_500_000)


def uploaded(sim, node):
    return any(".chunk" in each.subject for each in sim.log.find("store", source=node))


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
async def test_term_does_not_upload_an_unchanged_state(sim, end):
    await start_twice(sim, end)
    await sim.stop("b")
    assert {name: uploaded(sim, name) for name in "ab"} == {"a": True, "b": False}
    assert (await booked(await sim.restart("a"))).numbers == [1]


@pytest.mark.slow
@simulated
async def test_changed_state_with_as_many_chunks_is_uploaded(sim):
    node = await start_twice(sim)
    for number in 2, 3:
        await pay(node, [number], pause_s=6)
    await sim.stop("b")
    assert (await booked(await sim.restart("a"))).numbers == [1, 2, 3]
