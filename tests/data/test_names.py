"""A budget belongs to a name: the owner's lease, and the asker's check."""

import asyncio
import shutil
from contextlib import suppress

import pytest

from agentbus import Node
from agentbus.data import Count, ListOwner, TableOwner, _ask, ask, overlap
from agentbus.data._codec import AskStatistic, DataOffer, DescribeData, NoisyNumbers
from agentbus.data._owner_folder import read_records
from agentbus.errors import AgentBusError, AgentStopped, Busy, ConfigurationError, NoResponders
from agentbus.storage.leases import _name_lease
from agentbus.storage.leases._leader_election import open_election_bucket
from agentbus.testing import Simulation
from harness.nats_server import NatsServer

from .owners import PATIENTS, terms


def new_owner(folder, state, kind="table"):
    (folder / "t.csv").write_text(PATIENTS)
    if kind == "list":
        return ListOwner(folder / "t.csv", column="id", askers=["institute"], most=9, folder=folder / state, new=True)
    return TableOwner(folder / "t.csv", terms(), folder=folder / state, new=True)


@pytest.mark.parametrize("kind", ["table", "list"])
def test_a_second_owner_does_not_start_and_a_stopped_owner_frees_the_name(tmp_path, kind):
    async def scenario(sim):
        old = await sim.node("old", agents={"north": new_owner(tmp_path, "old", kind)})
        with pytest.raises(AgentStopped, match="another owner is using the name 'north' on the node 'old'"):
            await sim.node("second", agents={"north": new_owner(tmp_path, "second", kind)})
        assert not (tmp_path / "second").exists()
        await old.stop()
        began_s = asyncio.get_running_loop().time()
        await sim.node("new", agents={"north": new_owner(tmp_path, "old", kind)})
        assert asyncio.get_running_loop().time() - began_s < 1

    Simulation(seed=1).run(scenario)


def test_an_owner_waits_for_the_lease_of_a_killed_owner(tmp_path):
    async def scenario(sim):
        await sim.node("north", agents=[new_owner(tmp_path, "state")])
        sim.crash("north")
        began_s = asyncio.get_running_loop().time()
        await sim.node("again", agents={"north": new_owner(tmp_path, "state")})
        assert 11 < asyncio.get_running_loop().time() - began_s < 14
        assert (await ask(await sim.node("institute"), Count(), epsilon=1, to="north")).owners == ["north"]

    Simulation(seed=1).run(scenario)


@pytest.mark.extended
@pytest.mark.parametrize("replaced", [False, True])
def test_an_owner_that_was_cut_off_continues_unless_another_owner_has_taken_its_name(tmp_path, replaced):
    async def scenario(sim):
        node = await sim.node("institute")
        await sim.node("old", agents={"north": new_owner(tmp_path, "old")})
        new = await sim.node("new")
        sim.partition(["old"], ["broker", "institute", "new"])
        await asyncio.sleep(20)
        if replaced:
            await new.add(new_owner(tmp_path, "new"), name="north")
        sim.heal()
        await asyncio.sleep(60)
        for number in range(1, 11):
            await ask(node, Count(), epsilon=number, to="north")
        if replaced:
            await new.stop()
            await asyncio.sleep(60)
            with pytest.raises(NoResponders):  # The old owner does not stand by.
                await ask(node, Count(), epsilon=1, to="north")

    Simulation(seed=1).run(scenario)
    assert len(read_records(tmp_path / "old")) == (0 if replaced else 10)


@pytest.mark.slow
async def test_an_owner_takes_its_lease_again_on_a_broker_that_has_lost_its_storage(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        owner = new_owner(tmp_path, "state")
        async with Node(server.url, name="north", agents=[owner]) as node:
            server.stop(kill=True)
            shutil.rmtree(tmp_path / "js")
            server.start()
            async with asyncio.timeout(60):
                while not await has_lease(node):  # noqa: ASYNC110 - the owner reports nothing
                    await asyncio.sleep(0.05)
            with pytest.raises(AgentStopped, match="another owner is using the name"):
                await Node(server.url, name="north", agents=[new_owner(tmp_path, "second")]).start()
            assert (await node.request(DescribeData(), DataOffer, to="north")).kind == "table"
    finally:
        server.stop(kill=True)


async def has_lease(node):
    with suppress(AgentBusError):
        return await (await open_election_bucket(node)).get("north.owner") is not None
    return False


def test_an_owner_answers_nothing_while_it_cannot_renew_its_lease(tmp_path):
    async def scenario(sim):
        node, owner = await sim.node("institute"), new_owner(tmp_path, "state")
        await sim.node("north", agents=[owner])
        owner._lease._election.leadership.end()  # The renewals stop, but questions still arrive.
        await asyncio.sleep(13)
        for request, reply in [(DescribeData(), DataOffer), (AskStatistic(kind="count", millionths=1), NoisyNumbers)]:
            with pytest.raises(Busy, match="does not hold the lease"):
                await node.request(request, reply, to="north")
        assert sum("cannot renew the lease" in entry["event"] for entry in sim.logs) == 1

    Simulation(seed=1).run(scenario)
    assert read_records(tmp_path / "state") == []


@pytest.mark.slow
async def test_without_storage_the_asker_refuses_two_owners_of_one_name(tmp_path, monkeypatch):
    monkeypatch.setattr(_ask, "LISTEN_S", 0.5)
    monkeypatch.setattr(_name_lease, "PROBE_S", 0.1)
    server = NatsServer(tmp_path, jetstream=False).start()
    one, two = (
        Node(
            server.url,
            name=name,
            agents={"north": new_owner(tmp_path, name), "bank": new_owner(tmp_path, f"{name}-list", "list")},
        )
        for name in ("one", "two")
    )
    try:
        async with one, Node(server.url, name="institute") as node:
            async with two:
                with pytest.raises(ConfigurationError, match="the same name 'north'"):
                    await ask(node, Count(), epsilon=1, to="north")
                with pytest.raises(ConfigurationError, match="the same name 'bank'"):
                    await overlap(node, ["1"], to="bank")
            assert not any(read_records(tmp_path / name) for name in ("one", "two", "one-list", "two-list"))
            assert (await ask(node, Count(), epsilon=1, to="north")).owners == ["north"]
    finally:
        server.stop(kill=True)
