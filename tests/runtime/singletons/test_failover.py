"""One node runs a singleton, and a standby takes over."""

import asyncio
from dataclasses import dataclass

import pytest

from agentbus import Agent, Busy, Context, Node, NoResponders, Supervision, every, on_start, rpc
from agentbus.errors import AgentStopped, DefinitionError, HandlerFailed
from agentbus.healing import Healer
from agentbus.ledger import Ledger
from agentbus.testing import Simulation
from agentbus.votes import Clerk
from harness.waiting import until

from .till import Ask, Booked, Till, booked, logged, pay, state_of


async def start(sim, names="ab", make=Till, **options):
    return [await sim.node(name, agents={"till": make()}, **options) for name in names]


class Ticker(Agent):
    singleton = True

    def __init__(self, ticks):
        self.ticks = ticks

    @every(0.1)
    async def tick(self, ctx: Context) -> None:
        self.ticks.append((ctx.now(), ctx.node, ctx.fencing_token))


async def test_singleton_answers_as_soon_as_its_only_node_has_started(url):
    async with Node(url, agents=[Till()]) as node:
        assert state_of(node) == "running"
        assert (await booked(node)).token > 0


@pytest.mark.slow
def test_holder_keeps_the_lease_after_each_candidate_was_disconnected_once():
    async def scenario(sim):
        await start(sim)
        rider = await sim.node("rider")
        for name in "ab":
            sim.partition({name}, {"broker"})
            await sim.restart("broker")  # The broker forgets the subscriptions of the node that cannot reconnect.
            await sim.sleep(7)
            assert (await booked(rider, 1)).node != name
            sim.heal()
            await sim.sleep(5)
        holder = await booked(rider)
        await sim.sleep(30)
        assert await booked(rider) == holder

    Simulation().run(scenario)


def test_standby_starts_the_instance_that_it_was_given():
    async def scenario(sim):
        prepared = Till()
        prepared.before = lambda till, fare, ctx: asyncio.sleep(0, till.numbers.append(-fare.number))
        await sim.node("a", agents=[Till()])
        standby = await sim.node("b", agents=[prepared])
        await sim.stop("a")
        await pay(standby, [1], 1.0)
        assert list((await booked(standby)).numbers) == [-1, 1]

    Simulation().run(scenario)


def test_standby_that_cannot_read_the_checkpoint_logs_an_error():
    class Newer(Till):
        checkpoint_version = 2

        def upgrade_checkpoint(self, state, version):
            return state

    async def scenario(sim):
        await sim.node("first", agents=[Till()])
        await sim.node("a", agents={"till": Newer()})
        await sim.node("b", agents=[Till()])
        sim.pause("b")
        await sim.stop("first")
        await sim.sleep(1)
        sim.resume("b")
        await sim.stop("a")
        await sim.sleep(1)
        assert any(entry["level"] == "error" and "downgrade_checkpoint" in entry["error"] for entry in sim.logs)

    Simulation().run(scenario)


@pytest.mark.slow
def test_event_that_makes_the_state_too_large_is_rolled_back_and_becomes_a_dead_letter():
    class Growing(Till):
        def snapshot(self):
            return bytes(len(self.numbers) * (33 << 20))

    async def scenario(sim):
        await pay(node := await sim.node("a", agents={"till": Growing()}), [1], 7.0)
        (letter,) = await node.dead_letters.ls()
        assert letter.reason.startswith("PayloadTooLarge: the snapshot of 'till'")
        assert not (await booked(node)).numbers

    Simulation().run(scenario)


def test_wait_for_the_lease_does_not_count_as_a_blocking_tick():
    async def scenario(sim):
        ticks = []
        await sim.node("a", agents=[Ticker(ticks)])
        sim.broker.stop_broker()
        await sim.sleep(5)
        sim.broker.start_broker()
        await sim.sleep(5)
        assert ticks[0][0] > 5
        assert not any("@every" in event for event in logged(sim, "warning"))

    Simulation().run(scenario)


@pytest.mark.slow
def test_singleton_runs_on_one_node_while_the_others_stand_by():
    async def scenario(sim):
        nodes = await start(sim, "abc")
        await sim.sleep(60)
        assert [state_of(node) for node in nodes] == ["running", "standby", "standby"]
        assert [node.not_ready for node in nodes] == ["", "", ""]
        assert {(await booked(nodes[2])).node for _ in range(20)} == {"a"}
        assert logged(sim, "warning") == logged(sim, "error") == []

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "limit_s"), [("stop", 0.5), ("crash", 3.0), ("freeze", 14.0)])
def test_standby_takes_over_with_the_state_and_a_higher_token(fault, limit_s):
    async def scenario(sim):
        _, standby = await start(sim)
        await pay(standby, range(10))
        first, began_s = await booked(standby), sim.now()
        await sim.stop("a") if fault == "stop" else getattr(sim, fault)("a")
        await sim.until(lambda: state_of(standby) == "running")
        assert sim.now() - began_s <= limit_s
        if fault == "freeze":
            sim.thaw("a")
        await sim.sleep(1)
        second = await booked(standby)
        assert (second.node, list(second.numbers)) == ("b", list(range(10)))
        assert second.token > first.token

    Simulation().run(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_requests_are_sent_again_during_a_handover(seed):
    class Slow(Till):
        @rpc(Ask, Booked, concurrency=1)
        async def total(self, ask: Ask, ctx: Context) -> Booked:
            started.append(ctx.node)
            await asyncio.sleep(0.05)
            return Booked(node=ctx.node)

    started = []

    async def scenario(sim):
        sim.link(delay_s=(0.001, 0.005))
        await start(sim, make=Slow)
        caller = await sim.node("caller")
        calls = [asyncio.create_task(caller.request(Ask(), Booked, to="till")) for _ in range(10)]
        await sim.sleep(0.12)
        await sim.stop("a")
        assert {reply.node for reply in await asyncio.gather(*calls)} == {"a", "b"}
        assert len(started) == 10

    Simulation(seed).run(scenario)


def test_request_waits_for_the_successor_of_a_crashed_holder_but_not_without_a_standby():
    async def scenario(sim):
        await start(sim)
        caller = await sim.node("caller")
        sim.crash("a")
        with pytest.raises(NoResponders):
            await booked(caller, timeout_s=0.5)
        assert (await booked(caller, timeout_s=5)).node == "b"
        sim.crash("b")
        began_s = sim.now()
        with pytest.raises(NoResponders):
            await booked(caller)
        assert sim.now() == began_s

    Simulation().run(scenario)


@pytest.mark.parametrize("error", [Busy, NoResponders])
def test_request_is_not_sent_again_if_its_handler_has_started(error):
    class Relay(Till):
        @rpc(Ask, Booked)
        async def total(self, ask: Ask, ctx: Context) -> Booked:
            started.append(ctx.node)
            raise error("from a call of the handler")

    started = []

    async def scenario(sim):
        _, standby = await start(sim, make=Relay)
        with pytest.raises(error):
            await booked(standby)
        assert started == ["a"]

    Simulation().run(scenario)


def test_holder_that_is_cut_off_stops_when_its_lease_expires_and_stands_by_later():
    ticks = []

    async def scenario(sim):
        old, _ = await start(sim, make=lambda: Ticker(ticks))
        await sim.sleep(5)
        sim.partition({"a"}, {"b", "broker"})
        await sim.sleep(30)
        last_of_old = max(at for at, node, _ in ticks if node == "a")
        assert last_of_old <= min(at for at, node, _ in ticks if node == "b")
        sim.heal()
        await sim.sleep(10)
        assert state_of(old) == "standby"
        assert max(at for at, node, _ in ticks if node == "a") == last_of_old
        await sim.stop("b")
        await sim.until(lambda: ticks[-1][1] == "a", timeout_s=1)

    Simulation().run(scenario)
    assert len({token for *_, token in ticks}) == 3
    assert [token for *_, token in ticks] == sorted(token for *_, token in ticks)


def test_holder_starts_no_tick_while_it_is_disconnected():
    ticks = []

    async def scenario(sim):
        await start(sim, "a", make=lambda: Ticker(ticks))
        await sim.sleep(2.05)
        sim.crash("broker")
        await sim.sleep(30)
        assert max(at for at, *_ in ticks) < 2.1
        await sim.restart("broker")
        await sim.until(lambda: ticks[-1][0] > 32, timeout_s=5)

    Simulation().run(scenario)


def test_later_run_of_the_same_node_takes_over_at_once():
    async def scenario(sim):
        await start(sim, "a")
        sim.crash("a")
        assert state_of(await sim.restart("a")) == "running"

    Simulation().run(scenario)


async def test_older_process_with_the_same_node_name_becomes_a_standby(url):
    async with (
        Node(url, name="n", agents=[Till()], clock=lambda: 1e9) as old,
        Node(url, name="n", agents=[Till()]) as new,
    ):
        await until(lambda: state_of(old) == "standby")
        assert state_of(new) == "running"


def test_restart_by_supervision_starts_a_new_term():
    class Fragile(Till):
        supervision = Supervision()

        @rpc(Booked, Booked)
        async def fail(self, booked: Booked, ctx: Context) -> Booked:
            raise RuntimeError("broken")

    async def scenario(sim):
        (node,) = await start(sim, "a", make=Fragile)
        await pay(node, range(5))
        first = await booked(node)
        with pytest.raises(HandlerFailed):
            await node.request(Booked(), Booked, to="till")
        await pay(node, range(5, 10))
        await sim.sleep(1)
        second = await booked(node)
        assert list(second.numbers) == list(range(10))
        assert second.token > first.token

    Simulation().run(scenario)


def test_singleton_that_is_given_up_moves_to_its_standby():
    class Fragile(Till):
        supervision = Supervision(max_restarts=0)

        @rpc(Booked, Booked)
        async def fail(self, booked: Booked, ctx: Context) -> Booked:
            raise RuntimeError("broken")

    async def scenario(sim):
        _, standby = await start(sim, make=Fragile)
        with pytest.raises(HandlerFailed):
            await standby.request(Booked(), Booked, to="till")
        assert (await booked(standby, timeout_s=0.5)).node == "b"

    Simulation().run(scenario)


class Picky(Till):
    @on_start
    async def connect(self, ctx: Context) -> None:
        if ctx.node == "broken":
            raise RuntimeError("no database")


def test_candidate_that_cannot_start_leaves_the_lease_to_another_standby():
    async def scenario(sim):
        await start(sim, ["a", "broken"], make=Picky)
        await sim.stop("a")
        await sim.sleep(5)
        (healthy,) = await start(sim, "c", make=Picky)
        await sim.until(lambda: state_of(healthy) == "running", timeout_s=2)

    Simulation().run(scenario)


def test_first_holder_that_cannot_start_raises_and_releases_the_lease():
    async def scenario(sim):
        with pytest.raises(AgentStopped, match="no database"):
            await start(sim, ["broken"], make=Picky)
        assert state_of((await start(sim, "b", make=Picky))[0]) == "running"

    Simulation().run(scenario)


def test_removed_singleton_hands_over_and_a_removed_standby_never_takes_over():
    async def scenario(sim):
        holder, removed, standby = await start(sim, "abc")
        await removed.remove("till")
        await holder.remove("till")
        assert (await booked(standby, timeout_s=0.5)).node == "c"

    Simulation().run(scenario)


@pytest.mark.parametrize("value", [False, 1, "yes", None, object()])
def test_attribute_singleton_with_another_value_than_true_has_no_effect(value):
    async def scenario(sim):
        nodes = await start(sim, make=type("Other", (Agent,), {"singleton": value}))
        assert [state_of(node) for node in nodes] == ["running", "running"]

    Simulation().run(scenario)


def test_dataclass_agent_keeps_its_required_field_named_singleton():
    @dataclass
    class Holder(Agent):
        singleton: str
        other: int

    assert Holder("x", 1).singleton == "x"


@pytest.mark.parametrize("base", [Ledger, Clerk, Healer])
def test_built_in_agents_without_failover_refuse_singleton(base):
    with pytest.raises(DefinitionError, match="Mine cannot be a singleton, because"):
        type("Mine", (base,), {"singleton": True})
