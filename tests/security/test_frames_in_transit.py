"""A node refuses the frames that are dated before its start, unless they are replies to its own requests."""

import pytest

from agentbus import Agent, Message, on, rpc
from agentbus.errors import Unauthorized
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
        await sender.publish(Tick())  # The first event of a type waits for the broker.
        await sim.sleep(0.1)
        sim.uplink("sender", delay_s=(0.5, 0.5))
        await (sender.send(Tick(), to="listener") if addressed else sender.publish(Tick()))
        await sim.sleep(0.1)
        await sim.node("new", agents=[listener])
        await sim.sleep(1)
        assert listener.ticks == 0
        assert [line["level"] for line in sim.logs if "Tick" in line.get("subject", "")] == [level]

    Simulation(seed=1, signed=True).run(scenario)


class Echo(Agent):
    @rpc(Tick, Tick)
    async def echo(self, tick, ctx):
        return tick


def set_clock_back(node, seconds):
    now_us = node.bus.guard._now_us
    node.bus.guard._now_us = lambda: now_us() - int(seconds * 1e6)


def test_new_node_accepts_replies_from_a_clock_that_is_behind():
    async def scenario(sim):
        slow = await sim.node("slow", agents=[Echo()])
        await sim.sleep(5)
        set_clock_back(slow, 1.5)
        new = await sim.node("new")
        assert await new.request(Tick(), Tick) == Tick()
        async with new.stream(Tick(), Tick) as answer:
            assert [each async for each in answer] == [Tick()]

    Simulation(seed=1, signed=True).run(scenario)


@pytest.mark.parametrize("suffix", ["", "_1_1.r"])
def test_early_reply_is_accepted_once_and_only_by_its_own_run(suffix):
    async def scenario(sim):
        slow = await sim.node("slow")
        await sim.sleep(5)
        set_clock_back(slow, 1.5)
        first = await sim.node("new")
        place = {"subject": first.bus.inbox + suffix, "reply": "", "durable": False}
        sealed = slow.bus.guard.seal(b"reply", source="slow", epoch=slow.epoch, **place)
        assert first.bus.guard.open(sealed, ear="", **place)[0] == b"reply"
        with pytest.raises(Unauthorized, match="has come before"):
            first.bus.guard.open(sealed, ear="", **place)
        second = await sim.restart("new")
        with pytest.raises(Unauthorized, match="before this node's boot"):
            second.bus.guard.open(sealed, ear="", **place)

    Simulation(seed=1, signed=True).run(scenario)
