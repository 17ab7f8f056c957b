"""The guard on nodes: all that is said is signed, and what was replayed, moved or altered is refused.

These tests check a guarantee of SECURITY.md (T12, T16, ASI07): altered, redirected, reflected and replayed frames are
refused.
"""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus import Agent, Context, on
from agentbus.errors import Unauthorized
from agentbus.messaging._encoding._serialization import SEALED
from agentbus.security import _frame_signing_guard as guard_module
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Alarm, Reading, TargetReply, TargetRequest
from harness.waiting import turns, until
from tests.wire import wire

from .guarded import ASK, READING, Hall, Keeper, node, sealed
from .guards import frames, guard


async def test_all_that_is_said_between_guarded_nodes_is_signed_and_heard(url: str) -> None:
    hall = Hall()
    async with (
        node(url, "b", "hall", agents={"hall": hall}) as b,
        node(url, "a", "attic-*") as a,
        wire(url) as bare,
    ):
        seen = bare.hear("city.>")
        await bare.flush()
        await a.publish(Reading(room="1"))
        await a.publish(Reading(room="2"), topic="floor")
        await a.publish(Reading(room="3"), spread=True)
        await a.send(Reading(room="4"), to="hall")
        assert (await a.request(TargetRequest(), TargetReply, to="hall")).celsius == 21.0
        assert (await a.request(TargetRequest(), TargetReply)).celsius == 21.0
        gathered = await a.gather(TargetRequest(), TargetReply, at_most=1)
        assert [reply.sender for reply in gathered] == ["hall"]
        assert (await a.delegate(TargetRequest(), TargetReply)).celsius == 21.0
        await until(lambda: len(hall.heard) == 8)
        assert {sender for sender, _, _ in hall.heard} == {"a"}
        assert all(delivery and delivery.number and not delivery.sequence for _, _, delivery in hall.heard)
        await bare.flush()
        assert len(seen) >= 12
        messages = [one for one in seen if not one.subject.startswith("city.history.")]  # guarded by permissions
        assert all(one.body[:2] == SEALED for one in messages), "answers, bids, awards and rejections too"
        assert a.statistics().malformed == b.statistics().malformed == 0


async def test_gaps_and_inversions_are_shown_in_the_delivery(url: str) -> None:
    hall, sender = Hall(), guard("a")
    async with node(url, "b", "hall", agents={"hall": hall}, by=(by := guard("b", "hall"))), wire(url) as bare:
        made = [sealed(sender, "a", Reading(room=str(number)), number) for number in range(6)]
        for number in (0, 1, 4, 3, 5):
            bare.transport.send(READING, made[number])
        await until(lambda: len(hall.heard) == 5)
        shown = [
            (room, delivery.number, delivery.skipped, delivery.late) for _, room, delivery in hall.heard if delivery
        ]
        assert shown == [
            ("0", 1, 0, False),
            ("1", 2, 0, False),
            ("4", 5, 2, False),
            ("3", 4, 0, True),
            ("5", 6, 0, False),
        ]
        assert (by.counters.skipped, by.counters.late) == (2, 1)


async def test_replays_and_what_was_moved_or_altered_are_refused_and_counted(url: str) -> None:
    hall, by = Hall(), guard("b", "hall")
    async with node(url, "b", agents={"hall": hall}, by=by) as b, node(url, "a") as a, wire(url) as bare:
        seen = bare.hear("city.>")
        await bare.flush()
        await a.publish(Reading(room="once"))
        await a.request(TargetRequest(), TargetReply, to="hall")
        await bare.flush()
        event, question = frames(seen, ".ev.")[0], frames(seen, ".to.")[0]
        again = [
            (event.subject, event.body, ""),
            (event.subject + ".attic", event.body, ""),
            ("city.to.hall.examples-climate-v1-Reading", event.body, ""),
            (event.subject, event.body[:-1] + bytes([event.body[-1] ^ 1]), ""),
            (event.subject, event.body, question.reply),
            (question.subject, question.body, question.reply),
            (question.subject, question.body, "city.in.c.1_1_1"),
            (question.subject, question.body, ""),
            (event.subject, b"\0\2", ""),
        ]
        await bare.flush()
        answered = len(frames(seen, ".in."))
        for subject, body, reply in again:
            bare.transport.send(subject, body, reply)
        await until(lambda: b.statistics().malformed == len(again))
        assert by.counters.refused == len(again)
        assert by.counters.replayed == 2
        assert by.counters.forged == 7
        assert hall.rooms() == ["once", "asked"]
        await bare.flush()
        assert len(frames(seen, ".in.")) == answered, "a copy of a request is not answered"


def test_an_answer_goes_to_who_has_asked_and_to_nobody_else() -> None:
    by, spy, reply = guard("b", "hall"), guard("c", "spy"), "city.in.a.1_1_1"
    for inbox, another in ((reply, True), ("city.in.c.1_1_1", False)):
        sent = spy.seal(b"body", subject=ASK, reply=inbox, source="spy", epoch=1, durable=False)
        if another:
            with pytest.raises(Unauthorized, match="not in its own inbox"):
                by.open(sent, subject=ASK, reply=inbox, ear="", durable=False)
        else:
            assert by.open(sent, subject=ASK, reply=inbox, ear="", durable=False)[0] == b"body"
    assert by.counters.strangers == 1


class Ears(Agent):
    """Hears the same events by several patterns and groups."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    @on(Reading)
    async def all_of_them(self, reading: Reading, ctx: Context) -> None:
        self.heard.append("all")

    @on(Reading, topic="floor.*")
    async def by_topic(self, reading: Reading, ctx: Context) -> None:
        self.heard.append("topic")

    @on(Reading, queue="one")
    async def first_group(self, reading: Reading, ctx: Context) -> None:
        self.heard.append("one")

    @on(Reading, queue="two")
    async def second_group(self, reading: Reading, ctx: Context) -> None:
        self.heard.append("two")


async def test_each_pattern_and_group_of_a_node_hears_a_frame_once(url: str) -> None:
    ears = Ears()
    async with node(url, "b", "ears", agents={"ears": ears}) as b, node(url, "a") as a, wire(url) as bare:
        seen = bare.hear("city.ev.>")
        await bare.flush()
        await a.publish(Reading(), topic="floor.1")
        await until(lambda: len(ears.heard) == 4)
        assert sorted(ears.heard) == ["all", "one", "topic", "two"]
        await until(lambda: seen)
        bare.transport.send(seen[0].subject, seen[0].body)
        await until(lambda: b.statistics().malformed == 4)
        assert len(ears.heard) == 4


@pytest.mark.parametrize("seed", [1, 2])
def test_honest_frames_are_never_refused_however_late_and_no_copy_passes(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        def clock() -> float:
            return 946_684_800.0 + sim.now()

        hall, keeper = Hall(), Keeper("3", "4", "5")
        guards = {name: guard(name, "hall", "keeper", clock=clock) for name in ("a", "b")}
        await sim.node("b", realm="city", guard=guards["b"], agents={"hall": hall, "keeper": keeper})
        a = await sim.node("a", realm="city", guard=guards["a"])
        sim.link(delay_s=(0.0, 0.05), reorder=0.3)
        for number in range(150):
            await a.publish(Reading(room=str(number)), spread=True)
            await sim.sleep(0.002)
        await sim.until(lambda: len(hall.heard) == 150)
        assert guards["b"].counters.late > 10
        for number in range(30):
            await a.publish(Alarm(room=str(number)), durable=True)
        await sim.until(lambda: len(keeper.kept) == 30)
        assert guards["b"].counters.refused == guards["a"].counters.refused == 0
        sim.link(delay_s=(0.0, 0.05), reorder=0.3, duplicate=0.5)
        for number in range(100):
            await a.publish(Reading(room=f"twice-{number}"), spread=True)
            await sim.sleep(0.002)
        await sim.sleep(1.0)
        assert sorted(hall.rooms()[150:]) == sorted(f"twice-{number}" for number in range(100))
        assert guards["b"].counters.replayed > 20

    Simulation(seed=seed).run(scenario)


async def test_a_message_leaves_room_for_its_seal() -> None:
    async with node("memory://large", "a") as a:
        largest = a.transport.max_payload - a.bus.guard.overhead - 400  # type: ignore[union-attr]
        await a.publish(Reading(room="x" * largest))
        await turns()
        assert a.statistics().lost == 0
        assert a.statistics().frames_sent == 1


@given(st.binary(max_size=500))
def test_bytes_of_chance_are_refused_and_nothing_else_happens(body: bytes) -> None:
    by = guard("b")
    with pytest.raises(Unauthorized):
        by.open(body, subject="x", reply="", ear="", durable=False)
    assert by.counters.refused == 1


@pytest.mark.parametrize(("subject", "reply"), [("x" * 70_000, ""), ("x", "city.in.a." + "y" * 70_000), ("\ud800", "")])
def test_subjects_that_have_no_bytes_are_refused(subject: str, reply: str) -> None:
    speaks, by = guard("a"), guard("b")
    with pytest.raises(Unauthorized, match="subject"):
        speaks.seal(b"", subject=subject, reply=reply, source="a", epoch=1, durable=False)
    sent = speaks.seal(b"", subject="x", reply="", source="a", epoch=1, durable=False)
    with pytest.raises(Unauthorized, match="subject"):
        by.open(sent, subject=subject, reply=reply, ear="", durable=False)
    assert by.counters.forged == 1


def test_a_sender_forgets_its_oldest_streams_and_counts_on_above_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard_module, "STREAMS", 4)
    speaks, hears = guard("a"), guard("b")
    for number in range(200):
        subject = f"x.{number * 7 % 9}"
        sent = speaks.seal(b"", subject=subject, reply="", source="a", epoch=1, durable=False)
        _, opened = hears.open(sent, subject=subject, reply="", ear="", durable=False)
        assert opened.skipped == 0
        assert not opened.late


def test_an_enrolled_node_that_opens_streams_takes_little_memory() -> None:
    """Of subjects as long as can be, and with as many gaps as can be told."""
    spy, by = guard("spy"), guard("b")
    numbers = spy._numbers  # pyright: ignore[reportPrivateUsage]
    count = 500

    def hear(place: int) -> None:
        subject = f"city.ev.x.{place}.{'t' * 1800}"
        for number in (1, 4000):
            numbers["spy", 1, subject] = number
            sent = spy.seal(b"", subject=subject, reply="", source="spy", epoch=1, durable=False)
            by.open(sent, subject=subject, reply="", ear="city.ev.x.>", durable=False)
        numbers.clear()

    hear(count)
    tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        for place in range(count):
            hear(place)
        kept = tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()
    assert kept / count < 1400, "65,536 of them take less than 100 MB"
