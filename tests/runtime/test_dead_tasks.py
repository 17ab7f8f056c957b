"""A node does not stay ready without an internal task that it needs."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Supervision, every, on
from agentbus.entities._commits import Committer
from agentbus.entities._intake import LogIntake
from agentbus.errors import AgentStopped, Closed
from agentbus.messaging._durable._durable_stream_monitor import StreamMonitor
from agentbus.runtime._behaviors._background_tasks import PeriodicTask
from agentbus.runtime._durable._backlog_poller import BacklogPoller
from agentbus.runtime._lifecycle._catch_up import CatchUp
from agentbus.runtime._lifecycle._withdrawal import Withdrawal
from agentbus.storage import CheckpointedAgent
from agentbus.storage.leases._leader_election import LeaderElection
from agentbus.storage.leases._singleton_lease import SingletonLease
from tests.concurrency.test_failing_tasks import run_with_defect

TASKS_OF_A_SINGLETON = [
    (LogIntake, "read_log"),
    (Committer, "run"),
    (CatchUp, "_watch_loop"),
    (CatchUp, "_watch_sources"),
    (PeriodicTask, "_run"),
    (LeaderElection, "watch"),
    (SingletonLease, "_check_expiry"),
]


class Counter(Agent):
    total = 0

    @on(Int64Value, durable="counter")
    async def add(self, number, ctx):
        self.total += number.value

    @every(1)
    async def tick(self, ctx):
        pass


class Till(Counter, CheckpointedAgent):
    singleton = True

    def snapshot(self):
        return Int64Value(value=self.total)

    def restore(self, state):
        self.total = Int64Value.FromString(state).value


class StatelessTill(Counter):
    singleton = True


def singleton_with(task):
    return StatelessTill if task[0] is CatchUp else Till


def fail_once(monkeypatch, owner, method, after_s=1):
    """Make the first call of a method fail, and return the list of all calls."""
    original, calls = getattr(owner, method), []

    async def faulty(*arguments):
        calls.append(arguments)
        if len(calls) == 1:
            await asyncio.sleep(after_s)
            raise ZeroDivisionError
        return await original(*arguments)

    monkeypatch.setattr(owner, method, faulty)
    return calls


@pytest.mark.parametrize("after_s", [0, 1])
@pytest.mark.parametrize("task", TASKS_OF_A_SINGLETON)
def test_agent_restarts_when_its_task_dies(monkeypatch, task, after_s):
    async def scenario(sim):
        node = await sim.node("a", agents={"till": (till := singleton_with(task)())})
        await sim.sleep(5 if isinstance(till, StatelessTill) else 0)  # Its restart forgets the total.
        await node.publish(Int64Value(value=7), durable=True)
        await sim.sleep(10)
        assert (till.total, node.cells["till"].restart_count, node.not_ready) == (7, 1, "")
        assert len(calls) > 1

    calls = fail_once(monkeypatch, *task, after_s)
    run_with_defect(scenario)


@pytest.mark.parametrize("task", TASKS_OF_A_SINGLETON)
def test_node_is_not_ready_and_a_standby_takes_over_if_the_agent_may_not_restart(monkeypatch, task):
    async def scenario(sim):
        holder = await sim.node("a", agents={"till": kind(), "counter": Counter()})
        standby = await sim.node("b", agents={"till": kind()})
        await sim.sleep(5)
        assert holder.not_ready == "an internal task of the agent 'till' has failed"
        assert standby.agent_statistics("till").state == "running"

    kind = singleton_with(task)
    monkeypatch.setattr(kind, "supervision", Supervision(max_restarts=0))
    fail_once(monkeypatch, *task)
    run_with_defect(scenario)


@pytest.mark.parametrize("healing", [False, True])
def test_node_stops_when_its_own_task_dies(monkeypatch, healing):
    async def scenario(sim):
        node = await sim.node("a", agents=[Counter()], healing=healing)
        node.bus.shared(Withdrawal).start()
        await sim.sleep(2)
        assert node.not_ready
        with pytest.raises(AgentStopped, match="must be restarted" if healing else "internal task"):
            await node.run()
        with pytest.raises(Closed, match="ZeroDivisionError"):
            await node.publish(Int64Value())

    fail_once(monkeypatch, Withdrawal, "_run")
    run_with_defect(scenario)


@pytest.mark.parametrize("monitor", [BacklogPoller, StreamMonitor])
def test_monitor_starts_again_without_disturbing_the_node(monkeypatch, monitor):
    async def scenario(sim):
        node = await sim.node("a", agents=[Counter()])
        await sim.sleep(5)
        assert (len(calls), node.not_ready) == (2, "")

    calls = fail_once(monkeypatch, monitor, "_run")
    run_with_defect(scenario)
