"""Nodes that join and leave neither delay nor reopen an incident, and failed nodes are forgotten."""

from functools import partial
from math import inf

import pytest

from agentbus.detection import Alarms
from agentbus.detection._alarms import _machine
from agentbus.membership import Membership
from agentbus.testing import Simulation
from bench.gossip.deployments import NAMES, Outage, Web, delay_s

from .test_incidents import Fleet, Sensor

pytestmark = pytest.mark.slow


async def join(fleet, name):
    alarms = Alarms()
    await fleet.sim.node(name, agents=[Membership(), alarms, Sensor(alarms, fleet)])
    return alarms


@pytest.mark.sampled(1)
@pytest.mark.parametrize("names", NAMES)
def test_a_deployment_does_not_delay_a_report(names):
    assert 0 < Simulation(seed=1).run(partial(delay_s, NAMES[names], True)) < 7.5


@pytest.mark.extended
@pytest.mark.parametrize(("joining", "leaving"), [("210", ""), ("", "ab"), ("xy", "bc")])
def test_a_deployment_does_not_reopen_an_incident(joining, leaving):
    async def run(sim):
        await (fleet := Fleet()).start(sim)
        assert await fleet.after(8, high="abc") == ["anomaly started fleet abc"]
        for name in joining:
            await join(fleet, name)
            await sim.sleep(2)
        for name in leaving:
            await sim.stop(name)
        assert await fleet.after(20) == []
        assert await fleet.after(20, high="") == ["anomaly ended fleet abc"]

    Simulation(seed=1).run(run)


@pytest.mark.extended
def test_a_node_that_keeps_crashing_under_new_names_is_no_failed_majority():
    async def run(sim):
        await (fleet := Fleet()).start(sim)
        await sim.sleep(_machine.ESTABLISHED_S)
        reports = []
        for number in range(14):
            await join(fleet, f"z{number}")
            reports += await fleet.after(2, high="abcde" if number >= 8 else "")
            sim.crash(f"z{number}")
        assert [each.split()[-1] for each in reports if each.startswith("anomaly started")] == ["abcde"]

    Simulation(seed=1).run(run)


def test_a_fleet_of_young_nodes_forgets_a_failed_node(monkeypatch):
    async def run(sim):
        await (fleet := Fleet()).start(sim)
        sim.crash("e")
        assert await fleet.after(20) == ["silent started node e"]
        for old, new in zip("abcd987654", "9876543210", strict=True):
            alarms = await join(fleet, new)
            await sim.sleep(4)
            await sim.stop(old)
        assert await fleet.after(3) == ["silent ended node e"]
        assert alarms.status("rate").watchers == tuple("0123")

    monkeypatch.setattr(_machine, "FORGET_S", 45.0)
    Simulation(seed=1).run(run)


def test_the_recovery_is_no_anomaly_for_a_node_that_has_joined_during_the_outage():
    async def run(sim):
        async def start(name):
            alarms = Alarms()
            await sim.node(name, agents=[Membership(), alarms, Web(alarms, outage)])
            return alarms

        outage = Outage()
        outage.start_s = sim.now() + 26
        await start("a")
        await start("b")
        await sim.sleep(35)
        newcomer = await start("c")
        await sim.sleep(30)
        assert [each.scope for each in newcomer.incidents()] == ["fleet"]
        outage.start_s = inf
        await sim.sleep(25)
        assert (newcomer.incidents(), newcomer.status("requests").alarms) == ([], {})

    Simulation(seed=1).run(run)
