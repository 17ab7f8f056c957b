"""A report does not wait for the membership to stop changing, and a healing partition causes no false report."""

from random import Random

import pytest

from agentbus.detection._alarms._incident_rules import IncidentRules
from agentbus.detection._alarms._machine import AlarmTable
from agentbus.detection._alarms._model import StreamState
from agentbus.testing import Simulation

from .test_deployments import join
from .test_incidents import Fleet


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "names",
    ["z0 z1 z2 z3 z4 z5 z6 z7 z8 z9", "9 8 7 6 5 4 3 2 1 0", "0 1 2 3 4 5 6 7 8 9"],
    ids=["the reporter stays", "each new node is the reporter", "each leaving node is the reporter"],
)
def test_a_crash_during_a_deployment_delays_no_report(names):
    async def run(sim):
        await (fleet := Fleet()).start(sim)
        sim.crash("e")
        names_before = ["", "", *names.split()]
        for old, new in zip(names_before, names.split(), strict=False):
            await join(fleet, new)
            await fleet.after(0.75, high="c" if old else "")
            if old:
                await sim.stop(old)
            await fleet.after(0.75)
        assert sorted(fleet.reported) == ["anomaly started node c", "silent started node e"]

    Simulation(seed=1).run(run)


@pytest.mark.slow
def test_a_partition_that_heals_in_steps_is_one_incident():
    async def run(sim):
        await (fleet := Fleet()).start(sim)
        sim.partition(["a", "b"], ["c", "d", "e"])
        assert await fleet.after(20) == ["silent started several ab"]
        sim.partition(["a", "b"], ["d", "e"])
        await fleet.after(10, high="d")
        sim.partition(["a"], ["e"])
        await fleet.after(10)
        sim.heal()
        await fleet.after(15)
        assert sorted(fleet.reported[1:]) == ["anomaly started node d", "silent ended several ab"]
        assert fleet.durable_pager.events == fleet.reported

    Simulation(seed=1).run(run)


class Tables:
    """Five machines without a network, whose member lists the test dictates."""

    def __init__(self):
        self.now = 0.0
        self.tables = {node: AlarmTable(node, 1, Random(node)) for node in "abcde"}
        self.rules = {node: IncidentRules(table, 2.0, 10.0, lambda: "id") for node, table in self.tables.items()}
        for table in self.tables.values():
            table.set_own({"rate": StreamState("")})
        assert self.after(5) == self.after(20, **{node: node for node in "abcde"}) == []

    def after(self, seconds, **members):
        """Return the nodes of the reports. A node whose members are not given sees all nodes."""
        reports = []
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            for node, table in self.tables.items():
                table.set_members(members.get(node, "abcde"), self.now)
            for node, table in self.tables.items():
                for incident in self.rules[node].due(self.now, self.now):
                    table.record(incident)
                    reports.append("".join(incident.nodes))
                for other, packet in table.start_round(confirm=self.rules[node].has_changes):
                    self.exchange(node, other, packet)
        return reports

    def exchange(self, sender, receiver, packet):
        while packet := self.tables[receiver].receive(packet):
            sender, receiver = receiver, sender


def test_a_majority_that_has_just_formed_waits_for_the_other_nodes():
    tables = Tables()
    assert tables.after(1.5, a="abc", b="abc", c="abc", d="d", e="e") == []
    assert tables.after(1.5, a="abcd", b="abcd", c="abcd", d="abcd", e="e") == []
    assert tables.after(1, a="abcd", b="abcd", c="abcd", d="abcd", e="e") == ["e"]


def test_a_reporter_does_not_report_nodes_that_the_others_can_reach():
    tables = Tables()
    assert tables.after(20, a="abc") == []
    assert tables.after(20) == []
