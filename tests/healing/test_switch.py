"""``healing=True`` heals ordinary agents."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest

from agentbus import Agent, Context, Message, Node, NoResponders, PeerId, Supervision, on, rpc
from agentbus.detection import Detection, Finding, quorum_of
from agentbus.errors import AgentStopped, ConfigurationError, HandlerFailed
from agentbus.faults import Fault
from agentbus.healing import Healer, Healing, HealingConfig, Policy, Probation, Quarantine, on_fault
from agentbus.membership import Membership, lan
from agentbus.testing import Simulation
from tests.runtime.singletons.till import Till, booked, pay, state_of


class Task(Message, package="test.switch"):
    node: str


class Grouped(Message, package="test.switch"):
    pass


class Stored(Message, package="test.switch"):
    pass


class News(Message, package="test.switch"):
    pass


class Worker(Agent):
    def __init__(self, counts=None):
        self.counts = Counter() if counts is None else counts

    @rpc(Task, Task)
    async def work(self, task: Task, ctx: Context) -> Task:
        return Task(node=ctx.node)

    @on(Grouped, queue="workers")
    async def grouped(self, event: Grouped, ctx: Context) -> None:
        self.counts["grouped", ctx.node] += 1

    @on(Stored, durable="workers")
    async def stored(self, event: Stored, ctx: Context) -> None:
        self.counts["stored", ctx.node] += 1

    @on(News)
    async def news(self, event: News, ctx: Context) -> None:
        self.counts["news", ctx.node] += 1


class Fragile(Agent):
    supervision = Supervision(max_restarts=0)

    @rpc(News, News)
    async def fail(self, news: News, ctx: Context) -> News:
        raise RuntimeError("broken")


class Confirms:
    async def reproduce(self, kind, accused, evidence):
        return Finding.CONFIRMED


class WithoutRestarts(Policy):
    @on_fault("doubtful")
    def doubtful(self, fault, known):
        return [Probation(for_s=30.0)]

    @on_fault("lying")
    def lying(self, fault, known):
        return [Quarantine()]


async def fleet(sim, make, names="abcd", **settings):
    healing = Healing(**settings)
    nodes = {name: await sim.node(name, agents=make(name), healing=healing) for name in names}
    await sim.sleep(3)
    return nodes


async def report(nodes, kind, agent, node):
    for name, each in nodes.items():
        await each.publish(Fault(kind=kind, agent=agent, node=node, epoch=nodes[node].epoch), topic=name)
    await asyncio.sleep(0.2)


async def send_work(node, counts, rounds, to=None):
    for _ in range(rounds):
        counts["undirected", (await node.request(Task(), Task)).node] += 1
        if to:
            counts["named", (await node.request(Task(), Task, to=to)).node] += 1
        await node.publish(Grouped())
        await node.publish(Stored(), durable=True)
        await node.publish(News())
        await asyncio.sleep(0.037)


def accuse(node, agent, kind="lying", evidence=""):
    return Context(node.cells["worker"]).accuse(agent, kind, evidence)


@pytest.mark.slow
@pytest.mark.parametrize("same_name", [True, False])
def test_probation_reduces_each_kind_of_shared_work_until_it_ends(same_name):
    counts = Counter()

    async def scenario(sim):
        def name_of(node):
            return "worker" if same_name else f"worker-{node}"

        nodes = await fleet(sim, lambda node: {name_of(node): Worker(counts)}, "ab", policy=WithoutRestarts())
        kinds = ["undirected", "grouped", "stored", *(["named"] if same_name else [])]
        await report(nodes, "doubtful", name_of("a"), "a")
        await send_work(nodes["b"], counts, 200, to=name_of("a"))
        for kind in kinds:
            assert 5 <= counts[kind, "a"] <= 45
            assert counts[kind, "a"] + counts[kind, "b"] == 200
        assert counts["news", "a"] == 200
        assert same_name or counts["named", "a"] == 200
        await sim.sleep(30)
        counts.clear()
        await send_work(nodes["b"], counts, 100, to=name_of("a"))
        assert all(counts[kind, "a"] >= 35 for kind in kinds)

    Simulation().run(scenario)


def test_only_copy_keeps_its_work_during_probation():
    counts = Counter()

    async def scenario(sim):
        nodes = await fleet(sim, lambda node: [Worker(counts)] if node == "a" else [], "ab", policy=WithoutRestarts())
        await report(nodes, "doubtful", "worker", "a")
        await send_work(nodes["b"], counts, 50, to="worker")
        assert set(counts.values()) == {50}

    Simulation().run(scenario)


@pytest.mark.slow
def test_quarantined_agent_gets_no_shared_work_even_as_the_only_copy():
    counts = Counter()

    async def scenario(sim):
        nodes = await fleet(sim, lambda node: [Worker(counts)] if node in "ab" else [], policy=WithoutRestarts())
        await report(nodes, "lying", "worker", "a")
        await send_work(nodes["c"], counts, 30, to="worker")
        assert [kind for kind, node in counts if node == "a"] == ["news"]
        await sim.stop("b")
        with pytest.raises(NoResponders):
            await nodes["c"].request(Task(), Task, to="worker")

    Simulation().run(scenario)


@pytest.mark.slow
def test_quarantined_singleton_releases_its_lease_and_does_not_stand_for_it_again():
    async def scenario(sim):
        nodes = await fleet(sim, lambda node: [Till()] if node in "ab" else [], policy=WithoutRestarts())
        await pay(nodes["c"], range(5))
        await report(nodes, "lying", "till", "a")
        reply = await booked(nodes["c"], timeout_s=0.5)
        assert (reply.node, list(reply.numbers)) == ("b", list(range(5)))
        await sim.stop("b")
        await sim.sleep(20)
        assert state_of(nodes["a"]) == "standby"

    Simulation().run(scenario)


@pytest.mark.slow
def test_accused_liar_is_restarted_under_its_name_and_nothing_is_rehosted():
    async def scenario(sim):
        nodes = await fleet(sim, lambda _: [Worker()], reproducers={"lying": Confirms()})
        await accuse(nodes["b"], PeerId("worker", nodes["a"].epoch))
        with pytest.raises(AgentStopped, match="agent 'worker' must be restarted"):
            await asyncio.wait_for(nodes["a"].run(), 2)
        await sim.until(
            lambda: any(peer.node == "a" and peer.id.epoch > nodes["a"].epoch for peer in nodes["b"].peers.alive()),
            timeout_s=3,
        )
        assert "rehost" not in {entry.get("action") for entry in sim.logs}

    Simulation().run(scenario)


@pytest.mark.slow
def test_node_restarts_with_growing_pauses_for_an_agent_that_is_given_up():
    async def scenario(sim):
        caller = await sim.node("caller")
        await sim.node("a", agents=[Fragile(), Worker()], healing=True)
        failed_s = []
        while len(failed_s) < 5:
            try:
                await caller.request(News(), News)
            except HandlerFailed:
                failed_s.append(sim.now())
            except NoResponders:
                await sim.sleep(0.05)
        pauses = [later - earlier for earlier, later in pairwise(failed_s)]
        assert pauses == pytest.approx([0.5, 1.0, 2.0, 4.0], abs=0.2)

    Simulation().run(scenario)


@pytest.mark.parametrize("can_restart", [True, False])
def test_hand_wired_node_is_restarted_or_stops_when_its_only_agent_is_given_up(can_restart):
    async def scenario(sim):
        restarted = []
        healer = Healer(on_restart=(lambda agent, _: restarted.append(agent)) if can_restart else None)
        node = await sim.node("a", agents=[Membership(), Detection(), healer, Fragile()])
        with pytest.raises(HandlerFailed):
            await node.request(News(), News)
        with pytest.raises(TimeoutError if can_restart else AgentStopped):
            await asyncio.wait_for(node.run(), 1)
        assert restarted == (["fragile"] if can_restart else [])

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own", "expected"),
    [(lambda: [Worker(), Fragile(), Till()], ["fragile", "worker"]), (lambda: [Till()], []), (list, [""])],
)
def test_on_rehost_is_called_for_each_application_agent_of_a_failed_node(own, expected):
    async def scenario(sim):
        calls = []
        for name in "abc":
            healer = Healer(config=HealingConfig.lan(faulty=1), on_rehost=lambda agent, *_: calls.append(agent))
            services = {f"gossip-{name}": Membership(lan()), "detection": Detection(quorum_of(1)), "healer": healer}
            node = await sim.node(name, agents=services)
            for agent in own() if name == "a" else ():
                await node.add(agent)
        await sim.sleep(5)
        sim.crash("a")
        await sim.sleep(25)
        assert calls == expected

    Simulation().run(scenario)


def test_simulated_restart_connects_the_new_instances_and_keeps_other_arguments():
    class Holder(Agent):
        def __init__(self, direct, nested, results):
            results.append((direct, nested[0], nested[1].__self__))

    async def scenario(sim):
        worker, results = Worker(), []
        await sim.node("a", agents=[Holder(worker, (worker, worker.news), results), worker])
        for _ in range(2):
            node = await sim.restart("a")
            assert results[-1] == (node.cells["worker"].agent,) * 3

    Simulation().run(scenario)


@pytest.mark.slow
def test_fleet_that_is_too_small_for_a_conviction_is_logged_once():
    async def scenario(sim):
        await fleet(sim, lambda _: [], "ab")
        await sim.sleep(62)
        assert sorted(entry["node"] for entry in sim.logs if "too few nodes" in entry["event"]) == ["a", "b"]

    Simulation().run(scenario)


@pytest.mark.slow
def test_fleet_that_shrinks_is_logged_only_at_the_second_check():
    async def scenario(sim):
        await fleet(sim, lambda _: [], "abc")
        await sim.sleep(32)
        await sim.stop("c")
        for warned in ([], ["a", "b"]):
            await sim.sleep(30)
            assert sorted(entry["node"] for entry in sim.logs if "too few nodes" in entry["event"]) == warned

    Simulation(seed=1).run(scenario)


def test_accuse_names_the_remedy_for_each_mistake():
    async def scenario(sim):
        nodes = await fleet(sim, lambda _: [Worker()], "ab", reproducers={"lying": Confirms()})
        plain, peer = await sim.node("plain", agents=[Worker()]), PeerId("worker", nodes["b"].epoch)
        for mistake, remedy in [
            (accuse(plain, peer), "healing=True"),
            (accuse(nodes["a"], peer, kind="rude"), r"reproducers=\{'rude'"),
            (accuse(nodes["a"], "worker"), "2 running agents"),
            (accuse(nodes["a"], peer, evidence="é" * 513), "at most 1024 bytes"),
            (accuse(nodes["a"], Worker()), "Pass a name or a PeerId"),
        ]:
            with pytest.raises(ConfigurationError, match=remedy):
                await mistake
        await accuse(nodes["a"], "absent")
        assert [entry["accused"] for entry in sim.logs if "accusation is dropped" in entry["event"]] == ["absent"]

    Simulation().run(scenario)


@pytest.mark.parametrize(
    ("mistake", "remedy"),
    [
        (lambda: Healing("fast"), "'local', 'lan' or 'wan'"),
        (lambda: Healing(faulty=0), "whole number, at least 1"),
        (lambda: Healing(policy=Policy), r"such as Policy\(\)"),
        (lambda: Healing(reproducers=[Confirms()]), "takes a dictionary"),
        (lambda: Healing(reproducers={"lying": Confirms}), "Pass an instance"),
        (lambda: Healer(HealingConfig()), r"Healer\(config="),
        (lambda: Node(healing=HealingConfig()), "Pass True or"),
    ],
)
def test_invalid_settings_are_refused_with_a_remedy(mistake, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        mistake()


async def test_switch_refuses_hand_wired_services(url):
    with pytest.raises(ConfigurationError, match="Remove Membership from the agents"):
        await Node(url, agents=[Membership()], healing=True).start()
