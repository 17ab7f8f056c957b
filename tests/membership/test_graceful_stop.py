"""A node that takes long to stop gracefully does not count as failed."""

import asyncio

import pytest

from agentbus import Agent, Context, Message, every, on, on_stop
from agentbus.detection import Alarms, Incident
from agentbus.faults import PEER_EVENT_KIND_JOINED, PEER_EVENT_KIND_LEFT, Fault, PeerEvent
from agentbus.membership import Membership
from agentbus.testing import Simulation

SLOW_S = 25.0
DRAIN_S = 30.0


class Work(Message, package="tests.graceful_stop"):
    amount: int


class SlowHandler(Agent):
    @on(Work)
    async def work(self, work: Work, ctx: Context) -> None:
        await asyncio.sleep(SLOW_S)


class SlowHook(Agent):
    @on_stop
    async def close(self, ctx: Context) -> None:
        await asyncio.sleep(SLOW_S)


class Observer(Agent):
    def __init__(self, reports):
        self.reports = reports
        self.alarms = Alarms()

    @every(1.0)
    async def measure(self, ctx: Context) -> None:
        self.alarms.observe("load", ctx.rng.gauss(100, 5))

    @on(PeerEvent, topic="{node}")
    async def note_peer(self, event: PeerEvent, ctx: Context) -> None:
        if event.kind != PEER_EVENT_KIND_JOINED:
            self.reports.append(event.kind)

    @on(Fault)
    async def note_fault(self, fault: Fault, ctx: Context) -> None:
        self.reports.append(fault)

    @on(Incident)
    async def note_incident(self, incident: Incident, ctx: Context) -> None:
        self.reports.append(incident)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("slow", [SlowHandler, SlowHook])
@pytest.mark.parametrize("healing", [False, True])
def test_slow_stop_causes_no_suspicion_fault_or_incident(slow, healing):
    async def scenario(sim):
        reports = []
        for name in "abcd":
            observer = Observer(reports)
            agents = [observer.alarms, observer, *([] if healing else [Membership()])]
            node = await sim.node(name, agents=agents, healing=healing, drain_s=DRAIN_S)
        await node.add(slow())
        await sim.sleep(20.0)
        await node.publish(Work(amount=1))
        await sim.sleep(0.1)
        await sim.stop("d")
        await sim.sleep(15.0)
        assert reports == [PEER_EVENT_KIND_LEFT] * 3

    Simulation().run(scenario)
