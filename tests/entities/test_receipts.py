"""A repeated request or event takes effect once."""

import asyncio

import pytest

from agentbus import on, rpc
from agentbus._lowlevel import with_request_id
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.entities import Entity
from agentbus.errors import Busy, DefinitionError, HandlerFailed, PayloadTooLarge, Refused, Unauthorized
from agentbus.middleware import dedupe
from agentbus.storage._bucket_reserve import using_reserve
from agentbus.storage._key_value_bucket import attach_bucket
from agentbus.users import NO_USER
from tests.security.realm.conftest import worlds  # noqa: F401

from .journal import Cancel, Journal, Lines, Note, Noted, Read, lines, published, simulated


class Counter(Entity):
    """Replies with the number of its key's requests, and with as many bytes as the request's text says."""

    state = Lines

    @rpc(Read, Lines, key="key")
    async def count(self, read, ctx):
        ctx.state.lines[:] = [str(int(ctx.state.lines[0]) + 1) if ctx.state.lines else "1"]
        return Lines(lines=[ctx.state.lines[0], "x" * int(read.text or 0)])

    @on(Cancel, key="key")
    async def delete(self, _, ctx):
        ctx.delete()


class Small(Counter):
    max_bytes = 128 << 10
    keep_receipts_s = 60


async def count(speaker, key="k", size=0, **options):
    return int((await lines(speaker, key, str(size), **options))[0])


async def start(sim, entity, **options):
    await sim.node("a", agents={"journal": entity}, **options)
    return await sim.node("web")


async def crash(sim):
    sim.crash("a")
    await sim.restart("a")
    await sim.sleep(3)


async def receipt_entries(node):
    bucket = await attach_bucket(node.transport, node.subjects.realm, "entity-journal")
    return await bucket.entries("receipts.*.>")


@simulated
async def test_request_gets_its_first_reply_concurrently_after_a_deletion_and_after_a_crash(sim):
    web = await start(sim, Counter())
    assert await asyncio.gather(*(count(web, id=name) for name in "aabab")) == [1, 1, 2, 1, 2]
    await web.publish(Cancel(key="k"), durable=True)
    assert await count(web, id="b") == 2
    await crash(sim)
    assert await count(await sim.node("other"), id="b") == 2
    assert await count(web) == 1


@simulated
async def test_request_that_changed_nothing_or_was_declined_keeps_its_result(sim):
    failing = {"declined": Refused, "broken": KeyError}
    web = await start(sim, Journal(failing))
    assert await lines(web, "k", id="read") == []
    with pytest.raises(HandlerFailed):
        await lines(web, "k", "broken", id="broken")
    with pytest.raises(Refused):
        await lines(with_request_id(web, "optional"), "k", "declined")
    for _ in range(2):
        with pytest.raises(Refused, match="declined"):
            await lines(web, "k", "declined", id="declined")
        failing.clear()
    assert await lines(web, "k", "broken", id="broken") == ["broken"]
    assert await lines(with_request_id(web, "optional"), "k", "declined") == ["broken", "declined"]
    assert await lines(web, "k", id="read") == []


@simulated
async def test_read_only_request_keeps_its_reply_only_for_an_explicit_id(sim):
    class Peeking(Counter):
        @rpc(Note, Lines, key="key", read_only=True)
        async def peek(self, _, ctx):
            return ctx.state

    web = await start(sim, Peeking())
    for current in "12":
        await count(web)
        assert (await web.request(Note(key="k"), Lines, id="a")).lines == ["1"]
        assert (await with_request_id(web, "b").request(Note(key="k"), Lines)).lines == [current]


@pytest.mark.slow
@simulated
async def test_id_belongs_to_one_key_one_client_and_one_content(sim):
    web = await start(sim, Counter())
    assert await count(web, id="a") == 1
    assert await count(UserSpeaker(web, NO_USER), id="a") == 2
    for key in map(str, range(32)):
        assert await count(web, key, id="a") == 1
    with pytest.raises(Refused, match="other content"):
        await count(web, size=1, id="a")
    assert await count(web, id="a") == 1
    assert [await count(with_request_id(web, "b"), size=size) for size in (0, 1, 0, 1)] == [3, 4, 3, 4]


@simulated
async def test_middleware_authorizes_a_repetition_but_changes_nothing(sim):
    def audit(handler):
        async def call(message, ctx):
            if ctx.sender != "web":
                raise Unauthorized("only web")
            ctx.state.lines.append("audit")
            return Lines(lines=[*(await handler(message, ctx)).lines, "signed"])

        return call

    web = await start(sim, Journal(), middleware=(audit,))
    assert [await lines(web, "k", "x", id="a") for _ in range(2)] == [["audit", "x", "signed"]] * 2
    with pytest.raises(Unauthorized):
        await lines(await sim.node("other"), "k", "x", id="a")
    assert await lines(web, "k") == ["audit", "x", "audit", "signed"]


@simulated
async def test_idempotency_key_follows_the_id_across_nodes_and_subjects(sim):
    keys = []

    class Failing(Journal):
        async def write(self, text, ctx):
            keys.append(ctx.idempotency_key)
            raise KeyError(text)

    web = await start(sim, Failing())
    for node, to, name in ((web, "journal", "a"), (await sim.node("other"), None, "a"), (web, "journal", "b")):
        with pytest.raises(HandlerFailed):
            await node.request(Read(key="k", text="x"), Lines, to=to, id=name)
    assert keys[0] == keys[1] != keys[2]


class Roomy(Counter):
    max_bytes = -1
    keep_receipts_s = 100


@pytest.mark.slow
@simulated
async def test_replies_that_fill_a_page_survive_a_crash(sim):
    web = await start(sim, Roomy())
    for _ in range(2):
        assert await asyncio.gather(*(count(web, size=500_000, id=name) for name in "12345678")) == [*range(1, 9)]
        await crash(sim)


@pytest.mark.parametrize(("required", "size"), [(True, 700_000), (False, 700_000)])
@simulated
async def test_repetition_gets_a_reply_that_is_larger_than_a_page(sim, required, size):
    web = await start(sim, Roomy())
    for _ in range(2):
        assert await lines(with_request_id(web, "a", required=required), "k", str(size)) == ["1", "x" * size]
        await crash(sim)


@pytest.mark.slow
@simulated
async def test_large_reply_is_renewed_and_expires_with_its_receipt(sim):
    web = await start(sim, Roomy())
    for _ in range(4):
        assert await count(with_request_id(web, "a"), size=700_000) == 1
        await sim.sleep(70)
    await sim.sleep(100)
    assert not await receipt_entries(web)


@simulated
async def test_repetition_whose_large_reply_is_gone_has_no_effect(sim):
    web = await start(sim, Roomy())
    await count(web, size=700_000, id="a")
    bucket = await attach_bucket(web.transport, web.subjects.realm, "entity-journal")
    await bucket.delete((await bucket.entries("receipts.*.reply.>"))[0].key)
    with pytest.raises(PayloadTooLarge, match="has taken effect"):
        await count(web, size=700_000, id="a")
    assert await count(web) == 2


@simulated
async def test_large_reply_without_room_has_no_effect_and_leaves_nothing(sim):
    class Tight(Counter):
        max_bytes = 1 << 20

    web = await start(sim, Tight())
    with pytest.raises(Busy, match="--max-bytes entity-journal="):
        await count(with_request_id(web, "a"), size=1_200_000)
    assert not await receipt_entries(web)
    assert await count(web) == 1


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("required", "keys"), [(True, 1), (False, 1), (False, 40)])
@simulated
async def test_full_bucket_refuses_new_ids_until_receipts_expire(sim, required, keys):
    async def send(number, size=1000):
        return await count(with_request_id(web, str(number), required=required), str(number % keys), size)

    web = await start(sim, Small())
    await sim.node("b", agents={"journal": Small()})
    await sim.sleep(3)
    results = []
    for first in range(0, 160, 20):
        results += await asyncio.gather(*map(send, range(first, first + 20)), return_exceptions=True)
    assert {type(each) for each in results} == {int, Busy}
    taken = [number for number, result in enumerate(results) if isinstance(result, int)]
    assert [await send(number) for number in taken] == [results[number] for number in taken]
    with pytest.raises(Busy, match="no receipt can be stored"):
        await send(200, 20_000)
    await sim.sleep(65)
    assert not await receipt_entries(web)
    assert await send(200, 20_000) == 1 + sum(number % keys == 0 for number in taken)


@pytest.mark.slow
@pytest.mark.parametrize("receipt", ["incoming", "dedupe", "outgoing"])
@simulated
async def test_event_waits_for_room_for_its_receipt(sim, receipt):
    class Tally(Small):
        @on(Note, key="key", middleware=(dedupe(),) if receipt == "dedupe" else ())
        async def note(self, _, ctx):
            ctx.state.lines[:] = [str(int(ctx.state.lines[0]) + 1)]
            if receipt == "outgoing":
                await ctx.publish(Noted(key="k", text="x"), durable=True, id="a")

        @rpc(Cancel, Lines, key="key", read_only=True)
        async def peek(self, _, ctx):
            return ctx.state

    web = await start(sim, Tally())
    await count(web)
    bucket = await attach_bucket(web.transport, web.subjects.realm, "entity-journal")
    with using_reserve():
        await bucket.put("filler", bytes(Small.max_bytes * 7 // 8))
    await sim.sleep(2)
    with pytest.raises(Busy):
        await count(web, size=1000, id="refused")
    await web.publish(Note(key="k"), durable=True, id="a" if receipt == "incoming" else None)
    await sim.sleep(5)
    assert (await web.request(Cancel(key="k"), Lines)).lines == ["1"]
    await bucket.delete("filler")
    await sim.sleep(3)
    assert (await web.request(Cancel(key="k"), Lines)).lines == ["2"]
    assert await receipt_entries(web)


@simulated
async def test_event_is_skipped_beyond_the_window_only_if_id_and_content_are_equal(sim):
    web = await start(sim, Journal())
    for name, text in (("a", "x"), ("a", "x"), ("a", "y"), ("b", "x"), ("a", "y")):
        sim.forget_message_ids()
        await web.publish(Note(key="k", text=text), durable=True, id=name)
        if name == "b":
            await lines(web, "k")
            await crash(sim)
    assert await lines(web, "k") == ["x", "y", "x"]


@simulated
async def test_dead_letter_leaves_no_receipt(sim):
    failing = {"x": ValueError}
    web = await start(sim, Journal(failing))
    await web.publish(Note(key="k", text="x"), durable=True, id="a")
    assert await lines(web, "k") == []
    failing.clear()
    [letter] = await web.dead_letters.ls()
    await web.dead_letters.retry(letter.number)
    assert await lines(web, "k") == ["x"]


@simulated
async def test_outgoing_event_is_skipped_only_if_id_and_content_were_committed(sim):
    errors = [KeyError()]

    class Naming(Journal):
        async def write(self, text, ctx):
            for _ in range(2):
                await ctx.publish(Noted(key=ctx.key, text=text), durable=True, id="same")
            if errors:
                raise errors.pop()

    web = await start(sim, Naming())
    with pytest.raises(HandlerFailed):
        await lines(web, "k", "x")
    for text in "xxy":
        await lines(web, "k", text)
    await crash(sim)
    await lines(web, "k", "y")
    assert await published(web) == {"k": ["x", "y"]}


@simulated
async def test_messages_without_ids_and_events_between_entities_leave_no_receipts(sim):
    class Echo(Journal):
        @on(Noted, key="key")
        async def echo(self, noted, ctx):
            ctx.state.lines.append("echo")

    web = await start(sim, Echo())
    await lines(web, "k", "x")
    assert await lines(web, "k") == ["x", "echo"]
    assert not await receipt_entries(web)


@pytest.mark.parametrize("seconds", [0, -1, float("nan"), float("inf"), "day", True])
def test_invalid_retention_is_refused(seconds):
    with pytest.raises(DefinitionError, match="keep_receipts_s"):
        type("Wrong", (Counter,), {"keep_receipts_s": seconds})


@pytest.mark.slow
async def test_receipts_with_identities_cover_large_messages_and_keep_publishers_apart(worlds):  # noqa: F811
    world = worlds(entities=("journal",))
    large = Read(key="k", text=" " * 2_000_000 + "0")
    async with world.enroller(), world.node("web") as web, world.node("other") as other:
        for sender in (web, other):
            async with world.node("a", {"journal": Counter()}, names=("journal",)):
                assert (await sender.request(large, Lines, to="journal", id="a", timeout_s=60)).lines[0] == "1"
                assert await lines(with_request_id(sender, "b"), "big", "3000000", timeout_s=60) == [
                    "1",
                    "x" * 3_000_000,
                ]
                await count(web, "deleted", timeout_s=60)
                await sender.publish(Cancel(key="deleted"), durable=True, id="a")
                assert await count(web, "deleted", timeout_s=60) == 1


@simulated
async def test_reused_id_publishes_events_with_new_ids(sim):
    seen = set()

    class Brief(Journal):
        keep_receipts_s = 2

        @on(Noted, key="key")
        async def noted(self, _, ctx):
            seen.add(ctx.message_id)

    web = await start(sim, Brief())
    for _ in range(2):
        await lines(web, "k", "x", id="lunch")
        await sim.sleep(4)
    assert len(seen) == 2


@simulated
async def test_victim_of_a_deadlock_can_repeat_its_id(sim):
    class Transfers(Journal):
        async def write(self, text, ctx):
            await asyncio.sleep(0.1)
            await lines(ctx, text)
            ctx.state.lines.append(text)

    web = await start(sim, Transfers())
    pairs = ("xy", "yx")
    results = await asyncio.gather(*(lines(web, *pair, id="t") for pair in pairs), return_exceptions=True)
    assert Refused in map(type, results)
    assert [await lines(web, *pair, id="t") for pair in pairs] == [["y"], ["x"]]


@simulated
async def test_retries_do_not_store_their_long_errors(sim):
    class Calling(Journal):
        async def write(self, text, ctx):
            assert ctx.idempotency_key
            raise Busy(text)

    page = "x" * 1900
    web = await start(sim, Calling())
    for _ in range(5):
        with pytest.raises(Busy, match=page):
            await lines(web, "k", page, id="retried")
    assert len(await receipt_entries(web)) == 1


@simulated
async def test_receipt_after_the_correction_of_a_clock_is_kept(sim):
    web = await start(sim, Counter())
    await count(web, id="before")
    asyncio.get_running_loop().epoch_s += 2 * 86400
    await sim.sleep(3)
    assert await count(web, id="after") == 2
    await crash(sim)
    assert await count(web, id="after") == 2
