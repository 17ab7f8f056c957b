"""A new release replays an unfinished turn, as docs/guides/state-upgrades.md describes."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, HandlerFailed, rpc
from agentbus.testing import Simulation


class Desk(Agent):
    """Runs a step for each line that starts with "step", and yields the other lines."""

    def __init__(self, lines, steps):
        self.lines = lines
        self.steps = steps

    @rpc(StringValue, StringValue, durable=True)
    async def bill(self, _, ctx):
        for line in self.lines:
            if line.startswith("step"):
                await ctx.step(line, self.steps.append, line)
            else:
                yield StringValue(value=line)
        await ctx.step("wait", asyncio.sleep, 20)
        yield StringValue(value="end")


def deploy(old, new):
    """Return the steps that ran, and the number of warnings about chunks."""
    steps = []

    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[Desk(old, steps)])
        async with web.stream(StringValue(), StringValue, to="desk") as answer:
            await sim.sleep(1)
            await sim.node("new", agents=[Desk(new, steps)])
            await sim.stop("old")
            async for _ in answer:
                pass
        return steps, sum("other chunks" in entry["event"] for entry in sim.logs)

    return Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("new", "warnings"),
    [(["a", "b"], 0), (["b"], 1), (["a"], 1), (["first", "a", "b"], 1), (["b", "a"], 1), (["a", "b", "c"], 0)],
)
def test_changed_chunks_cause_one_warning(new, warnings):
    assert deploy(["a", "b"], new) == ([], warnings)


@pytest.mark.parametrize("new", [["step 1", "step 2"], ["step 2"], ["step 1"], ["step 2", "step 1"]])
def test_release_may_remove_and_reorder_finished_steps(new):
    assert deploy(["step 1", "step 2"], new) == (["step 1", "step 2"], 0)


@pytest.mark.parametrize("new", [["step 0", "step 1", "step 2"], ["step 1", "step 3"], ["step 1", "step 2", "step 3"]])
def test_release_that_inserts_or_renames_a_step_stops_the_turn(new):
    with pytest.raises(HandlerFailed, match="before it has repeated a recorded one"):
        deploy(["step 1", "step 2"], new)
