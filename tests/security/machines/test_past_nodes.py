"""A register that holds the records of many past nodes."""

import asyncio
from contextlib import suppress

import pytest

from agentbus.security.realm._operator_records import local_replica
from agentbus.security.realm._register_records import NodeRecord, assembled
from agentbus.security.realm._register_stream import PARALLEL_READS, RegisterStream, register_spec
from agentbus.security.realm._registry_file import RegistryFile
from agentbus.testing import Simulation
from bench.growth.past_nodes import past_record
from harness.machine_fleet import Fleet

ROUND_TRIP_S = 0.1
NAMES = [f"past-{number}" for number in range(3 * PARALLEL_READS)]


@pytest.fixture(scope="module")
def realm(tmp_path_factory):
    fleet = Fleet(tmp_path_factory.mktemp("past"))
    fleet.by_hand("model")
    return fleet.realm


async def distant_register(sim, replica, names):
    """Store a record for each name. A repeated name leaves a gap, as a renewal does."""
    transport = (await sim.node("reader")).transport
    await transport.ensure_stream(register_spec("plant", 1))
    model = replica.nodes()["model"]
    for number, name in enumerate(names):
        await transport.store(f"plant.register.node.{name}", past_record(model, name), message_id=str(number))
    sim.link(delay_s=(ROUND_TRIP_S, ROUND_TRIP_S))  # A simulated read is delayed once.
    return transport


@pytest.mark.parametrize(
    "names",
    [NAMES, NAMES + NAMES[:1] * 1000, [name for name in NAMES for _ in range(3)]],
    ids=["no gaps", "one long gap", "many gaps"],
)
def test_register_is_read_completely_in_few_round_trips(realm, names):
    replica = local_replica(realm)

    async def scenario(sim):
        transport = await distant_register(sim, replica, names)
        began_s = sim.now()
        await RegisterStream(replica).read(transport)
        assert ROUND_TRIP_S < sim.now() - began_s < 10 * ROUND_TRIP_S

    Simulation(1).run(scenario)
    assert replica.nodes().keys() >= set(NAMES)


def test_interrupted_reads_keep_their_progress_and_skip_no_record(realm):
    replica = local_replica(realm)

    async def scenario(sim):
        transport = await distant_register(sim, replica, NAMES)
        stream = RegisterStream(replica)
        counts = []
        for _ in range(5):
            with suppress(TimeoutError):
                await asyncio.wait_for(stream.read(transport), 2.5 * ROUND_TRIP_S)
            counts.append(len(replica.nodes()))
        assert counts[0] < counts[1] < counts[-1]

    Simulation(1).run(scenario)
    assert replica.nodes().keys() >= set(NAMES)


@pytest.mark.parametrize("keys", [">", "node.>"])
def test_read_finds_the_records_that_are_renewed_meanwhile_and_ends_despite_further_renewals(realm, keys):
    replica = local_replica(realm)
    model = replica.nodes()["model"]

    async def scenario(sim):
        transport = await distant_register(sim, replica, NAMES)
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(RegisterStream(replica, keys).read(transport))
            for name in NAMES[:60]:
                subject = f"plant.register.node.{name}"
                tasks.create_task(transport.store(subject, past_record(model, name), message_id=name))
                await asyncio.sleep(ROUND_TRIP_S / 4)
            assert reading.done()

    Simulation(1).run(scenario)
    assert set(NAMES) - replica.nodes().keys() == set()


def test_operator_stores_its_records_without_reading_the_past_nodes(realm):
    replica = local_replica(realm)

    async def scenario(sim):
        transport = await distant_register(sim, replica, NAMES)
        stream = RegisterStream(replica, "operator.>")
        await stream.read(transport)
        await stream.write_missing(transport, replica.nodes()["model"].bound_s)

    Simulation(1).run(scenario)
    assert not replica.unstored()
    assert replica.nodes().keys() & set(NAMES) == {NAMES[-1]}


def test_quota_entries_of_many_nodes_are_sorted_only_once():
    comparisons = 0

    class CountedTime(float):
        def __lt__(self, other):
            nonlocal comparisons
            comparisons += 1
            return float(self) < float(other)

    entries = [(CountedTime(-number), b"key") for number in range(200)]
    register = assembled(NodeRecord(entries=RegistryFile(quotas=[{b"": [entry]}])) for entry in entries)
    assert register.quotas == [{b"": entries[::-1]}]
    assert comparisons < 10 * len(entries)
