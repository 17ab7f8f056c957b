"""A healer moves work only if it reaches most of the fleet that it last knew."""

from __future__ import annotations

from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, on_start
from agentbus.faults import FAILED, Fault
from agentbus.healing import Healer, HealingConfig
from agentbus.healing._machine import REQUESTED
from agentbus.healing._model import (
    Announced,
    Arrived,
    CallRoll,
    Counted,
    Event,
    Gone,
    Left,
    Log,
    Perform,
    Performed,
    Tick,
)
from agentbus.healing._service import _can_store
from agentbus.membership import Membership, lan, local
from agentbus.testing import Cluster, Simulation
from harness.nats_server import NatsServer
from harness.waiting import until

from .fleet import Roll
from .test_machine import NODES, machine, trouble
from .test_sites import EPOCHS, SITES, healer


class Driver:
    """Runs the machine of `n0`, and answers its roll calls with the nodes in `reachable`."""

    def __init__(self, size: int, *, can_store: bool = False) -> None:
        self.machine = machine(nodes=NODES[:size])
        self.reachable = set(NODES[:size])
        self.can_store = can_store
        self.now = 0.0
        self.moved: list[str] = []
        self.logs: list[Log] = []

    def step(self, event: Event) -> None:
        for effect in self.machine.handle(event, self.now):
            if isinstance(effect, CallRoll):
                self.step(Counted(move=effect.move, answered=frozenset(self.reachable), can_store=self.can_store))
            elif isinstance(effect, Perform):
                assert effect.target in self.machine.knowledge.alive
                self.moved.append(effect.trouble.life.node)
                self.step(Performed(perform=effect, outcome=REQUESTED))
            elif isinstance(effect, Log):
                self.logs.append(effect)

    def wait(self, seconds: float) -> None:
        end = self.now + seconds
        while (due := self.machine.next_deadline()) is not None and due <= end:
            self.now = due
            self.step(Tick())
        self.now = end

    def lose(self, *nodes: str) -> None:
        """Make the nodes unreachable at once, and report their failures far apart."""
        self.reachable -= set(nodes)
        for node in nodes:
            self.step(Gone(node=node, epoch=epoch(node)))
            self.step(trouble(FAILED, node, agent=""))
            self.wait(100.0)

    def regain(self, node: str, *, restarted: bool = False) -> None:
        self.reachable.add(node)
        self.step(Arrived(node=node, epoch=epoch(node) + 1000 * restarted))


def epoch(node: str) -> int:
    return 100 + NODES.index(node)


def test_a_minority_moves_nothing_and_warns_once_although_failures_are_reported_one_by_one() -> None:
    driver = Driver(5, can_store=True)
    driver.lose("n2", "n3", "n4")
    assert driver.moved == []
    (warning,) = (log.warning for log in driver.logs if log.warning)
    assert "reaches only 2 of 5 nodes" in warning
    assert "start the missing nodes" in warning


def test_a_fleet_shrinks_when_its_nodes_die_one_after_the_other() -> None:
    driver = Driver(7)
    for node in NODES[2:7]:
        driver.lose(node)
    assert driver.moved == list(NODES[2:7])


@pytest.mark.parametrize(("can_store", "moved"), [(True, ["n1"]), (False, [])])
def test_half_of_a_fleet_moves_work_only_if_it_can_store(can_store: bool, moved: list[str]) -> None:
    driver = Driver(2, can_store=can_store)
    driver.lose("n1")
    assert driver.moved == moved


@pytest.mark.parametrize("how", ["left", "announced", "unreported"])
def test_nodes_stop_counting_after_they_have_left_or_were_replaced(how: str) -> None:
    driver = Driver(6)
    for node in ("n3", "n4", "n5"):
        driver.reachable.remove(node)
        driver.step(Gone(node=node, epoch=epoch(node)))
        if how == "left":
            driver.step(Left(node=node, epoch=epoch(node)))
        elif how == "announced":
            driver.step(Announced(fault=trouble(FAILED, node, agent="").id, action="rehost", by="n1", node=node))
        else:
            driver.wait(20.0)
    driver.lose("n2")
    assert driver.moved == ["n2"]


def test_a_node_counts_again_after_its_restart() -> None:
    driver = Driver(3, can_store=True)
    driver.lose("n2")
    driver.regain("n2", restarted=True)
    driver.step(Left(node="n2", epoch=epoch("n2")))
    driver.reachable.remove("n2")
    driver.step(Gone(node="n2", epoch=epoch("n2") + 1000))
    driver.lose("n1")
    assert driver.moved == ["n2"]


def test_held_work_is_moved_when_the_majority_is_back_unless_its_node_is_back_too() -> None:
    driver = Driver(5)
    driver.lose("n1", "n2", "n3", "n4")
    driver.regain("n1")
    driver.regain("n2", restarted=True)
    driver.wait(9.0)
    driver.regain("n3")  # later than the majority
    driver.wait(100.0)
    assert driver.moved == ["n4"]
    assert driver.machine.next_deadline() is None


def test_a_failed_node_that_answers_the_roll_call_keeps_its_work() -> None:
    driver = Driver(3)
    driver.step(Gone(node="n2", epoch=epoch("n2")))
    driver.step(trouble(FAILED, "n2", agent=""))
    driver.wait(60.0)
    assert driver.moved == []
    driver.reachable.remove("n2")
    driver.wait(60.0)
    assert driver.moved == ["n2"]


def test_only_the_local_site_counts() -> None:
    made = healer("till-0")
    offices = frozenset(node for node in EPOCHS if SITES[node] == "hub")
    assert made.fleet.refusal(Counted(answered=frozenset({"till-0", "till-1"}))) == ""
    assert "1 of 3" in made.fleet.refusal(Counted(answered=offices | {"till-0"}, can_store=True))


async def start(sim: Simulation, names: str, healers: str, moved: list[tuple[str, str]]) -> None:
    class Recorder:
        def __init__(self, by: str) -> None:
            self.by = by

        async def restart(self, agent: str, node: str, epoch: int, reason: str) -> None:
            raise AssertionError("no rule restarts a failed node")

        async def rehost(self, agent: str, node: str, epoch: int, target: str, reason: str) -> None:
            moved.append((self.by, node))

    for name in names:
        own = [Healer(config=HealingConfig.local(faulty=1), effector=Recorder(name))] if name in healers else []
        await sim.node(name, agents=[Membership(local()), *own])
    await sim.sleep(3.0)


@pytest.mark.slow
@pytest.mark.parametrize(("names", "cut"), [("abcde", "de"), ("abcd", "cd")])
def test_only_one_side_of_a_partition_moves_work(names: str, cut: str) -> None:
    async def scenario(sim: Simulation) -> None:
        moved: list[tuple[str, str]] = []
        await start(sim, names, names, moved)
        sim.partition(set(cut), {"broker", *names} - set(cut))
        await sim.sleep(15.0)
        sim.heal()
        await sim.sleep(15.0)
        assert sorted(node for _, node in moved) == list(cut)

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_nodes_that_have_left_gracefully_do_not_hold_back_healing() -> None:
    async def scenario(sim: Simulation) -> None:
        moved: list[tuple[str, str]] = []
        await start(sim, "abcde", "abcde", moved)
        for name in "cde":
            await sim.stop(name)
        sim.crash("b")
        await sim.sleep(6.0)
        assert moved == [("a", "b")]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_a_single_healer_moves_the_work_of_nodes_without_healers() -> None:
    async def scenario(sim: Simulation) -> None:
        moved: list[tuple[str, str]] = []
        await start(sim, "abcd", "a", moved)
        sim.crash("d")
        await sim.sleep(6.0)
        assert moved == [("a", "d")]

    Simulation(1).run(scenario)


@pytest.mark.parametrize("jetstream", [True, False])
async def test_two_nodes_on_one_server_heal(tmp_path: Path, jetstream: bool) -> None:
    server, roll, moved = NatsServer(tmp_path, jetstream=jetstream).start(), Roll(), list[str]()
    roll.nodes["b"] = 7
    one = Healer(config=HealingConfig.local(), on_rehost=lambda _agent, node, _reason: moved.append(node))
    try:
        async with Node(server.url, name="a", agents=[one], peers=roll, drain_s=0.1) as node:
            del roll.nodes["b"]
            await node.publish(Fault(kind=FAILED, node="b", epoch=7), topic="a")
            await until(lambda: moved)
    finally:
        server.kill()
    assert moved == ["b"]


class Host(Agent):
    @on_start
    async def keep(self, ctx: Context) -> None:
        self.context = ctx


@pytest.mark.slow
async def test_a_node_whose_server_is_a_deposed_leader_cannot_store() -> None:
    host = Host()
    async with Cluster(partitions=True) as cluster, Node(cluster.url_of(0), agents=[host], drain_s=0.1) as node:
        assert await _can_store(host.context, 20.0)
        await cluster.elect(node.streams.seen, 0)
        assert await _can_store(host.context, 20.0)
        cluster.partition({0}, {1, 2})
        await _can_store(host.context, 1.5)  # A follower's last reply may still reach the leader.
        assert not await _can_store(host.context, 1.5)
        cluster.heal()


@pytest.mark.parametrize("can_store", [False, True])
def test_new_nodes_make_a_minority_the_majority_only_if_it_can_store(can_store: bool) -> None:
    driver = Driver(5, can_store=can_store)
    driver.lose("n2", "n3", "n4")
    for node in NODES[5:7]:
        driver.regain(node)
    driver.wait(100.0)
    assert sorted(driver.moved) == (["n2", "n3", "n4"] if can_store else [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_work_is_not_moved_to_a_node_that_has_failed_at_the_same_time(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        moved: list[str] = []
        for name in "abcde":
            healer = Healer(config=HealingConfig.lan(faulty=3), on_rehost=lambda _, node, __: moved.append(node))
            await sim.node(name, agents={f"membership-{name}": Membership(lan()), f"healer-{name}": healer})
        await sim.sleep(20)
        sim.crash("a")
        sim.crash("b")
        await sim.until(lambda: set(moved) == {"a", "b"}, every_s=1.0)

    Simulation(seed).run(scenario)
