"""A journal has one owner and one writer, and is never used if it is incomplete."""

import asyncio

import pytest

from agentbus._turns import _journal_writer
from agentbus._turns._codec import FORMAT, HEAD, TurnRecord, decode, encode
from agentbus._turns._journal_feed import JournalFeeds
from agentbus._turns._journal_reader import JournalReader
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_values import delete_values
from agentbus._turns._journal_writer import TurnJournal, key_of
from agentbus._turns._machine import PartEntry, StepId, StepStarted, TurnClaimed, TurnEnded
from agentbus._turns._replay_state import ReplayState
from agentbus._turns._turn_lookup import find_turn
from agentbus.errors import CheckpointInvalid, ConfigurationError, Conflict, PayloadTooLarge
from agentbus.messaging._encoding._caller_scope import ANY_CLIENT, CallerScope
from agentbus.storage.turns import TurnNotFound
from agentbus.storage.turns._model import TurnLost
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall
from tests.storage.turns.earlier_journals import pretend_migration, store_chosen_journal
from tests.storage.turns.world import Part

KEY = key_of("clerk", "t")
CLAIM = TurnClaimed("event", "a")
ANN, BOB = CallerScope("ann"), CallerScope("bob")


def part(text):
    return PartEntry(Part(text=text).SerializeToString())


async def journal_with(sim, *entries):
    """Return a node, its bucket, and the journal of the turn "t", which has one value for each entry."""
    node = await sim.node("a")
    bucket = await node.bus.shared(JournalStore).bucket()
    await (journal := TurnJournal(bucket, KEY, "t")).begin()
    for number, entry in enumerate(entries, 1):
        await bucket.create(f"{KEY}.{number}", HEAD + encode(entry))
    return node, bucket, journal


def reader_of(node, bucket, **options):
    return JournalReader(node.bus.shared(JournalFeeds), bucket, "t", Part, agent="clerk", **options)


def test_a_replay_restarts_only_a_step_whose_parts_were_read():
    replay, step = ReplayState(), StepId("words", 0)
    replay.read(StepStarted(step))
    assert not replay.begin(step)
    replay.read(part("x"))
    assert not replay.begin(StepId("other", 0))
    assert replay.begin(step)


@pytest.mark.parametrize("entries", [[CLAIM, TurnEnded()], [TurnClaimed("another event", "b"), CLAIM]])
@simulated
async def test_a_turn_that_has_ended_or_belongs_to_another_event_cannot_be_claimed(sim, entries):
    _, _, journal = await journal_with(sim, *entries)
    assert await journal.take(CLAIM, first=True) is None


@simulated
async def test_a_removed_turn_can_be_requested_again_but_neither_claimed_nor_cancelled(sim):
    node, _, journal = await journal_with(sim, TurnEnded())
    await journal.read()
    await journal.remove()
    assert await journal.take(CLAIM, first=False) is None
    for use in (
        journal.cancel,
        lambda: node.cancel("t"),
        lambda: node.turn_state("t", Part),
    ):
        with pytest.raises(TurnNotFound):
            await use()
    await journal.begin()
    assert await asyncio.wait_for(journal.take(CLAIM, first=True), 1)


@simulated
async def test_cancelling_a_turn_that_has_ended_writes_nothing(sim):
    _, bucket, journal = await journal_with(sim, TurnEnded())
    await journal.cancel()
    assert await bucket.get(f"{KEY}.2") is None


@simulated
async def test_a_journal_with_a_gap_is_neither_replayed_nor_read(sim):
    node, bucket, journal = await journal_with(sim, part("x"), part("y"))
    await node.transport.purge(f"KV_{node.subjects.realm}_checkpoints", ">", before=await bucket.revision(f"{KEY}.2"))
    with pytest.raises(CheckpointInvalid, match="incomplete"):
        await journal.read()
    async with reader_of(node, bucket) as reader:
        with pytest.raises(TurnNotFound):
            await reader.next()


@simulated
async def test_a_journal_that_is_removed_during_an_inspection_is_not_shown_in_part(sim):
    node, bucket, _ = await journal_with(sim, part("x"))
    listing = HeldCall(bucket, "get", lambda key: key == f"{KEY}.0")
    inspection = asyncio.create_task(node.turn_state("t", Part))
    await listing.reached()
    await bucket.delete(f"{KEY}.0")
    listing.release()
    with pytest.raises(TurnNotFound):
        await inspection


@simulated
async def test_a_reader_ignores_the_journal_of_another_agent_and_stops_at_a_deletion(sim):
    node, bucket, _ = await journal_with(sim)
    async with reader_of(node, bucket) as reader:
        for agent in ("other", "clerk"):
            await bucket.create(f"{key_of(agent, 't')}.1", HEAD + encode(part(agent)))
        assert (await reader.next()).text == "clerk"
        await delete_values(bucket, KEY, 2)
        with pytest.raises(TurnNotFound):
            await reader.next()


@simulated
async def test_a_reader_confirms_that_a_turn_is_missing(sim):
    node, bucket, _ = await journal_with(sim, part("x"))

    async def stale(*_, **__):
        return None

    node.transport.last = stale
    async with reader_of(node, bucket, begun_s=1) as reader:
        assert (await reader.next()).text == "x"


@simulated
async def test_following_from_a_negative_part_is_refused(sim):
    with pytest.raises(ConfigurationError, match="after=-1"):
        (await sim.node("a")).follow("t", Part, after=-1)


@simulated
async def test_a_journal_refuses_too_much_data_but_never_its_end(sim, monkeypatch):
    _, bucket, journal = await journal_with(sim)
    await journal.take(CLAIM, first=True)
    with pytest.raises(PayloadTooLarge, match="a journal entry takes at most"):
        journal.add(PartEntry(bytes(bucket.max_value)))
    for _ in range(3):
        journal.add(PartEntry(bytes(bucket.max_value // 2)))
    monkeypatch.setattr(_journal_writer, "LARGEST", bucket.max_value)
    with pytest.raises(PayloadTooLarge, match="its journal would have more"):
        journal.add(part("x"))
    journal.add(TurnEnded())
    journal.close()
    await journal.write()
    assert (await journal.read()).ended == TurnEnded()


@pytest.mark.parametrize("silent_s", [0.2, 3])
@simulated
async def test_a_writer_that_was_replaced_confirms_and_stores_nothing(sim, silent_s):
    _, bucket, journal = await journal_with(sim)
    await journal.take(CLAIM, first=True)
    writing = asyncio.create_task(journal.write())
    await TurnJournal(bucket, KEY, "t").take(CLAIM, first=False)
    await sim.sleep(silent_s)
    assert writing.done() == (silent_s > _journal_writer.LOOK_S)
    with pytest.raises(TurnLost):
        await asyncio.wait_for(journal.confirm(), 1)
    journal.add(part("x"))
    with pytest.raises(TurnLost):
        await asyncio.wait_for(journal.stored(), 1)
    assert isinstance(writing.exception(), TurnLost)


@simulated
async def test_a_caller_never_gets_the_earlier_turn_of_another_caller(sim, monkeypatch):
    pretend_migration(monkeypatch)
    node, bucket, _ = await journal_with(sim)
    shared = f"id {ANY_CLIENT}"
    for turn, owner in (("id", "bob"), ("id ann", "bob"), (shared, ANY_CLIENT), ("open", "")):
        await store_chosen_journal(node, "clerk", turn, owner)
    for turn in ("id", "open", "t"):
        assert await find_turn(node.bus, bucket, turn, ANN) is None
    await store_chosen_journal(node, "clerk", "id ann ann", "ann")
    from_earlier_release = CallerScope("eve", (ANY_CLIENT,), is_client=True)
    found = [await find_turn(node.bus, bucket, "id", each) for each in (ANN, BOB, from_earlier_release, CallerScope())]
    assert [each.id for each in found] == ["id ann ann", "id", shared, "id"]


@simulated
async def test_a_journal_that_expires_while_it_is_requested_again_is_created(sim):
    _, bucket, _ = await journal_with(sim)
    HeldCall(bucket, "create").release(Conflict("the key existed a moment ago"))
    journal = TurnJournal(bucket, key_of("clerk", "new"), "new")
    assert await journal.begin()
    assert await journal.exists()


@simulated
async def test_a_stale_listing_does_not_hide_the_agent_of_a_turn(sim):
    node, bucket, _ = await journal_with(sim)
    sim.storage_faults(stale_read=1.0)
    assert not await bucket.entries(f"{KEY}.0")
    assert (await find_turn(node.bus, bucket, "t", CallerScope())).agent == "clerk"


def test_a_journal_of_a_newer_format_is_refused():
    with pytest.raises(CheckpointInvalid, match="Use the newest release"):
        decode(TurnRecord(format=FORMAT + 1).SerializeToString(), "turn t")
