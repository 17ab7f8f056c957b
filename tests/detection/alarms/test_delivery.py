"""Live and durable subscribers each receive every incident once."""

from contextlib import AsyncExitStack
from math import inf

import pytest

from agentbus import Node
from agentbus.detection import Alarms
from agentbus.membership import Membership
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.waiting import until

from .test_incidents import DurablePager, Flag, Fleet, Pager, Sensor

pytestmark = pytest.mark.slow


async def start(sim, nodes):
    fleet = Fleet()
    vars(fleet).update(sim=sim, pager=Pager(), durable_pager=DurablePager(), reported=[])
    fleet.alarms = {name: Alarms() for name in nodes}
    await sim.node("office", agents=[fleet.pager])
    await sim.node("archive", agents=[fleet.durable_pager])
    for name, alarms in fleet.alarms.items():
        await sim.node(name, agents=[Membership(), alarms, Sensor(alarms, fleet)])
    await sim.sleep(5)
    return fleet


@pytest.mark.sampled(1)
@pytest.mark.parametrize("has_storage", [True, False])
async def test_each_report_arrives_once_on_a_real_server(tmp_path, has_storage):
    def node(name, *agents):
        return Node(server.url, name=name, agents=agents)

    server = NatsServer(tmp_path, jetstream=has_storage).start()
    live, durable, fleet = Pager(), DurablePager(), {name: Alarms() for name in "ab"}
    async with AsyncExitStack() as stack:
        stack.callback(server.stop, kill=True)
        await stack.enter_async_context(node("office", live))
        if has_storage:
            async with node("archive", durable):
                pass
        for name, alarms in fleet.items():
            alarms.watch("rate", detector=Flag(), silent_s=inf)
            await stack.enter_async_context(node(name, Membership(), alarms))
        await until(lambda: all(len(each.status("rate").watchers) == 2 for each in fleet.values()), within_s=60)
        for alarms in fleet.values():
            alarms.observe("rate", 5)
        await until(lambda: live.events, within_s=60)
        for alarms in fleet.values():
            alarms.unwatch("rate")
        await until(lambda: len(live.events) > 1, within_s=60)
        if has_storage:
            await stack.enter_async_context(node("archive", durable))
            await until(lambda: len(durable.events) > 1, within_s=60)
    assert live.events == ["anomaly started fleet ab", "anomaly ended fleet ab"]
    assert durable.events == (live.events if has_storage else [])


@pytest.mark.parametrize("nodes", ["a", "abc"])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_restart_of_the_reporter_repeats_no_report(nodes, crashes):
    async def run(sim):
        fleet = await start(sim, nodes)
        live, durable = fleet.pager, fleet.durable_pager
        await sim.stop("archive")
        await sim.sleep(15)
        fleet.high = nodes
        await sim.sleep(15)
        if crashes:
            sim.crash("a")
        await sim.restart("a")
        await sim.sleep(20)
        fleet.high = ""
        await sim.sleep(25)
        await sim.node("returned", agents=[durable])
        await sim.sleep(2)
        assert [each.split()[1] for each in live.events if "grown" not in each] == ["started", "ended"]
        assert durable.events == live.events

    Simulation(seed=1).run(run)


def test_a_successor_that_stores_late_repeats_no_report():
    async def run(sim):
        fleet = await start(sim, "ab")
        await fleet.after(8, high="b")
        fleet.alarms["b"]._outbox._retry_at = sim.now() + 200  # By then, the broker has forgotten the report's id.
        await sim.stop("a")
        await fleet.after(210)
        assert fleet.durable_pager.events == fleet.reported == ["anomaly started node b"]

    Simulation(seed=1).run(run)


def test_another_node_stores_a_report_long_after_the_reporter_has_crashed():
    async def run(sim):
        fleet = await start(sim, "abc")
        for alarms in fleet.alarms.values():
            alarms._outbox._retry_at = sim.now() + 100
        await fleet.after(75, high="b")
        sim.crash("a")
        await fleet.after(35)
        assert fleet.durable_pager.events == fleet.reported == ["anomaly started node b", "silent started node a"]

    Simulation(seed=1).run(run)


def test_a_stop_stores_the_reports_that_wait_for_a_retry():
    async def run(sim):
        fleet = await start(sim, "a")
        fleet.alarms["a"]._outbox._retry_at = sim.now() + 10
        await fleet.after(8, high="a")
        await sim.stop("a")
        await fleet.after(2)
        assert fleet.durable_pager.events == fleet.reported == ["anomaly started node a"]

    Simulation(seed=1).run(run)
