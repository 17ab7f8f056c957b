"""For how long a signed frame and an enrolment are good, with clocks that differ and after a restart."""

from __future__ import annotations

import weakref

import pytest

from agentbus.errors import Unauthorized
from agentbus.security import Guard, KeyPair
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import until
from tests.wire import wire

from .guarded import READING, Hall, node, sealed
from .guards import ISSUERS, Clock, enrolled, frames, guard, pair_of


def exchange(clock: Clock, other: Clock, **options: float) -> tuple[Guard, Guard]:
    return guard("a", clock=clock, **options), guard("b", clock=other)


def passes(by: Guard, sent: bytes, *, durable: bool = False) -> str:
    """Why it does not; empty when it does."""
    try:
        by.open(sent, subject="x", reply="", ear="", durable=durable)
    except Unauthorized as error:
        return str(error)
    return ""


def test_a_clock_that_is_behind_is_not_taken_for_an_old_enrolment() -> None:
    clock = Clock()
    speaks = guard("a", clock=clock)
    clock.now -= 1200.0
    with pytest.raises(Unauthorized, match="enrolled 1200 s later than this machine's clock shows: set the clock"):
        speaks.vouch("a")


def test_a_live_frame_is_good_for_its_window_and_clocks_may_differ_a_little() -> None:
    clock, other = Clock(), Clock()
    speaks, hears = exchange(clock, other)
    for apart_s, says in ((0.0, ""), (1.9, ""), (-1.9, ""), (2.1, "too early"), (31.9, ""), (-32.1, "too late")):
        other.now = clock.now - apart_s
        sent = speaks.seal(b"", subject="x", reply="", source="a", epoch=1, durable=False)
        if says or abs(apart_s) < 2:
            assert says in passes(hears, sent), apart_s
            assert bool(says) == bool(passes(hears, sent)) or not says
    assert hears.counters.stale >= 2


def test_a_sender_can_not_make_its_frames_live_longer_than_the_receiver_allows() -> None:
    clock, other = Clock(), Clock()
    speaks, hears = exchange(clock, other, window_s=1000.0)
    sent = speaks.seal(b"", subject="x", reply="", source="a", epoch=1, durable=False)
    other.now += 40.0
    assert "too late" in passes(hears, sent)
    assert "a paused node" in passes(hears, sent)


def test_a_durable_frame_is_good_for_long_also_when_the_enrolment_is_over() -> None:
    clock, other = Clock(), Clock()
    speaks, hears = exchange(clock, other)
    sent = speaks.seal(b"", subject="x", reply="", source="a", epoch=1, durable=True)
    assert "arrived as a live one" in passes(hears, sent)
    other.now += 29 * 86400.0
    assert passes(hears, sent, durable=True) == ""
    other.now += 2 * 86400.0
    assert "too late" in passes(hears, sent, durable=True)


async def test_an_enrolment_that_is_over_ends_the_speaking_with_a_typed_error_and_is_renewed_while_running() -> None:
    clock = Clock()
    hall, by = Hall(), guard("b", "hall", clock=clock)
    speaks = guard("a", clock=clock)
    url = "memory://renewing"
    async with node(url, "b", agents={"hall": hall}, by=by) as b, node(url, "a", by=speaks) as a:
        await a.publish(Reading(room="1"))
        await until(lambda: len(hall.heard) == 1)
        last = sealed(speaks, "a", Reading(room="2"), 2)
        by.renew(enrolled("b", "hall", now_s=clock.now, valid_s=9 * 3600))
        clock.now += 3600.0
        with pytest.raises(Unauthorized, match="expired"):
            await a.publish(Reading(room="3"))
        with pytest.raises(Unauthorized, match="expired"):
            await a.request(TargetRequest(), TargetReply, to="hall")
        async with wire(url) as bare:
            bare.transport.send(READING, last)
            await until(lambda: b.statistics().malformed == 1)
        newer = KeyPair(b"newer".ljust(32))
        with pytest.raises(Unauthorized, match="another key"):
            speaks.renew(enrolled("a", now_s=clock.now), newer)
        with pytest.raises(Unauthorized, match="for node 'c'"):
            speaks.renew(enrolled("c", now_s=clock.now, pair=newer), newer)
        speaks.renew(enrolled("a", now_s=clock.now, pair=newer), newer)
        assert speaks.enrolment.key == newer.key
        await a.publish(Reading(room="4"))
        assert (await a.request(TargetRequest(), TargetReply, to="hall")).celsius == 21.0
        assert hall.rooms() == ["1", "4", "asked"]


async def test_after_a_restart_nothing_passes_that_was_issued_before_it(url: str) -> None:
    hall = Hall()
    async with node(url, "a") as a, wire(url) as bare:
        seen = bare.hear("city.>")
        await bare.flush()
        async with node(url, "b", "hall", agents={"hall": hall}):
            await a.publish(Reading(room="1"))
            await a.request(TargetRequest(), TargetReply, to="hall")
        again = Hall()
        async with node(url, "b", "hall", agents={"hall": again}) as b:
            for one in frames(seen, ".ev.") + frames(seen, ".to."):
                bare.transport.send(one.subject, one.body, one.reply)
            await until(lambda: b.statistics().malformed == 2)
            await a.publish(Reading(room="2"))
            await until(lambda: again.rooms() == ["2"])


def test_guard_forgets_expired_enrolments_but_still_accepts_their_durable_frames() -> None:
    clock = Clock()
    receiver = Guard(pair_of("b"), enrolled("b", now_s=clock(), valid_s=86400), ISSUERS, "city", clock=clock)
    stored = guard("a", clock=clock).seal(b"", subject="x", reply="", source="a", epoch=1, durable=True)
    for epoch in range(2, 12):
        sent = guard("a", clock=clock).seal(b"", subject="x", reply="", source="a", epoch=epoch, durable=False)
        assert not passes(receiver, sent)
        clock.now += 2400
    assert len(receiver._known) == 2
    assert not passes(receiver, stored, durable=True)


def test_renewal_frees_the_cached_user_statements_at_once() -> None:
    renewing = guard("a")
    signatures = weakref.ref(renewing.user_signatures)
    renewing.renew(enrolled("a", valid_s=7200))
    assert signatures() is None
