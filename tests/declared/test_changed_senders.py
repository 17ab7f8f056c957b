"""For each kind of work, no harmful change of a message is misread, and no harmless change is refused."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import pytest
from google.protobuf.empty_pb2 import Empty

from agentbus import Agent, AgentBusError, Message, Node, cooperative, on, rpc
from agentbus.entities import Entity
from agentbus.errors import SchemaMismatch
from agentbus.security import KeyPair
from agentbus.security.sealing import seal, unseal
from agentbus.testing import Simulation
from harness.waiting import poll_until

from .changes import HARMFUL, HARMLESS, Change, harmful, harmless

CHANGES = HARMFUL | HARMLESS
RENAMED, ADDED = HARMFUL["renamed field"], HARMLESS["added field"]
TWO = {"renamed": RENAMED, "added": ADDED}


class State(Message, package="changes"):
    pass


class Work:
    """Sends each change as one kind of work, and collects what the new classes read and the errors."""

    base: Any = Agent

    def __init__(self, changes: Mapping[str, Change]) -> None:
        self.changes = changes
        self.read: dict[type, list[Any]] = {}
        self.errors: dict[type, str] = {}

    def method(self, change: Change) -> Any:
        raise NotImplementedError

    async def send(self, node: Node, change: Change) -> Any:
        """Send the old message, and return the reply if the new class reads that."""
        raise NotImplementedError

    def agents(self) -> list[Agent]:
        return [agent("Receiver", self.base, self.changes, self.method)]

    def note(self, message: Any) -> None:
        message.DiscardUnknownFields()
        self.read.setdefault(type(message), []).append(message)

    def receiving(self, change: Change, reply: Any = None) -> Any:
        async def receive(_, message, ctx):
            self.note(message)
            return reply

        return named(receive, change)

    async def send_all(self, node: Node) -> None:
        for change in self.changes.values():
            try:
                reply = await self.send(node, change)
            except AgentBusError as error:
                self.errors[change.new] = str(error)
            else:
                if isinstance(reply, change.new):
                    self.note(reply)

    async def reports(self, sim: Simulation, node: Node) -> str:
        """Return the refusals that no sender receives."""
        return ""

    def run(self, *, signed: bool = False) -> None:
        async def scenario(sim: Simulation) -> str:
            await sim.node("receiver", agents=self.agents())
            node = await sim.node("sender")
            await self.send_all(node)
            await sim.sleep(3)
            return await self.reports(sim, node)

        self.check(Simulation(seed=1, signed=signed).run(scenario))

    def check(self, reports: str = "") -> None:
        read = {name: self.read.get(each.new, []) for name, each in self.changes.items()}
        assert read == {name: [] if each.cause else [each.expected] for name, each in self.changes.items()}
        for name, each in self.changes.items():
            assert each.cause in self.errors.get(each.new, reports), name


def named(function: Any, change: Change) -> Any:
    function.__name__ = change.new.__name__.lower()
    return function


def agent(name: str, base: Any, changes: Mapping[str, Change], method: Any) -> Agent:
    body = {each.new.__name__.lower(): method(each) for each in changes.values()}
    return type(name, (base,), body | {"cost": cost} | ({"state": State} if base is Entity else {}))()


def cost(self: Agent, job: Any) -> float:
    return 1.0


def echo(change: Change) -> Any:
    async def reply(_, message, ctx):
        return message

    return named(reply, change)


def streaming_echo(change: Change) -> Any:
    async def reply(_, message, ctx):
        yield message

    return named(reply, change)


def bidding(kind: Any, result: Any, function: Any) -> Any:
    method = cooperative(kind, result)(function)
    method.cost(cost)
    return method


async def only_chunk(answer: Any) -> Any:
    async with answer as chunks:
        (chunk,) = [each async for each in chunks]
    return chunk


class Request(Work):
    def method(self, change):
        return rpc(change.new, Empty)(self.receiving(change, Empty()))

    async def send(self, node, change):
        await node.request(change.sent, Empty, to="receiver")


class RequestWithId(Request):
    async def send(self, node, change):
        await node.request(change.sent, Empty, to="receiver", id=change.new.__name__)

    base = Entity

    def method(self, change):
        return rpc(change.new, Empty, key="id")(self.receiving(change, Empty()))


class Reply(Work):
    def method(self, change):
        return rpc(change.old, change.old)(echo(change))

    async def send(self, node, change):
        return await node.request(change.sent, change.new)


class GatheredReply(Reply):
    async def send(self, node, change):
        replies = await node.gather(change.sent, change.new, to=["receiver"], at_least=0)
        for error in replies.failures.values():
            raise error
        return replies[0].message


class Chunk(Work):
    def method(self, change):
        return rpc(change.old, change.old)(streaming_echo(change))

    async def send(self, node, change):
        return await only_chunk(node.stream(change.sent, change.new, to="receiver"))


class FollowedTurn(Work):
    """The new class reads the journal that an old agent has written."""

    def method(self, change):
        return rpc(change.old, change.old, durable=lambda _: change.new.__name__)(echo(change))

    async def send(self, node, change):
        await node.request(change.sent, change.old, to="receiver")
        return await self.read_journal(node, change)

    async def read_journal(self, node, change):
        return await only_chunk(node.follow(change.new.__name__, change.new))


class StateOfTurn(FollowedTurn):
    async def read_journal(self, node, change):
        return (await node.turn_state(change.new.__name__, change.new)).parts[0]


class Job(Work):
    def method(self, change):
        return bidding(change.new, Empty, self.receiving(change, Empty()))

    async def send(self, node, change):
        await node.delegate(change.sent, Empty)


class JobResult(Work):
    def method(self, change):
        return bidding(change.old, change.old, echo(change))

    async def send(self, node, change):
        return await node.delegate(change.sent, change.new)


class LiveEvent(Work):
    def method(self, change):
        return on(change.new)(self.receiving(change))

    async def send(self, node, change):
        await node.publish(change.sent)

    async def reports(self, sim, node):
        return "\n".join(str(value) for line in sim.logs for value in line.values())


class EventToOneAgent(LiveEvent):
    async def send(self, node, change):
        await node.send(change.sent, to="receiver")


class DurableEvent(Work):
    def method(self, change):
        return on(change.new, durable="reader")(self.receiving(change))

    async def send(self, node, change):
        await node.publish(change.sent, durable=True)

    async def reports(self, sim, node):
        letters = await node.dead_letters.ls()
        assert len(letters) == sum(bool(each.cause) for each in self.changes.values())
        return "\n".join(letter.reason for letter in letters)


class EventOfAnEntity(DurableEvent):
    """An old entity publishes the event in its transaction, and a new entity handles it."""

    base = Entity

    def method(self, change):
        return on(change.new, key="id")(self.receiving(change))

    def agents(self):
        def publisher(change):
            async def publish(_, message, ctx):
                await ctx.publish(message, durable=True)
                return Empty()

            return rpc(change.old, Empty, key="id")(named(publish, change))

        return [*super().agents(), agent("Publisher", Entity, self.changes, publisher)]

    async def send(self, node, change):
        await node.request(change.sent, Empty, to="publisher")


KINDS = [
    Request,
    RequestWithId,
    Reply,
    GatheredReply,
    Chunk,
    FollowedTurn,
    Job,
    JobResult,
    LiveEvent,
    EventToOneAgent,
    DurableEvent,
    EventOfAnEntity,
]


def test_table_has_ten_harmful_and_twenty_harmless_changes():
    assert len(HARMFUL) >= 10
    assert len(HARMLESS) >= 20


@pytest.mark.parametrize("kind", KINDS)
def test_changes_are_refused_or_read_correctly(kind):
    kind(CHANGES).run()


@pytest.mark.parametrize("kind", KINDS)
def test_changes_are_detected_in_signed_frames(kind):
    kind(TWO).run(signed=True)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Request, Reply, Chunk, LiveEvent, DurableEvent, EventOfAnEntity])
async def test_changes_are_detected_in_large_messages(kind):
    text = {"text": "x" * (1 << 20)}
    renamed = harmful({"text": str}, {"body": str}, text, "has replaced")
    added = harmless({"text": str}, {"text": str, "a": int}, text)
    work = kind({"renamed": renamed, "added": added})
    url = f"memory://changed-{kind.__name__}"
    async with Node(url, agents=work.agents()) as receiver, Node(url) as sender:
        await work.send_all(sender)

        async def is_refused() -> bool:
            malformed = receiver.agent_statistics("receiver").behaviors[renamed.new.__name__.lower()].malformed
            return bool(work.errors or malformed or await sender.dead_letters.ls())

        await poll_until(lambda: work.read)
        await poll_until(is_refused)
    assert work.read == {added.new: [added.expected]}


def test_changes_are_detected_in_sealed_messages():
    work, pair = Work(CHANGES), KeyPair(bytes(32))
    for change in CHANGES.values():
        try:
            work.note(unseal(seal(change.sent, to=pair.key, sender=pair), change.new, pair))
        except SchemaMismatch as error:
            work.errors[change.new] = str(error)
    work.check()


@pytest.mark.parametrize("kind", [Request, Job, LiveEvent, DurableEvent])
def test_old_and_new_senders_never_share_a_frame(kind):
    """In a burst, one node sends both declarations of a type. Every message of the old one is refused."""
    work, current = kind({"renamed": RENAMED}), RENAMED.new(id="k", body="x")
    senders = [RENAMED, RENAMED._replace(sent=current)] * 40

    async def scenario(sim: Simulation) -> None:
        await sim.node("receiver", agents=work.agents())
        node = await sim.node("sender")
        for _ in range(2):
            await asyncio.gather(*(work.send(node, each) for each in senders), return_exceptions=True)
        await sim.sleep(10)

    Simulation(seed=1).run(scenario)
    assert work.read == {RENAMED.new: [current] * 80}


def test_durable_events_that_share_a_signature_keep_their_declaration():
    work = DurableEvent({"renamed": RENAMED})

    async def scenario(sim: Simulation) -> None:
        await sim.node("receiver", agents=work.agents())
        node = await sim.node("sender")
        for _ in range(2):
            await asyncio.gather(*(work.send(node, RENAMED) for _ in range(10)))
        await sim.sleep(10)
        assert len(await node.dead_letters.ls()) == 20

    Simulation(seed=1, signed=True).run(scenario)
    assert work.read == {}


def test_replies_of_old_and_new_agents_of_one_node_never_share_a_frame():
    current = RENAMED._replace(sent=RENAMED.new(id="k", body="x"))

    def replying(change):
        async def reply(_, request, ctx):
            return change.sent

        return rpc(Empty, change.old)(named(reply, change))

    async def scenario(sim: Simulation) -> list[Any]:
        hosted = [agent("Old", Agent, {"": RENAMED}, replying), agent("New", Agent, {"": current}, replying)]
        await sim.node("host", agents=hosted)
        node = await sim.node("caller")
        requests = (node.request(Empty(), RENAMED.new, to=name) for name in ("new", "old") * 10)
        return await asyncio.gather(*requests, return_exceptions=True)

    replies = Simulation(seed=1).run(scenario)
    assert replies[::2] == [current.sent] * 10
    assert all(isinstance(each, SchemaMismatch) for each in replies[1::2])


def test_job_that_is_offered_to_a_sample_of_the_bidders_is_refused():
    work = Job({"renamed": RENAMED})

    async def scenario(sim: Simulation) -> None:
        await sim.node("workers", agents=[agent(f"Worker{n}", Agent, work.changes, work.method) for n in range(6)])
        node = await sim.node("buyer")
        for _ in range(3):
            await node.delegate(RENAMED.new(id="k", body="x"), Empty, sample=2)
        with pytest.raises(AgentBusError, match=RENAMED.cause):
            await node.delegate(RENAMED.sent, Empty, sample=2)

    Simulation(seed=1).run(scenario)
    assert [each.body for each in work.read[RENAMED.new]] == ["x"] * 3


def test_state_of_a_turn_refuses_changed_chunks():
    StateOfTurn(TWO).run()


def test_copies_of_two_releases_never_misread_the_request_or_the_reply_of_a_turn():
    """The broker chooses one copy to accept each request, and one copy to run its turn."""
    seen = []

    def copy(kind, name):
        async def turn(_, request, ctx):
            seen.append(getattr(request, name))
            return kind(**{name: "x"})

        async def answer(_, request, ctx):
            return kind(**{name: "x"})

        methods = {"turn": rpc(kind, kind, durable=True)(turn), "answer": rpc(Empty, kind, durable=True)(answer)}
        return type("Receiver", (Agent,), methods)()

    async def scenario(sim: Simulation) -> set[str]:
        await sim.node("new", agents=[copy(RENAMED.new, "body")])
        await sim.node("old", agents=[copy(RENAMED.old, "text")])
        node, outcomes = await sim.node("caller"), set()
        for request in [RENAMED.sent, Empty()] * 20:
            try:
                outcomes.add((await node.request(request, RENAMED.new, to="receiver")).body)
            except SchemaMismatch:
                outcomes.add("refused")
        return outcomes

    assert Simulation(seed=1).run(scenario) == {"x", "refused"}
    assert set(seen) == {"x"}


def test_job_with_a_refused_result_is_not_repeated():
    runs = []

    def method(change):
        async def deliver(_, job, ctx):
            runs.append(ctx.me)
            return job

        return bidding(change.old, change.old, named(deliver, change))

    async def scenario(sim: Simulation) -> None:
        await sim.node("couriers", agents=[agent(name, Agent, {"": RENAMED}, method) for name in ("Anna", "Bert")])
        with pytest.raises(SchemaMismatch, match=RENAMED.cause):
            await (await sim.node("buyer")).delegate(RENAMED.sent, RENAMED.new)
        await sim.sleep(10)

    Simulation(seed=1).run(scenario)
    assert len(runs) == 1


def test_copy_of_an_entity_forwards_a_request_with_its_declaration():
    work = RequestWithId({"renamed": RENAMED})
    refused = []

    async def scenario(sim: Simulation) -> None:
        for name in ("one", "two"):
            await sim.node(name, agents=work.agents())
        node = await sim.node("sender")
        await sim.sleep(10)
        for number in range(20):
            with pytest.raises(SchemaMismatch, match=RENAMED.cause) as raised:
                await node.request(RENAMED.old(id=str(number), text="x"), Empty, to="receiver")
            refused.append(raised.value)

    Simulation(seed=1).run(scenario)
    assert (len(refused), work.read) == (20, {})


def test_refused_event_can_be_retried_by_a_release_that_reads_it():
    work, texts = DurableEvent({"renamed": RENAMED}), []

    def restored(change):
        async def receive(_, message, ctx):
            texts.append(message.text)

        return on(change.old, durable="reader")(named(receive, change))

    async def scenario(sim: Simulation) -> None:
        await sim.node("new", agents=work.agents())
        node = await sim.node("sender")
        await node.publish(RENAMED.sent, durable=True)
        await sim.sleep(3)
        await node.dead_letters.retry((await node.dead_letters.ls())[0].number)
        await sim.sleep(3)
        await sim.stop("new")
        await sim.node("restored", agents=[agent("Receiver", Agent, work.changes, restored)])
        (letter,) = await node.dead_letters.ls()
        await node.dead_letters.retry(letter.number)
        await sim.until(lambda: texts)

    Simulation(seed=1).run(scenario)
    assert (work.read, texts) == ({}, ["x"])


def test_repetition_from_a_release_with_an_added_field_is_recognized():
    """The declaration is not part of an id or a receipt."""
    current = ADDED.expected
    requests, events = RequestWithId({"added": ADDED}), DurableEvent({"added": ADDED})

    async def scenario(sim: Simulation) -> None:
        await sim.node("entity", agents=requests.agents())
        await sim.node("subscriber", agents=[agent("Subscriber", Agent, events.changes, events.method)])
        node = await sim.node("sender")
        for message in (ADDED.sent, current):
            await node.request(message, Empty, to="receiver", id="once")
            await node.publish(message, durable=True, id="once")
        await sim.sleep(3)

    Simulation(seed=1).run(scenario)
    assert requests.read == events.read == {ADDED.new: [current]}
