"""After a successful start, outages do not use up the default restart limit."""

import asyncio
import copy
import pickle
from dataclasses import dataclass, field, replace

import pytest

from agentbus import Agent, Message, Supervision, errors, lifespan, on, on_start
from agentbus.agents._supervision import outlasts
from agentbus.entities import Entity
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation

KINDS = pytest.mark.parametrize("kind", ["ordinary", "checkpointed", "singleton", "entity"])
ORDERS = {str(number) for number in range(5)}


class Order(Message, package="tests.supervised_outages"):
    key: str


@dataclass
class Database:
    error: type[Exception] | None = None
    connects_lazily: bool = False
    starts: int = 0
    orders: set[str] = field(default_factory=set)

    def use(self):
        if self.error is not None:
            raise self.error


class Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return b""

    def restore(self, state):
        pass


class Singleton(Checkpointed):
    singleton = True


class Keyed(Entity):
    state = Order


def writer(kind, database, **policy):
    class Writer({"ordinary": Agent, "checkpointed": Checkpointed, "singleton": Singleton, "entity": Keyed}[kind]):
        supervision = Supervision(**policy)

        @on_start
        async def connect(self, ctx):
            database.starts += 1
            if not database.connects_lazily:
                database.use()

        @on(Order, **({"key": "key"} if kind == "entity" else {"durable": "orders"}))
        async def store(self, order, ctx):
            await asyncio.sleep(0.01)
            database.use()
            database.orders.add(order.key)

    return Writer()


async def node_in_outage(sim, kind, database, **policy):
    """The node has a second agent, so that it would stay ready if supervision gave up on the writer."""
    node = await sim.node("shop", agents={"writer": writer(kind, database, **policy), "other": Agent()})
    database.error = ConnectionRefusedError
    for key in sorted(ORDERS):
        await node.publish(Order(key=key), durable=True)
    return node


def state_of(node):
    return node.statistics().agents["writer"].state


@pytest.mark.slow
@pytest.mark.sampled(2)
@KINDS
@pytest.mark.parametrize("connects_lazily", [False, True])
def test_restarts_slow_down_until_the_outage_ends(kind, connects_lazily):
    async def scenario(sim):
        database = Database(connects_lazily=connects_lazily)
        node = await node_in_outage(sim, kind, database)
        reasons = []
        for _ in range(70):
            await sim.sleep(1.0)
            reasons.append(node.not_ready)
        assert 8 <= database.starts <= 18
        if not connects_lazily:
            assert all("'writer'" in reason for reason in reasons)
        elif kind in ("ordinary", "entity"):  # An agent with a lease that can start spends its pauses as a standby.
            assert "the agent 'writer' keeps restarting because of an outage" in reasons
        database.error = None
        await sim.sleep(70.0)
        assert (database.orders, node.not_ready, state_of(node)) == (ORDERS, "", "running")
        assert not await node.dead_letters.ls()

    Simulation(seed=1).run(scenario)


@KINDS
def test_bugs_during_the_restarts_count_against_the_limit(kind):
    async def scenario(sim):
        database = Database()
        node = await node_in_outage(sim, kind, database)
        await sim.sleep(10.0)
        database.error = KeyError
        database.starts = 0
        await sim.sleep(20.0)
        assert (database.starts, state_of(node)) == (4, "failed")

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@KINDS
def test_stop_does_not_wait_for_the_next_restart(kind):
    async def scenario(sim):
        database = Database()
        node = await node_in_outage(sim, kind, database)
        await sim.sleep(18.0)
        starts = database.starts
        began_s = sim.now()
        await node.stop()
        assert sim.now() - began_s < 2.0
        await sim.sleep(20.0)
        assert database.starts == starts
        database.error = None
        await sim.node("successor", agents={"writer": writer(kind, database)})
        await sim.sleep(10.0)
        assert database.orders == ORDERS

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("policy", [{"max_restarts": 3}, {"then": "escalate"}], ids=str)
def test_explicit_limit_and_escalation_count_outages(policy):
    async def scenario(sim):
        database = Database()
        node = await node_in_outage(sim, "ordinary", database, **policy)
        await sim.sleep(20.0)
        assert database.starts == 4
        assert node.not_ready == ("the node is stopping" if "then" in policy else "")

    Simulation(seed=1).run(scenario)


@KINDS
def test_first_start_counts_outages(kind):
    async def scenario(sim):
        database = Database(ConnectionRefusedError)
        with pytest.raises(errors.AgentStopped):
            await sim.node("shop", agents=[writer(kind, database)])
        assert database.starts == 4

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("policy", "most"), [({"backoff_s": 0}, 10), ({"max_backoff_s": 0}, 35)], ids=str)
def test_policy_without_delays_does_not_restart_in_a_busy_loop(policy, most):
    async def scenario(sim):
        database = Database()
        await node_in_outage(sim, "ordinary", database, **policy)
        await sim.sleep(3.0)
        assert 4 < database.starts <= most

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("on_failure", ["restart", "resume"])
@pytest.mark.parametrize(("error", "state"), [(ConnectionResetError, "running"), (KeyError, "failed")])
def test_background_task_outlasts_only_an_outage(on_failure, error, state):
    database = Database(error)

    class Writer(Agent):
        supervision = Supervision(on_failure=on_failure)

        @lifespan
        async def listen(self, ctx):
            database.use()
            await asyncio.Event().wait()

    async def scenario(sim):
        node = await sim.node("shop", agents=[Writer()])
        await sim.sleep(20.0)
        database.error = None
        await sim.sleep(11.0)
        assert state_of(node) == state

    Simulation(seed=1).run(scenario)


def test_default_limit_equals_three():
    default = Supervision()
    explicit = Supervision(max_restarts=3)
    assert default.max_restarts == 3
    assert (default, hash(default), repr(default)) == (explicit, hash(explicit), repr(explicit))
    assert not outlasts(replace(default, max_restarts=3), ConnectionError())


@pytest.mark.parametrize("clone", [replace, copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))])
def test_copy_of_a_policy_keeps_its_kind_of_limit(clone):
    assert outlasts(replace(clone(Supervision()), start_s=5.0), ConnectionError())
    assert not outlasts(clone(Supervision(max_restarts=3)), ConnectionError())
