"""A stop does not report durable events as dropped, because they return to their stream."""

import asyncio

import pytest

from agentbus import Message
from agentbus.testing import Simulation
from tests.runtime.durable_conformance.kinds import EVENTS


class Paid(Message, package="quiet"):
    key: str


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", EVENTS, ids=lambda kind: kind.name)
def test_stop_with_waiting_durable_events_logs_no_warning(kind, signed):
    handled = []

    async def handle(event, ctx):
        await asyncio.sleep(0.1)
        handled.append(event.key)

    async def scenario(sim):
        till = kind.define(Paid, handle)
        shop = await sim.node("shop")
        for number, running_s in enumerate((0, 0, 0.25, 60)):
            node = await sim.node(f"worker{number}", agents={"till": till()})
            for key in range(10):
                await shop.publish(Paid(key=f"{number}-{key}"), durable=True)
            await sim.sleep(running_s)
            await node.stop()
        assert len(handled) == len(set(handled)) == 40
        assert [line for line in sim.logs if line["level"] in ("warning", "error")] == []

    Simulation(seed=1, signed=signed).run(scenario)
