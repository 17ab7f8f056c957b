"""A node with an identity does not continue in silence without one of its tasks."""

from types import SimpleNamespace

import pytest

from agentbus import Node
from agentbus.errors import AgentStopped
from agentbus.runtime._clock_check import ClockCheck
from agentbus.security import Identity
from agentbus.security._enrolment_renewal import Renewal, RenewalConfig
from agentbus.security._worker_identity import WorkerIdentity
from agentbus.security.electorate._voter_set_follower import VoterSetFollower
from agentbus.transports.nats._gap_filler import GapFiller
from agentbus.transports.nats._reconnect import ConnectionSupervisor
from agentbus.transports.nats._storage_monitor import StorageMonitor
from harness.waiting import until
from tests.runtime.test_dead_tasks import fail_once


@pytest.mark.parametrize("task", [(Renewal, "_run"), (ClockCheck, "_run"), (WorkerIdentity, "_poll")])
async def test_node_stops_when_its_task_dies(world, monkeypatch, task):
    fail_once(monkeypatch, *task, after_s=0)
    kind = WorkerIdentity if WorkerIdentity in task else Identity
    async with Node(identity=kind(world.credentials("a"), renewal=RenewalConfig())) as node:
        node.bus.shared(ClockCheck).calls_fail()
        await until(lambda: node.not_ready)
        with pytest.raises(AgentStopped, match="ZeroDivisionError"):
            await node.run()


@pytest.mark.parametrize(
    "task", [(ConnectionSupervisor, "_supervise"), (VoterSetFollower, "_run"), (Identity, "_report_expiries")]
)
async def test_task_without_state_starts_again(world, monkeypatch, task):
    monkeypatch.setattr("agentbus._concurrency._tasks.backoff_s", lambda *_: 0)
    calls = fail_once(monkeypatch, *task, after_s=0)
    async with world.node("a") as node:
        await until(lambda: len(calls) == 2)
        assert not node.not_ready


@pytest.mark.parametrize("task", [(StorageMonitor, "_run"), (GapFiller, "_check")])
async def test_task_that_watches_a_cluster_starts_again(monkeypatch, task):
    async def finish(self):
        pass

    monkeypatch.setattr("agentbus._concurrency._tasks.backoff_s", lambda *_: 0)
    monkeypatch.setattr(*task, finish)
    calls = fail_once(monkeypatch, *task, after_s=0)
    if StorageMonitor in task:
        StorageMonitor(None, SimpleNamespace(info={"cluster": "a", "jetstream": True}), None, None, None, None).start()
    else:
        filler = GapFiller(SimpleNamespace(wire=None), None, "log", (), 0, None)
        filler.begin("server")
        filler.receive(5, None)
    await until(lambda: len(calls) == 2)
