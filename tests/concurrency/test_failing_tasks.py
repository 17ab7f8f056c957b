"""When a task of the core fails unexpectedly, the failure is reported and the calls that wait for the task end."""

import asyncio
from types import SimpleNamespace

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, StringValue

from agentbus import Agent, Node, rpc
from agentbus.errors import Busy, Closed, DeadlineExceeded, RequestFailed, StorageFailed
from agentbus.messaging._pipeline._large_message_receiver import LargeMessageReceiver
from agentbus.runtime._lifecycle._singleton_runner import SingletonRunner
from agentbus.security._replay_claim_store import ClaimStore
from agentbus.storage.leases import Holder, Leases
from agentbus.storage.leases._leader_election import LeaderElection, open_election_bucket
from agentbus.testing import BackgroundFailed, Simulation
from tests.runtime.singletons.journal import start
from tests.runtime.singletons.till import Till, state_of


async def defect(*_):
    raise ZeroDivisionError("a defect")


def run_with_defect(scenario):
    with pytest.raises(BackgroundFailed, match=r"the task .* failed: ZeroDivisionError"):
        Simulation(seed=1).run(scenario)


async def candidate(sim):
    node = await sim.node("a")
    return LeaderElection(node, await open_election_bucket(node), "a.lease", "a")


@pytest.mark.parametrize(
    "wait", [LeaderElection.held, LeaderElection.unless_held, lambda each: each.stand_by(lambda: asyncio.sleep(0))]
)
def test_candidate_fails_with_the_task_of_its_lease(monkeypatch, wait):
    async def scenario(sim):
        with pytest.raises(StorageFailed, match="a defect"):
            await wait(await candidate(sim))

    monkeypatch.setattr(Leases, "ask", defect)
    run_with_defect(scenario)


def test_leader_stops_leading_when_nothing_renews_its_lease(monkeypatch):
    async def scenario(sim):
        election = await candidate(sim)
        await election.held()
        monkeypatch.setattr(Leases, "ask", defect)
        await election.lost()
        assert election.leadership.sure, "the leader must stop before another one can start"
        await election.end()

    run_with_defect(scenario)


def test_standby_that_can_never_take_over_is_shown_as_failed(monkeypatch):
    async def scenario(sim):
        await start(sim, "a", Till())
        standby = await start(sim, "b", Till())
        monkeypatch.setattr(Leases, "ask", defect)
        await sim.sleep(2)
        assert state_of(standby) == "failed"

    run_with_defect(scenario)


def test_singleton_whose_restart_task_fails_releases_its_lease(monkeypatch):
    async def scenario(sim):
        holder = await start(sim, "a", Till())
        standby = await start(sim, "b", Till())
        monkeypatch.setattr(SingletonRunner, "_restart", defect)
        holder._hosted.cells["till"]._end_term("a test")
        await sim.sleep(30)
        assert (state_of(holder), state_of(standby)) == ("failed", "running")

    run_with_defect(scenario)


def test_acquire_fails_at_once_with_the_error_of_its_judge():
    async def scenario(sim):
        bucket = await open_election_bucket(await sim.node("a"))
        async with Leases(bucket, Holder(name="a", epoch=1)) as first:
            await first.acquire("key")
            async with Leases(bucket, Holder(name="b", epoch=2), judge=lambda _: 1 / 0) as second, asyncio.timeout(1):
                with pytest.raises(DeadlineExceeded, match="ZeroDivisionError"):
                    await second.acquire("key")

    run_with_defect(scenario)


@pytest.mark.parametrize("callback", ["on_acquired", "on_lost"])
def test_lease_is_renewed_after_its_callback_has_failed(callback):
    async def scenario(sim):
        bucket = await open_election_bucket(await sim.node("a"))
        async with Leases(bucket, Holder(name="a", epoch=1), **{callback: lambda *_: 1 / 0}) as leases:
            await (await leases.acquire("key")).release()
            lease = await leases.acquire("key")
            await sim.sleep(60)
            assert lease.sure

    with pytest.raises(BackgroundFailed, match="a callback of the lease 'key' failed"):
        Simulation(seed=1).run(scenario)


def test_standby_stops_waiting_when_its_node_stops():
    async def scenario(sim):
        async with await candidate(sim) as leader:
            await leader.held()
            node = await sim.node("b")
            async with LeaderElection(node, await open_election_bucket(node), "a.lease", "b") as standby:
                waiting = asyncio.create_task(standby.stand_by(lambda: asyncio.sleep(0)))
                await sim.sleep(5)
                await node.stop()
                with pytest.raises(Closed, match="while it waited for the lease"):
                    await asyncio.wait_for(waiting, 10)

    Simulation(seed=1).run(scenario)


def test_key_works_again_after_the_task_of_its_lock_has_failed(monkeypatch):
    class Bank(Agent):
        @rpc(StringValue, StringValue, key=lambda request: request.value, key_scope="realm")
        async def book(self, request, ctx):
            return request

    async def scenario(sim):
        node, request = await sim.node("a", agents=[Bank()]), StringValue(value="ann")
        with monkeypatch.context() as patch:
            patch.setattr("agentbus.storage.leases._rpc_key_locks.wait_for_event", defect)
            with pytest.raises(Busy, match="a defect"):
                await node.request(request, StringValue)
        assert await node.request(request, StringValue) == request

    run_with_defect(scenario)


def test_deliveries_receive_an_error_when_their_claim_fails(monkeypatch):
    async def scenario(sim):
        node, verdicts = await sim.node("a"), []
        store = ClaimStore(node.transport, "default", node="a", writer="a", replicas=1)
        for number in range(3):
            store.judge("consumer", SimpleNamespace(page="page", number=number, then=verdicts.append))
        await sim.sleep(1)
        assert [type(verdict) for verdict in verdicts] == [StorageFailed] * 3

    monkeypatch.setattr(ClaimStore, "_attempt", defect)
    run_with_defect(scenario)


async def test_request_fails_with_the_task_that_fetches_its_reply(monkeypatch, tmp_path, caplog, url):
    class Archive(Agent):
        @rpc(StringValue, BytesValue)
        async def read(self, request, ctx):
            return BytesValue(value=bytes(ctx.transport.max_payload + 1))

    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    monkeypatch.setattr(LargeMessageReceiver, "fetch", defect)
    async with Node(url, agents=[Archive()], drain_s=0.1) as node:
        with pytest.raises(RequestFailed, match="a defect"):
            await node.request(StringValue(), BytesValue)
    assert "ZeroDivisionError" in caplog.text
