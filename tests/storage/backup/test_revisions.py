"""A restored bucket never uses a revision again."""

import asyncio

import pytest

from agentbus import Node
from agentbus.entities._singletons._restoring import Rollback
from agentbus.errors import Conflict, StorageFailed
from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.storage import Bucket, Put
from agentbus.storage._revisions import KEY, Revisions
from agentbus.transports.nats._snapshots import call
from harness.waiting import until
from tests.runtime.singletons.till import PlainTill, Till, booked, pay

from .conftest import back_up, connected, restore, streams_of


async def erase(url, realm):
    async with connected(url) as transport:
        for name in await streams_of(url, realm):
            await call(transport, f"STREAM.DELETE.{name}")


@pytest.mark.parametrize("lost_by", ["the original", "an earlier restore"])
async def test_lost_revision_is_refused_after_the_bucket_has_had_as_many_writes(old, new, realm, file, lost_by):
    async with connected(old.url) as before, connected(new.url) as after:
        bucket = await Bucket.open(before, "seats", realm=realm)
        kept = await bucket.put("a", b"Ada")
        await back_up(old.url, realm, file)
        if lost_by == "an earlier restore":
            await restore(new.url, file)
            bucket = await Bucket.open(after, "seats", realm=realm)
        lost = await bucket.put("b", b"Grace")
        await erase(new.url, realm)
        await restore(new.url, file)
        bucket = await Bucket.open(after, "seats", realm=realm)
        first = await bucket.put("b", b"Alan")
        await bucket.put("c", b"Edsger")
        with pytest.raises(Conflict, match="restored from a backup"):
            await bucket.watch(after=lost).__aenter__()
        with pytest.raises(Conflict):
            await bucket.update("b", b"Grace again", lost)
        assert first > lost
        async with asyncio.timeout(60):
            for revision, expected in ((kept, b"Alan"), (first, b"Edsger")):
                async with bucket.watch(after=revision) as changes:
                    assert (await anext(changes)).value == expected


@pytest.mark.parametrize("has_agents", [False, True])
@pytest.mark.parametrize("lost_by", ["the original", "an earlier restore"])
async def test_bucket_that_the_backup_lacks_uses_no_lost_revision(old, new, realm, file, lost_by, has_agents):
    async with connected(old.url) as before, connected(new.url) as after:
        await Bucket.open(before, "other", realm=realm)
        if has_agents:
            await before.ensure_stream(seen_spec(realm, 1))
        await back_up(old.url, realm, file)
        if lost_by == "an earlier restore":
            await restore(new.url, file)
        bucket = await Bucket.open(before if lost_by == "the original" else after, "seats", realm=realm)
        lost = await bucket.put("a", b"Grace")
        await erase(new.url, realm)
        await restore(new.url, file)
        first = await (await Bucket.open(after, "seats", realm=realm)).create("a", b"Alan")
        assert first > lost
        bucket = await Bucket.open(after, "seats", realm=realm)
        with pytest.raises(Conflict, match="restored from a backup"):
            await bucket.watch(after=lost).__aenter__()
        with pytest.raises(Conflict):
            await bucket.update("a", b"Grace again", lost)
        assert await bucket.update("a", b"Edsger", first) == first + 1


async def test_bucket_of_a_restored_realm_keeps_its_revisions_in_the_next_restore(old, new, realm, file):
    async with connected(old.url) as first, connected(new.url) as second:
        await Bucket.open(first, "other", realm=realm)
        await back_up(old.url, realm, file)
        await restore(new.url, file)
        kept = await (await Bucket.open(second, "seats", realm=realm)).put("a", b"Ada")
        await back_up(new.url, realm, file)
        await erase(old.url, realm)
        await restore(old.url, file)
        bucket = await Bucket.open(first, "seats", realm=realm)
        assert await bucket.update("a", b"Alan", kept) > kept + 1


async def test_revisions_of_two_restores_work_in_every_method(old, new, realm, file):
    revisions = []
    for source, target in ((old, new), (new, old), (old, None)):
        async with connected(source.url) as transport:
            bucket = await Bucket.open(transport, "seats", realm=realm, history=8)
            revisions.append(await bucket.update("a", b"", revisions[-1] if revisions else 0))
            revisions.append((await bucket.commit([Put("b", b""), Put("a", b"", revisions[-1])]))[1])
            assert [entry.revision for entry in await bucket.history("a")] == revisions == sorted(revisions)
            assert [entry.revision for entry in await bucket.entries()] == [revisions[-1] - 1, revisions[-1]]
            async with bucket.watch("a") as changes:
                assert (await anext(changes)).revision == changes.revision == await bucket.revision("a")
        if target is not None:
            await back_up(source.url, realm, file)
            await erase(target.url, realm)
            await restore(target.url, file)


class OwnTill(PlainTill):
    checkpoint_bucket = "tills"


@pytest.mark.slow
async def test_checkpointed_agent_continues_and_is_rolled_back_in_a_restored_bucket(old, new, realm, file):
    async def book(url, till, number):
        async with Node(url, realm=realm) as node:
            await node.add(till, name="till")
            await pay(node, [number])
            await until(lambda: number in till.numbers)
        return till.numbers

    await book(old.url, OwnTill(), 1)
    await back_up(old.url, realm, file)
    await restore(new.url, file)
    assert await book(new.url, OwnTill(), 2) == [1, 2]
    async with Node(new.url, realm=realm) as node:
        rollback = Rollback(node.bus, await Bucket.open(node, "tills"), "till", node.streams.log)
        await rollback.read_current()
        await rollback.put_back(rollback.current)
    assert await book(new.url, OwnTill(), 3) == [1, 2, 3]


async def token_of_next_holder(url, realm, kind):
    async with Node(url, realm=realm, agents={"till": kind()}) as node:
        return (await booked(node)).token


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("kind", "is_in_backup"), [(Till, True), (Till, False), (OwnTill, True)])
async def test_fencing_token_exceeds_the_tokens_that_a_restore_has_lost(old, new, realm, file, kind, is_in_backup):
    async with connected(old.url) as transport:
        await Bucket.open(transport, "other", realm=realm)
    tokens = [await token_of_next_holder(old.url, realm, kind)] if is_in_backup else []
    await back_up(old.url, realm, file)
    tokens.append(await token_of_next_holder(old.url, realm, kind))
    for _ in range(2):
        await erase(new.url, realm)
        await restore(new.url, file)
        tokens += [await token_of_next_holder(new.url, realm, kind) for _ in range(2)]
    assert tokens == sorted(set(tokens))


def test_edited_offsets_stop_the_bucket():
    with pytest.raises(StorageFailed, match="is invalid"):
        Revisions.from_metadata("KV_shop_seats", {KEY: "edited"})
