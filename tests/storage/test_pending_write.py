"""A write whose outcome is unknown is repeated under its id, and is stored at most once."""

import asyncio

import pytest

from agentbus.errors import ConfigurationError, Conflict, StorageFailed, StorageFull
from agentbus.storage import Bucket, Delete, Put
from agentbus.storage._pending_write import OutcomeUnknown
from agentbus.storage._store_access import pending_write
from agentbus.testing import Simulation


def simulated(scenario):
    async def run(sim):
        node = await sim.node("writer")
        await scenario(sim, await Bucket.open(node.transport, "seats", realm="agentbus", history=8, max_bytes=4000))

    Simulation(1).run(run)


async def send_unanswered(sim, write, *, stored):
    """Send a write that times out after 30 s. The broker stores it after 40 s, or never."""
    sim.storage_faults(late_write=float(stored), undecided=float(not stored), delay_s=(40, 40))
    with pytest.raises(StorageFailed) as failure:
        await write.send()
    assert failure.value.retryable
    assert write.undecided
    sim.storage_faults()


@pytest.mark.parametrize("stored", [True, False])
@pytest.mark.parametrize("expected", [0, None])
def test_a_repeated_write_is_stored_once(stored, expected):
    async def scenario(sim, bucket):
        write = pending_write(bucket, Put("a", b"Ada", expected))
        await send_unanswered(sim, write, stored=stored)
        assert await write.send() == await write.send() == (1,)
        assert not write.undecided
        assert [entry.value for entry in await bucket.history("a")] == [b"Ada"]

    simulated(scenario)


@pytest.mark.parametrize(
    "changes", [[Put("a", b"Ada", 0)], [Delete("a", 0)], [Put("b", b"Grace"), Put("a", b"Ada", 0), Put("c", b"")]]
)
@pytest.mark.parametrize("stored", [True, False])
def test_a_conditional_write_recognizes_itself_after_its_id_is_forgotten(changes, stored):
    async def scenario(sim, bucket):
        write = pending_write(bucket, *changes)
        await send_unanswered(sim, write, stored=stored)
        await sim.sleep(300)
        sim.storage_faults(stale_read=1.0)
        assert await write.send() == tuple(range(1, len(changes) + 1))
        assert len(await bucket.history("a")) == 1

    simulated(scenario)


def test_an_equal_value_of_another_writer_is_not_taken_for_the_own_write():
    async def scenario(sim, bucket):
        write = pending_write(bucket, Put("a", b"taken", 0))
        await send_unanswered(sim, write, stored=False)
        await bucket.create("a", b"taken")
        await sim.sleep(300)
        with pytest.raises(OutcomeUnknown):
            await write.send()
        assert not write.undecided

    simulated(scenario)


def test_an_unconditional_write_is_not_repeated_after_its_id_is_forgotten():
    async def scenario(sim, bucket):
        write = pending_write(bucket, Put("a", b"old"))
        await send_unanswered(sim, write, stored=True)
        await bucket.put("a", b"new")
        await sim.sleep(300)
        with pytest.raises(OutcomeUnknown, match="may or may not have been stored"):
            await write.send()
        assert [entry.value for entry in await bucket.history("a")] == [b"old", b"new"]

    simulated(scenario)


def test_a_put_with_a_long_timeout_ends_before_its_id_is_forgotten():
    async def scenario(sim, _):
        bucket = await Bucket.open((await sim.node("patient")).transport, "seats", realm="agentbus", timeout_s=600)
        sim.storage_faults(late_write=1.0, delay_s=(500, 500))
        began = sim.now()
        with pytest.raises(StorageFailed):
            await bucket.put("a", b"Ada")
        assert sim.now() - began < 120

    simulated(scenario)


def test_a_write_is_not_sent_again_after_its_call_has_ended():
    async def scenario(sim, bucket):
        sim.storage_faults(undecided=1.0, delay_s=(10, 10))
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5):
                await bucket.put("a", b"Ada")
        sim.storage_faults()
        await sim.sleep(60)
        await bucket.put("b", b"Grace")
        assert await bucket.keys() == ("b",)

    simulated(scenario)


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (Put("a", b"", 7), Conflict),
        (Put("a", bytes(3950)), StorageFailed),
        (Put("a", b"", ttl_s=0.5), ConfigurationError),
    ],
)
def test_a_refused_write_is_decided(change, error):
    async def scenario(sim, bucket):
        write = pending_write(bucket, change)
        with pytest.raises(error):
            await write.send()
        assert not write.undecided

    simulated(scenario)


def test_an_undecided_write_of_another_writer_is_no_conflict():
    async def scenario(sim, bucket):
        await send_unanswered(sim, pending_write(bucket, Put("a", b"Grace", 0)), stored=False)
        assert await bucket.create("a", b"Alan") == 1

    simulated(scenario)


def test_create_does_not_trust_a_stale_value():
    async def scenario(sim, bucket):
        await bucket.put("a", b"Ada")
        await sim.sleep(20)
        sim.storage_faults(stale_read=1.0)
        await bucket.delete("a")
        assert (await bucket.get("a", confirmed=False)).value == b"Ada"
        assert await bucket.get("a") is None
        assert await bucket.create("a", b"Alan") == 3

    simulated(scenario)


def test_a_confirmed_read_works_on_a_full_bucket_and_writes_nothing(play):
    async def scenario(world):
        link = await world.link()
        bucket = await Bucket.open(link, "seats", realm="agentbus", max_bytes=2000)
        await bucket.put("a", bytes(1500))
        with pytest.raises(StorageFull):
            await bucket.put("b", bytes(1500))
        assert (await bucket.get("a", confirmed=True)).revision == 1
        assert await bucket.get("b", confirmed=True) is None
        assert (await link.stream_state(bucket.stream)).last == 1

    play(scenario)


def test_a_custom_transport_without_confirmed_reads_is_trusted(play_in_memory):
    class Custom:
        def __init__(self, link):
            self.ensure_stream, self.store, self.last = link.ensure_stream, link.store, link.last

    async def scenario(world):
        bucket = await Bucket.open(Custom(await world.link()), "seats", realm="agentbus")
        await bucket.create("a", b"Ada")
        with pytest.raises(Conflict):
            await bucket.create("a", b"Alan")
        assert (await bucket.get("a")).value == b"Ada"

    play_in_memory(scenario)


@pytest.mark.parametrize("wrong", [{"late_write": 2.0}, {"stale_read": -0.1}, {"delay_s": (3.0, 1.0)}])
def test_invalid_faults_are_refused(wrong):
    async def scenario(sim, _):
        with pytest.raises(ConfigurationError, match=next(iter(wrong))):
            sim.storage_faults(**wrong)

    simulated(scenario)
