"""A node refuses the frames that were in transit when it started, and warns only if they were meant for it."""

import pytest

from agentbus import Agent, Message, on
from agentbus.testing import Simulation


class Tick(Message, package="transit"):
    pass


class Listener(Agent):
    ticks = 0

    @on(Tick)
    async def tick(self, tick, ctx):
        self.ticks += 1


@pytest.mark.parametrize(("addressed", "level"), [(False, "info"), (True, "warning")])
def test_frame_from_before_the_start_is_refused(addressed, level):
    async def scenario(sim):
        sender, listener = await sim.node("sender"), Listener()
        sim.uplink("sender", delay_s=(0.5, 0.5))
        await (sender.send(Tick(), to="listener") if addressed else sender.publish(Tick()))
        await sim.sleep(0.1)
        await sim.node("new", agents=[listener])
        await sim.sleep(1)
        assert listener.ticks == 0
        assert [line["level"] for line in sim.logs if "Tick" in line.get("subject", "")] == [level]

    Simulation(seed=1, signed=True).run(scenario)
