"""An audit log in a bucket keeps one history when writes are late or undecided, and when reads are stale."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from agentbus import AgentBusError, Node
from agentbus.errors import Closed, DeadlineExceeded, LedgerInvalid, StorageFailed
from agentbus.ledger import COSIGNATURE, Ed25519, InBucket, Key, Kind, Ledger, Log, Record, Witness
from agentbus.ledger._codec import read_record
from agentbus.ledger._log_store import FencedBucket
from agentbus.storage import Bucket, Put
from agentbus.testing import Simulation
from tests.storage.fault_seeds import SEEDS

LOG = Ed25519("example.org/log", bytes(32))
WITNESS = Ed25519("example.org/witness", bytes([1]) * 32)


def record(subject: str) -> Record:
    return Record(at_us=1, kind=Kind.DECIDED, agent="ada", type="office.rule", subject=subject)


def ledger(**witnesses: Key) -> Ledger:
    return Ledger(InBucket("log"), LOG, witnesses=witnesses, hear=False)


async def opened(node: Node, store: InBucket | None = None) -> Log:
    store = store or InBucket("log")
    await store.open(node.transport, "default")
    log = Log(store, LOG)
    await log.open()
    return log


@pytest.mark.parametrize("seed", SEEDS)
def test_a_log_keeps_each_acknowledged_record_once_and_goes_on(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        rng, numbers = sim.rng, count()
        acknowledged: dict[str, int | None] = {}

        async def start(role: str) -> tuple[str, Ledger | Witness]:
            while True:
                name = f"{role}-{next(numbers)}"
                agent = (
                    ledger(witness=Key.of(WITNESS, COSIGNATURE))
                    if role == "ledger"
                    else Witness(InBucket("witness"), WITNESS, logs=[Key.of(LOG)], new=True)
                )
                with suppress(AgentBusError):
                    await sim.node(name, agents={role: agent})
                    return name, agent

        async def append(writer: Ledger) -> None:
            subject = str(next(numbers))
            with suppress(Closed, DeadlineExceeded):
                acknowledged[subject] = await writer.append(record(subject))

        running = {role: await start(role) for role in ("witness", "ledger")}
        delay_s = (1.0, rng.choice([10.0, 60.0, 150.0]))
        sim.storage_faults(late_write=0.08, undecided=0.03, stale_read=0.5, delay_s=delay_s)
        appends: list[asyncio.Task[None]] = []
        for _ in range(8):
            writer, witness = running["ledger"][1], running["witness"][1]
            assert isinstance(writer, Ledger)
            assert isinstance(witness, Witness)
            appends += [asyncio.create_task(append(writer)) for _ in range(rng.randint(1, 3))]
            await sim.sleep(rng.choice([0.1, 1.5, 20.0]))
            assert writer.broken is None
            assert witness.evidence(LOG.name) == []
            if role := rng.choice(["ledger", "ledger", "witness", "", "", ""]):
                sim.crash(running[role][0])
                running[role] = await start(role)
            if role == "witness" and (cosigned := witness.held(LOG.name)):
                restarted = running[role][1]
                assert isinstance(restarted, Witness)
                assert size_of(restarted.held(LOG.name)) >= size_of(cosigned)
        sim.storage_faults()
        await asyncio.gather(*appends)
        await sim.sleep(delay_s[1])

        writer = running["ledger"][1]
        assert isinstance(writer, Ledger)
        last = acknowledged["last"] = await writer.append(record("last"))
        assert last is not None
        assert (await writer.cosigned(last)).checkpoint.size == last + 1
        await sim.stop(running["ledger"][0])
        log = await opened(await sim.node("auditor"))
        subjects = [read_record(entry).subject for entry in await log.sealed_records()]
        assert not log.mended
        appended = [subject for subject in subjects if subject]  # The other records mark the crashes.
        assert len(set(appended)) == len(appended)
        assert acknowledged.items() <= {subject: index for index, subject in enumerate(subjects)}.items()

    Simulation(seed, limit_s=20_000).run(scenario)


def size_of(note: bytes | None) -> int:
    return int(note.split(b"\n")[1]) if note else -1


@pytest.mark.parametrize("delay_s", [40.0, 200.0])
def test_a_late_append_is_stored_once_even_if_the_broker_has_forgotten_its_id(delay_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        log = await opened(node)
        sim.storage_faults(late_write=1.0, delay_s=(delay_s, delay_s))
        with pytest.raises(StorageFailed):
            await log.append([b"one"])
        sim.storage_faults(stale_read=1.0)
        await sim.sleep(delay_s + 130 * (delay_s > 100) - 29)
        await log.seal()  # The checkpoint's write finishes the append's write.
        assert [await log.append([b"one"]), await log.append([b"two"])] == [0, 1]
        assert await (await opened(node)).sealed_records() == [b"one", b"two"]

    Simulation(1).run(scenario)


def test_the_late_append_of_a_dead_writer_does_not_end_the_log_of_its_successor() -> None:
    async def scenario(sim: Simulation) -> None:
        first, second = ledger(), ledger()
        await sim.node("first", agents=[first])
        await first.append(record("one"))
        await sim.sleep(2)
        sim.storage_faults(late_write=1.0, delay_s=(10.0, 10.0))
        first.put(record("late"))
        await sim.sleep(0.1)
        sim.crash("first")
        sim.storage_faults()
        await sim.node("second", agents=[second])
        assert await second.append(record("next")) == 3  # Record 2 marks the crash.

    Simulation(1).run(scenario)


def test_a_log_is_opened_with_all_its_records_although_reads_are_stale() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        sim.storage_faults(stale_read=1.0)
        log = await opened(node)
        await log.append([b"one"])
        await log.seal()
        await log.append([b"two"])
        again = await opened(node)
        assert (again.size, again.checkpoint, again.mended) == (2, log.checkpoint, False)

    Simulation(1).run(scenario)


@pytest.mark.parametrize("store", [InBucket("log"), FencedBucket(InBucket("log"))], ids=["only writer", "clerk"])
def test_a_writer_leaves_no_gap_after_a_restore(store: InBucket) -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        log, bucket = await opened(node, store), await Bucket.open(node.transport, "log", realm="default")
        await log.append([b"saved"])
        backup = await bucket.entries()
        await log.append([b"lost"])
        await store.open(node.transport, "default")  # Opening the store for a download must not remove the fence.
        for key in await bucket.keys():
            await bucket.purge(key)
        await bucket.commit([Put(entry.key, entry.value) for entry in backup])
        with pytest.raises(LedgerInvalid, match="restored"):
            await log.append([b"after the gap"])
        with pytest.raises(LedgerInvalid, match="restored"):
            await log.seal()
        assert await (await opened(node)).sealed_records() == [b"saved"]

    Simulation(1).run(scenario)


def test_a_fenced_writer_stays_fenced_when_a_restore_brings_its_fence_back() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        old = await opened(node, FencedBucket(InBucket("log")))
        bucket = await Bucket.open(node.transport, "log", realm="default")
        (fence,) = await bucket.entries()
        await opened(node, FencedBucket(InBucket("log")))
        for _ in range(2):
            with pytest.raises(LedgerInvalid, match="taken over"):
                await old.append([b"late"])
            await bucket.put(fence.key, fence.value)

    Simulation(1).run(scenario)


def test_a_replaced_writer_cannot_reuse_the_number_of_a_record_that_has_left_the_journal() -> None:
    async def scenario(sim: Simulation) -> None:
        node = await sim.node("n")
        paused, active = await opened(node), await opened(node)
        await active.append([b"one"])
        await active.seal()
        with pytest.raises(LedgerInvalid, match="another process"):
            await paused.append([b"other"])

    Simulation(1).run(scenario)


def test_all_waiting_callers_learn_that_the_log_was_taken_over() -> None:
    async def scenario(sim: Simulation) -> None:
        writer = ledger()
        node = await sim.node("n", agents=[writer])
        await (await opened(node)).append([b"other"])
        calls = [writer.append(record(str(number))) for number in range(writer.config.batch + 1)]
        errors = await asyncio.gather(*calls, writer.durable(), return_exceptions=True)
        assert {type(error) for error in errors} == {LedgerInvalid}

    Simulation(1).run(scenario)


def test_a_ledger_stops_soon_although_its_store_does_not_answer() -> None:
    async def scenario(sim: Simulation) -> None:
        writer = ledger()
        await sim.node("n", agents=[writer])
        await writer.append(record("one"))
        sim.storage_faults(undecided=1.0, delay_s=(100.0, 100.0))
        began_s = sim.now()
        await sim.stop("n")
        assert sim.now() - began_s <= 15, "the last save may wait for an election"

    Simulation(1).run(scenario)


def test_a_waiting_append_fails_when_the_node_stops_during_an_outage() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[writer := ledger()])
        sim.storage_faults(undecided=1.0, delay_s=(600, 600))
        appends = []
        for subject in ("in the batch", "in the queue"):
            appends.append(asyncio.create_task(writer.append(record(subject))))
            await sim.sleep(0.1)
        await sim.stop("host")
        for append in appends:
            with pytest.raises(Closed, match="may not have been written"):
                await append
        await sim.sleep(2)  # the last attempt notices that the connection is closed

    Simulation(1).run(scenario)
