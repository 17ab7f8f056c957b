"""Each node is measured by a few other nodes that have one vote each."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from agentbus.detection import WatchConfig, quorum_of
from agentbus.detection._monitor_ring import monitors_of
from agentbus.testing import Simulation

from .fleet import Fleet

NODES = [f"n-{number}" for number in range(64)]


def test_each_node_has_and_is_the_same_number_of_monitors() -> None:
    monitors = monitors_of(NODES, 5, lambda node: True)
    assert all(len(set(chosen) - {node}) == 5 for node, chosen in monitors.items())
    assert set(Counter(one for chosen in monitors.values() for one in chosen).values()) == {5}


def test_a_node_that_leaves_changes_only_the_monitors_of_its_neighbours() -> None:
    before, after = (monitors_of(nodes, 5, lambda node: True) for nodes in (NODES, NODES[:0:-1]))
    assert sum(before[node] != after[node] for node in after) == 5


def test_monitors_are_voters_on_different_nodes() -> None:
    processes = ["a--worker1", "a--worker2", "b--worker1", "b--worker2", "c", "guest"]
    monitors = monitors_of(processes, 5, lambda node: node != "guest")
    assert sorted(monitors["a--worker2"]) == ["b--worker2", "c"]
    assert sorted(monitors["guest"]) == ["a--worker1", "b--worker1", "c"]


@pytest.mark.slow
def test_only_a_silent_node_is_convicted_in_a_fleet_with_and_without_monitors() -> None:
    async def scenario(sim: Simulation) -> None:
        watch = WatchConfig(probe_s=1.0, stale_s=4.0, silent_s=4.0)
        fleet = Fleet(sim, quorum_of(1, watch=watch))
        fleet.speaks_for = "ear"
        for name in NODES[:10]:
            await fleet.add(name)
            if name == "n-1":
                fleet.config = quorum_of(1, watch=replace(watch, monitors=5))
        await sim.sleep(10.0)
        assert fleet.verdicts() == set()
        await fleet.nodes["n-5"].remove("detection")
        await sim.sleep(7.0)
        assert fleet.verdicts() == {("silent", "n-5")}

    Simulation(1).run(scenario)
