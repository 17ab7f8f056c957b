"""What caused a message: what its handler sees of it at every hop, and what a node keeps of it."""

from __future__ import annotations

import asyncio
import tracemalloc
from collections.abc import Collection

import pytest

from agentbus import Agent, Context, Message, Node, cooperative, on, rpc
from agentbus.errors import Busy, HandlerFailed
from agentbus.messaging._encoding._budget_references import Payment
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import (
    FAILURE_TYPE,
    Cause,
    Frame,
    LastPart,
    MessageId,
    decode_frame,
    encode_frame,
    to_failure,
)
from agentbus.messaging._pipeline._causality_log import (
    KEPT,
    LEFT_TYPE,
    MOST,
    STEP,
    CauseHistory,
    Sent,
    SentAnswer,
    SentMessage,
    place_of,
)
from agentbus.testing import Simulation

TRACE = f"00-{'a' * 32}-{'b' * 16}-01"
EPOCH = 1_870_000_000_000_000_000
INBOX = f"r.in.n1.{EPOCH:x}"


class Ask(Message, package="causes"):
    number: int = 0


class Note(Message, package="causes"):
    number: int = 0


class Job(Message, package="causes"):
    number: int = 0


class Seen:
    """What the handlers have seen, by agent."""

    def __init__(self) -> None:
        self.by: dict[str, list[tuple[str, str, str, str, str, int]]] = {}
        self.all = asyncio.Event()

    def add(self, ctx: Context) -> None:
        seen = (ctx.message_id, ctx.cause, ctx.origin, ctx.budget, ctx.trace, ctx.hops)
        self.by.setdefault(ctx.me, []).append(seen)
        if len(self.by.get("last", ())) == 2:
            self.all.set()


class Front(Agent):
    def __init__(self, seen: Seen) -> None:
        self.seen = seen

    @rpc(Ask, Ask)
    async def begin(self, ask: Ask, ctx: Context) -> Ask:
        self.seen.add(ctx)
        await ctx.publish(Note())
        return ask


class Ear(Agent):
    def __init__(self, seen: Seen) -> None:
        self.seen = seen

    @on(Note)
    async def hear(self, note: Note, ctx: Context) -> None:
        self.seen.add(ctx)
        await ctx.publish(Job(), durable=True)


class Keeper(Agent):
    def __init__(self, seen: Seen) -> None:
        self.seen = seen

    @on(Job, durable="keeper")
    async def keep(self, job: Job, ctx: Context) -> None:
        self.seen.add(ctx)
        await ctx.request(Ask(), Ask, to="clerk")


class Clerk(Agent):
    def __init__(self, seen: Seen) -> None:
        self.seen = seen

    @rpc(Ask, Ask)
    async def share_out(self, ask: Ask, ctx: Context) -> Ask:
        self.seen.add(ctx)
        await asyncio.gather(*(ctx.delegate(Job(number=number), Note, deadline_s=30.0) for number in range(2)))
        return ask


class Courier(Agent):
    """Takes a second for each unit of its cost."""

    def __init__(self, seen: Seen, cost: float) -> None:
        self.seen = seen
        self.price = cost

    @cooperative(Job, Note)
    async def deliver(self, job: Job, ctx: Context) -> Note:
        self.seen.add(ctx)
        await ctx.gather(Note(), Note, at_most=1)
        await asyncio.sleep(self.price)
        return Note()

    @deliver.cost
    def cost(self, job: Job) -> float:
        return self.price


class Last(Agent):
    def __init__(self, seen: Seen) -> None:
        self.seen = seen

    @rpc(Note, Note)
    async def end(self, note: Note, ctx: Context) -> Note:
        self.seen.add(ctx)
        return note


async def a_town(sim: Simulation, seen: Seen) -> Node:
    agents = {
        "front": Front(seen),
        "ear": Ear(seen),
        "keeper": Keeper(seen),
        "clerk": Clerk(seen),
        "anna": Courier(seen, 1.0),
        "bert": Courier(seen, 1.1),
        "last": Last(seen),
    }
    for name, agent in agents.items():
        await sim.node(name, agents={name: agent})
    return await sim.node("desk")


def test_origin_cause_budget_and_trace_are_right_at_every_hop() -> None:
    """Both jobs go to anna, which is then busy. The clerk moves the second job."""
    seen: list[Seen] = []

    async def scenario(sim: Simulation) -> None:
        seen.append(Seen())
        desk = await a_town(sim, seen[0])
        await desk.request(Ask(), Ask, to="front", budget="trip")
        await seen[0].all.wait()

    Simulation(seed=1).run(scenario)
    by = seen[0].by
    every = [hop for hops in by.values() for hop in hops]
    assert {hop[2:4] for hop in every} == {("desk", "trip")}
    assert len({hop[4].split("-")[1] for hop in every}) == 1, "one trace"
    assert len({hop[4] for hop in every}) == len(every), "and in it a place for each message"
    above = ""
    for hops, name in enumerate(("front", "ear", "keeper", "clerk")):
        ((message_id, cause, *_, length),) = by[name]
        assert (cause, length) == (above, hops)
        above = message_id
    (anna,), (bert,) = by["anna"], by["bert"]
    assert anna[1].startswith("clerk:"), "the call for bids for the job"
    assert bert[1].startswith("clerk:"), "the call for bids for the other job"
    assert bert[1] != anna[0]
    assert {cause for _, cause, *_ in by["last"]} == {anna[0], bert[0]}


def test_a_clients_traceparent_passes_through_every_hop() -> None:
    seen: list[Seen] = []

    async def scenario(sim: Simulation) -> None:
        seen.append(Seen())
        desk = await a_town(sim, seen[0])
        subject = desk.subjects.agent("front", "causes.Ask")
        desk.bus.transport.send(subject, b"", f"{desk.subjects.realm}.in.client.1", {"Traceparent": TRACE})
        await seen[0].all.wait()

    Simulation(seed=1).run(scenario)
    assert set(seen[0].by) == {"front", "ear", "keeper", "clerk", "anna", "bert", "last"}
    assert {hop[4] for hops in seen[0].by.values() for hop in hops} == {TRACE}


# -- what a node keeps -------------------------------------------------------------------------------------------------


def request(first: int, *causes: tuple[Cause, int], count: int = 1) -> Frame:
    return Frame("t.Ask", "desk", EPOCH, 1, first, 17, [b"x"] * count, [500] * count, [], [], causes=causes)


def answer(*payloads: bytes, kind: str = "t.Reply", parts: Collection[int] = ()) -> Frame:
    """Answers to the requests 5, 6 and so on."""
    numbers = [5 + index for index in range(len(payloads))]
    return Frame(kind, "hall", 7, 1, 100, 20, [*payloads], [], [], numbers, parts=[*parts])


def told(found: Collection[Sent | None]) -> list[Sent]:
    return [each for each in found if each is not None]


def about(causes: CauseHistory, message_id: str) -> list[str]:
    return [each.id for each in told([*causes.about(message_id)])]


def test_a_message_is_found_by_its_id_by_its_cause_and_by_the_first_of_its_chain() -> None:
    causes = CauseHistory()
    led, further = Cause("a:1:1", "a:1:1", Payment("trip")), Cause("b:1:2", "a:1:1")
    causes.sent("r.to.hall.t-Ask", request(1, (led, 2), (further, 1), count=3))
    causes.sent("r.to.hall.t-Ask", request(4))
    assert about(causes, "a:1:1") == [f"desk:{EPOCH}:{number}" for number in (1, 2, 3)]
    assert about(causes, "b:1:2") == [f"desk:{EPOCH}:3"]
    assert about(causes, "invoice 7") == []
    own = f"desk:{EPOCH}:2"
    found = SentMessage(own, "t.Ask", "r.to.hall.t-Ask", 17, 1, "a:1:1", "a:1:1", "trip", asks=True)
    assert told([*causes.about(own)]) == [found]
    assert told([*causes.about(f":{EPOCH}:4")]) == [
        SentMessage(f"desk:{EPOCH}:4", "t.Ask", "r.to.hall.t-Ask", 17, 1, "", "", "", asks=True)
    ]


def test_a_budget_without_its_owner_keeps_its_stored_form() -> None:
    released = b"\n\x05t.Ask\x12\x05guide\x18\x07 \x02(\t0\x0b:\x01xB\x02\xf4\x03z\x12\n\x08desk:5:1\x1a\x04trip \x01"
    cause = Cause("desk:5:1", "desk:5:1", Payment("trip"))
    assert encode_frame(Frame("t.Ask", "guide", 7, 2, 9, 11, [b"x"], [500], causes=[(cause, 1)])) == released
    assert decode_frame(released).cause(0) == cause


def test_an_answer_is_found_by_its_request_and_by_its_id() -> None:
    causes = CauseHistory()
    causes.sent(INBOX, answer(b"x", b"y"))
    found = SentAnswer("hall:7:101", "t.Reply", 20, f"{EPOCH}:6", "", 0)
    assert told([*causes.answers({EPOCH: {6, 9}})]) == [found]
    assert told([*causes.about("hall:7:101")]) == [found]
    assert told([*causes.answers({7: {5, 6}})]) == [], "of another node, or another life of it"


def test_an_answer_has_the_name_of_its_agent_also_in_a_frame_of_several() -> None:
    causes, frame = CauseHistory(), answer(b"x", b"y")
    frame.sources = ["hall", "attic"]
    causes.sent(INBOX, frame)
    assert [each.id for each in causes.answers({EPOCH: {5, 6}}) if each] == ["hall:7:100", "attic:7:101"]


def test_errors_are_kept_with_a_short_text() -> None:
    causes = CauseHistory()
    errors = (Busy("later"), HandlerFailed("x" * 5000, error_type="ValueError"))
    causes.sent(INBOX, answer(*(to_failure(error).SerializeToString() for error in errors), kind=FAILURE_TYPE))
    busy, failed = (each for each in causes.answers({EPOCH: {5, 6}}) if each)
    assert busy.error == "Busy: later"
    assert failed.error.startswith("HandlerFailed: ValueError: xxx")
    assert len(failed.error) < 600


def test_of_an_answer_in_parts_its_end_is_kept() -> None:
    causes = CauseHistory()
    causes.sent(INBOX, answer(b"one", b"two", parts=[1, 1]))
    last = LastPart(parts=2).SerializeToString()
    causes.sent(INBOX, answer(b"two", last, parts=[2, 0]))
    assert told([*causes.answers({EPOCH: {5, 6}})]) == [SentAnswer("hall:7:101", "t.Reply", 20, f"{EPOCH}:6", "", 2)]


async def test_a_requester_that_has_stopped_waiting_is_kept_like_an_answer() -> None:
    async with Node("memory://left") as node:
        causes, port = CauseHistory(), node.port
        ask = request(5, count=2)
        causes.left(port, Inbound(ask, "r.to.hall.t-Ask", f"{INBOX}_5_2", 0.0), 1, 3)
        causes.left(port, Inbound(ask, "r.to.hall.t-Ask", "", 0.0), 0, 3)
        causes.left(port, Inbound(ask, "r.to.hall.t-Ask", "client.1", 0.0, "json"), 0, 3)
        (found,) = told([*causes.answers({EPOCH: {5, 6}})])
        assert isinstance(found, SentAnswer)
        assert (found.type, found.answers, found.error, found.parts) == (LEFT_TYPE, f"{EPOCH}:6", "", 3)
        assert found.id.startswith(f"{port.source}:{node.epoch}:")
        assert told([*causes.about(found.id)]) == [found]


def test_an_id_without_a_sender_finds_what_the_message_has_caused() -> None:
    causes = CauseHistory()
    causes.sent("r.to.hall.t-Ask", request(1, (Cause("a:15:7", "a:1:1"), 1), (Cause("a:1:1", "a:1:1"), 1), count=2))
    assert about(causes, ":15:7") == [f"desk:{EPOCH}:1"]
    assert about(causes, ":5:7") == about(causes, ":7") == []
    assert about(causes, ":1:1") == [f"desk:{EPOCH}:{number}" for number in (1, 2)]


@pytest.mark.slow
def test_what_is_kept_is_bounded_and_a_search_takes_breaks() -> None:
    causes = CauseHistory()
    led = Cause("a:1:1", "a:1:1")
    for number in range(2 * MOST - KEPT):
        causes.sent("r.to.hall.t-Ask", request(1 + number, (led, 1)))
    found = [*causes.about("a:1:1")]
    assert KEPT <= len(told(found)) <= MOST
    assert found.count(None) == len(told(found)) // STEP
    assert about(causes, f"desk:{EPOCH}:10") == []
    causes.sent("r.to.hall.t-Ask", request(1, (led, KEPT), count=KEPT))
    assert len(about(causes, "a:1:1")) == KEPT


def quiet_history(messages: int, subject: str = "r.to.hall.t-Ask") -> CauseHistory:
    """Return the history of a node that has sent one request a second."""
    causes = CauseHistory()
    for number in range(1, messages + 1):
        frame = request(number, (Cause(f"a:2:{number}", "a:1:1", Payment("trip")), 1))
        frame.time_us = number * 1_000_000
        causes.sent(subject, frame)
    return causes


def test_history_of_a_quiet_node_takes_little_memory() -> None:
    tracemalloc.start()
    try:
        causes = quiet_history(2100)
        held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, __file__)])
    finally:
        tracemalloc.stop()
    assert sum(trace.size for trace in held.traces) < 2100 * 50
    expected = SentMessage(f"desk:{EPOCH}:7", "t.Ask", "r.to.hall.t-Ask", 7_000_000, 1, "a:2:7", "a:1:1", "trip", True)
    assert told([*causes.about("a:2:7")]) == [expected]


@pytest.mark.slow
def test_history_of_a_quiet_node_has_its_newest_messages_in_order() -> None:
    found = about(quiet_history(MOST + 1), "a:1:1")
    assert KEPT <= len(found) <= MOST
    assert found == [f"desk:{EPOCH}:{number}" for number in range(MOST + 2 - len(found), MOST + 2)]


def test_history_keeps_entries_that_cannot_be_compressed() -> None:
    class Local(str):
        __slots__ = ()

    assert len(about(quiet_history(600, Local("r.to.hall.t-Ask")), "a:1:1")) == 600


@pytest.mark.parametrize(
    ("message_id", "place"),
    [
        (str(MessageId("desk", 5, 7)), (5, 7)),
        (":5:7", (5, 7)),
        ("invoice", (-1, -1)),
        ("a:b:1", (-1, -1)),
        ("a:1:²", (-1, -1)),
        (f"a:1:{'9' * 5000}", (-1, -1)),
        ("", (-1, -1)),
    ],
)
def test_an_id_says_the_place_of_its_message(message_id: str, place: tuple[int, int]) -> None:
    assert place_of(message_id) == place
