"""Durable events that share a signature: each is verifiable alone, none can be altered, and copies are refused."""

import asyncio

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus.errors import Unauthorized
from agentbus.messaging._ports._batch_signing import BatchSigner
from agentbus.security import _shared_signatures
from agentbus.security._signed_frame_format import parsed
from agentbus.transports.nats import _batch_publisher
from examples.climate.v1.climate_pb2 import Alarm
from harness.waiting import until
from tests.wire import wire

from .guarded import Keeper, node
from .guards import Clock, guard
from .test_guard_durable import stored

LOG = "city.log.x"


def sealed_together(count):
    frames = [(b"event %d" % number, f"{LOG}.{number % 2}", "ab"[number % 3 == 0]) for number in range(count)]
    return frames, guard("a", "b").seal_all(frames, epoch=1)


def opened(by, sealed, subject, *, durable=True):
    return by.open(sealed, subject=subject, reply="", ear="", durable=durable)


def publish_all(sender, rooms, **options):
    return asyncio.gather(*(sender.publish(Alarm(room=str(room)), durable=True, **options) for room in rooms))


@pytest.mark.parametrize("count", [1, 2, 3, 7, 33, 64, 65, 130])
def test_each_frame_is_verifiable_alone_and_a_tree_is_verified_once(count, monkeypatch):
    frames, sealed = sealed_together(count)
    assert len({each[:64] for each in sealed}) == -(-count // 64)
    for (body, subject, source), each in zip(frames, sealed, strict=True):
        inner, facts = opened(guard("c"), each, subject)
        assert (inner, facts.source) == (body, source)
    checks, verified, reader = [], _shared_signatures.verified, guard("c")
    monkeypatch.setattr(_shared_signatures, "verified", lambda *given: checks.append(given) or verified(*given))
    for (body, subject, _), each in reversed(list(zip(frames, sealed, strict=True))):
        assert opened(reader, each, subject)[0] == body
    assert len(checks) == len({each[:64] for each in sealed if parsed(each)[0].proof})


@pytest.mark.parametrize("known", [False, True], ids=["first of its tree", "tree already verified"])
def test_no_byte_of_a_frame_can_be_changed_or_cut_off(known):
    frames, sealed = sealed_together(7)
    reader, subject, genuine = guard("c"), frames[2][1], sealed[2]
    for (_, where, _), each in zip(frames, sealed, strict=True) if known else ():
        opened(reader, each, where)
    altered = [genuine[:at] + bytes([genuine[at] ^ 4]) + genuine[at + 1 :] for at in range(len(genuine))]
    for wrong in (*altered, *(genuine[:at] for at in range(len(genuine))), genuine + b"x"):
        with pytest.raises(Unauthorized):
            opened(reader, wrong, subject)
    with pytest.raises(Unauthorized, match="altered"):
        opened(reader, genuine, frames[1][1])
    with pytest.raises(Unauthorized, match="arrived as a live one"):
        opened(reader, genuine, subject, durable=False)
    assert opened(reader, genuine, subject)[0] == frames[2][0]


def test_frames_of_one_stream_are_numbered_consecutively_across_trees():
    sender, reader, frames = guard("a"), guard("c"), [(b"event", LOG, "a")] * 70
    sealed = [*sender.seal_all(frames, epoch=1), *sender.seal_all(frames[:3], epoch=1)]
    assert [opened(reader, each, LOG)[1].number for each in sealed] == list(range(1, 74))


def test_a_header_that_was_checked_does_not_admit_an_altered_expired_or_live_frame():
    clock = Clock()
    first, second = guard("a", clock=clock).seal_all([(b"event", LOG, "a")] * 2, epoch=1)
    reader = guard("c", clock=clock)
    altered = [second[:at] + bytes([second[at] ^ 2]) + second[at + 1 :] for at in range(len(second))]
    for wrong in (*altered, *(second[:at] for at in range(len(second)))):
        opened(reader, first, LOG)
        with pytest.raises(Unauthorized):
            opened(reader, wrong, LOG)
    assert reader.counters.refused == 2 * len(second)
    opened(reader, first, LOG)
    with pytest.raises(Unauthorized, match="arrived as a live one"):
        opened(reader, second, LOG, durable=False)
    clock.now += 31 * 86400
    with pytest.raises(Unauthorized, match="too late"):
        opened(reader, second, LOG)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"timeout_s": 30.0}], ids=["plain", "with options"])
async def test_events_keep_their_order_and_are_handled_once_despite_retries_and_copies(url, options):
    keeper, by = Keeper("50"), guard("b", "keeper")
    async with node(url, "a", by=guard("a")) as a, wire(url) as bare:
        async with node(url, "b", agents={"keeper": keeper}, by=by):
            places = [*await publish_all(a, [0], **options), *await publish_all(a, range(1, 100), **options)]
            assert [(place.sequence, place.duplicate) for place in places] == [(n + 1, False) for n in range(100)]
            await until(lambda: len(keeper.kept) == 100)
            assert sorted(keeper.kept, key=lambda kept: kept[2]) == [("a", str(n), n + 1) for n in range(100)]
        copies = [await stored(bare.transport, sequence) for sequence in range(1, 101)]
        assert len({copy.body[2:66] for copy in copies}) == 3
        again, by = Keeper(), guard("b", "keeper")
        async with node(url, "b", agents={"keeper": again}, by=by):
            for place, copy in enumerate(copies[40:60]):
                await bare.transport.store(copy.subject, copy.body, message_id=f"copy-{place}")
            await until(lambda: by.counters.copies == 20)
        assert again.kept == []


async def test_a_repeated_event_is_not_logged_as_malformed(url):
    keeper, by = Keeper(), guard("b", "keeper")
    with capture_logs() as logs:
        async with node(url, "a") as a, node(url, "b", agents={"keeper": keeper}, by=by), wire(url) as bare:
            await publish_all(a, [0])
            copy = await stored(bare.transport, 1)
            await bare.transport.store(copy.subject, copy.body, message_id="copy")
            await until(lambda: by.counters.copies == 1)
    assert [entry["event"] for entry in logs if entry.get("subject") == copy.subject] == ["repeated event skipped"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("options", [{}, {"timeout_s": 30.0}], ids=["plain", "with options"])
async def test_events_of_a_burst_with_a_late_acknowledgement_are_no_duplicates(url, monkeypatch, signed, options):
    monkeypatch.setattr(_batch_publisher, "TOGETHER_S", 0.0)
    async with node(url, "a", by=guard("a")) if signed else Node(url) as a:
        places = [*await publish_all(a, [0])]
        for _ in range(3):
            places += await publish_all(a, range(20), **options)
    assert sorted((place.sequence, place.duplicate) for place in places) == [(n + 1, False) for n in range(61)]


async def test_no_event_is_lost_if_its_predictable_id_is_taken_or_other_nodes_write(url):
    keeper = Keeper()
    async with (
        node(url, "a", by=guard("a")) as a,
        node(url, "c", by=guard("c")) as c,
        node(url, "b", "keeper", agents={"keeper": keeper}),
        wire(url) as bare,
    ):
        for number in range(1, 40):
            await bare.transport.store("city.log.other", b"", message_id=f"a:{a._port().bus.epoch}:{number}")
        for start in (0, 100):
            both = await asyncio.gather(
                publish_all(a, range(start, start + 50)), publish_all(c, range(start + 50, start + 100))
            )
            assert len({place.sequence for places in both for place in places}) == 100
        await until(lambda: len(keeper.kept) == 200)
    assert sorted(map(int, keeper.rooms())) == list(range(200))


async def test_a_cancelled_event_does_not_disturb_its_batch_and_an_expired_identity_fails_all():
    keeper, clock, url = Keeper(), Clock(), "memory://shared-signatures"
    async with (
        node(url, "a", by=guard("a", clock=clock)) as a,
        node(url, "b", agents={"keeper": keeper}, by=guard("b", "keeper", clock=clock)),
    ):
        await publish_all(a, "0")
        tasks = [asyncio.create_task(a.publish(Alarm(room=room), durable=True)) for room in "123"]
        await asyncio.sleep(0)
        tasks[1].cancel()
        await asyncio.wait(tasks)
        await until(lambda: keeper.rooms() == ["0", "1", "3"])
        clock.now += 7200
        tasks = [a.publish(Alarm(room=room), durable=True) for room in "45"]
        assert [type(error) for error in await asyncio.gather(*tasks, return_exceptions=True)] == [Unauthorized] * 2


async def test_an_agent_that_may_not_sign_does_not_fail_the_events_of_other_agents():
    keeper, url = Keeper(), "memory://shared-signatures-refused"
    async with (
        node(url, "a", by=guard("a")) as a,
        node(url, "b", "keeper", agents={"keeper": keeper}),
    ):

        async def publish_under_a_lost_name():
            with pytest.raises(Unauthorized, match="may not send messages as 'lost'"):
                await a._port().bus.shared(BatchSigner).add(b"event", LOG, "lost", 1)

        await publish_all(a, "0")
        await asyncio.gather(publish_all(a, "12"), publish_under_a_lost_name(), publish_all(a, "3"))
        await until(lambda: len(keeper.kept) == 4)
    assert keeper.rooms() == list("0123")
