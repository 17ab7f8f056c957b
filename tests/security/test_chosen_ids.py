"""The ids that the users and clients of gateways choose for turns and events."""

import asyncio
import json
from contextlib import AsyncExitStack
from itertools import count

import pytest
from google.protobuf.wrappers_pb2 import BoolValue, BytesValue, Int64Value, StringValue

from agentbus import Agent, Node, on, on_start, rpc
from agentbus._lowlevel import caller_scope, with_request_id
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.conversations import Ask, Part
from agentbus.entities import Entity
from agentbus.hire._compute import _journal_path
from agentbus.messaging._encoding._caller_scope import ANY_CLIENT
from agentbus.messaging._encoding._frames import STABLE_ID
from agentbus.messaging._encoding._idempotency import chosen_id, derived_id
from agentbus.middleware import dedupe
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Cluster, Simulation
from agentbus.users import NO_USER
from harness.nats_server import NatsServer
from tests.storage.turns.earlier_journals import pretend_migration, store_chosen_journal

from .test_users import ANNA, BERT, City, Front


class Press(Agent):
    def __init__(self):
        self.events = []
        self.ids = []

    @rpc(Ask, Part, durable=lambda ask: ask.session)
    async def translate(self, ask, ctx):
        yield Part(text=ask.text)
        if ask.text == "endless":
            await asyncio.Event().wait()

    @on(BytesValue, durable="press", middleware=[dedupe()])
    async def receive(self, event, ctx):
        self.events.append(event.value)
        self.ids.append(ctx.message_id)


class Client(Agent):
    @on_start
    async def begin(self, ctx):
        self.ctx = ctx


class OlderGateway(UserSpeaker):
    def _cause(self):
        hops, cause = super()._cause()
        return hops, cause._replace(scoped_ids=False)


class Office:
    """Starts gateways, and returns the contexts of their requests."""

    def __init__(self, start_node):
        self.start_node = start_node
        self.front = Front()
        self.press = Press()

    async def open(self):
        self.node = await self.start_node("office", {"front": self.front, "press": self.press})
        return self

    async def context(self, client, user=NO_USER, speaker=UserSpeaker):
        gateway = await self.start_node("gateway", {client: (sender := Client())})
        gateway.bus.users.gateways["gateway"] = True
        await speaker(sender.ctx, user).request(StringValue(), StringValue, to="front", timeout_s=3600)
        await gateway.stop()
        return self.front.ctx


def simulated(scenario):
    """Run a scenario in virtual time."""

    async def main(simulation):
        numbers = count()

        def start_node(name, agents):
            return simulation.node(f"{name}-{next(numbers)}", agents=agents)

        await scenario(await Office(start_node).open())

    def test():
        Simulation(seed=1).run(main)

    return test


async def translate(speaker, text, turn="1"):
    async with speaker.stream(Ask(session=turn, text=text), Part, to="press") as parts:
        return (await anext(parts)).text


async def followed(speaker, turn="1"):
    async with speaker.follow(turn, Part) as parts:
        return (await anext(parts)).text


async def is_stored(speaker, content):
    return not (await speaker.publish(BytesValue(value=content), durable=True, id="7")).duplicate


@simulated
async def test_turn_belongs_to_the_user_or_else_the_client_on_any_node(office):
    callers = [("a", NO_USER), ("b", NO_USER), ("a", ANNA), ("a", BERT)]
    assert await translate(office.node, "guessed") == "guessed"
    for caller in callers:
        assert await translate(await office.context(*caller), str(caller)) == str(caller)
    for caller in callers:
        ctx = await office.context(*caller)
        assert await translate(ctx, "again") == await followed(ctx) == str(caller)
    assert await translate(await office.context("b", ANNA), "again") == str(("a", ANNA))


@simulated
async def test_turn_of_another_client_is_neither_followed_nor_cancelled(office):
    first, second = await office.context("a"), await office.context("b")
    await translate(first, "endless")
    assert await followed(office.node) == "endless"
    for attempt in (followed(second), second.cancel("1"), second.turn_state("1", Part)):
        with pytest.raises(TurnNotFound):
            await attempt
    assert await asyncio.gather(followed(second), translate(second, "endless")) == ["endless"] * 2
    await second.cancel("1")
    assert [(await each.turn_state("1", Part)).status for each in (first, second)] == ["running", "cancelled"]


@simulated
async def test_user_reaches_only_the_own_submitted_turn(office):
    anna, bert = [await office.context("a", user) for user in (ANNA, BERT)]
    for speaker, text in ((office.node, "nobody"), (anna, "anna")):
        turn = await speaker.submit(Press.translate, Ask(session="1", text=text), to="press")
        assert (await turn.result()).text == await followed(speaker) == text
    async with office.node.stream(Ask(session="2", text="open"), Part, to="press") as unowned:
        await anext(unowned)
    turn = bert.turn(Press.translate, to="press", id="1")
    for attempt in (turn.state(), turn.cancel(), followed(bert), followed(bert, "2"), bert.cancel(unowned.id)):
        with pytest.raises(TurnNotFound):
            await attempt


@simulated
async def test_turn_cannot_be_blocked_through_its_derived_id(office):
    first, second = await office.context("a"), await office.context("b")
    for turn in ("1", f"1 {caller_scope(second).owner}"):
        await translate(first, "taken", turn)
    assert [await translate(second, "own"), await translate(second, "again"), await followed(second)] == ["own"] * 3


@simulated
async def test_input_of_an_earlier_release_keeps_its_ids(office):
    old, new = await office.context("a", speaker=OlderGateway), await office.context("b")
    await is_stored(old, b"x")
    await asyncio.sleep(1)
    digest = chosen_id("7", office.node.subjects.durable("google.protobuf.BytesValue", ""))
    assert office.press.ids[0].startswith(f"front:{STABLE_ID.unpack(digest)[0]}:")
    assert _journal_path(old, "7", "jobs") == _journal_path(office.node, "7", "jobs") != _journal_path(new, "7", "jobs")


async def check_turns_of_an_earlier_release(office, pause_s=0):
    old = await office.context("a", speaker=OlderGateway)
    await store_chosen_journal(office.node, "press", "3", caller_scope(await office.context("a", ANNA)).owner)
    for turn, journal in zip("123", ("1", "2", f"3 {ANY_CLIENT}"), strict=True):
        await store_chosen_journal(office.node, "press", journal, ANY_CLIENT)
        await translate(old, "paid", turn)
        await asyncio.sleep(pause_s)
    same, other = await office.context("a"), await office.context("b")
    other_old = await office.context("c", speaker=OlderGateway)
    assert await followed(same) == "paid"
    with pytest.raises(TurnNotFound):
        await other_old.cancel("1")
    for turn in "123":
        assert [await translate(ctx, "new", turn) for ctx in (other, other_old, same)] == ["new", "new", "paid"]


@pytest.fixture
def migrated(monkeypatch):
    pretend_migration(monkeypatch)


@pytest.mark.usefixtures("migrated")
@simulated
async def test_turn_of_an_earlier_release_belongs_to_the_client_of_its_request(office):
    await check_turns_of_an_earlier_release(office, pause_s=60)


@pytest.mark.usefixtures("migrated")
async def test_turn_of_an_earlier_release_keeps_its_client_with_identities():
    async with AsyncExitStack() as stack:
        city = City(stack)
        office = await Office(lambda name, agents: city.node(name, agents, gateway=True)).open()
        await check_turns_of_an_earlier_release(office)


async def check_events(office, size=1):
    anna, bert, kiosk = [await office.context("web", user) for user in (ANNA, BERT, NO_USER)]
    steps = [(anna, b"x"), (anna, b"x"), (bert, b"x"), (bert, b"x"), (kiosk, b"z"), (kiosk, b"z")]
    stored = [await is_stored(ctx, content * size) for ctx, content in steps]
    assert stored == [True, False, True, False, True, False]
    assert [await is_stored(office.node, b"x" * size) for _ in range(2)] == [True, False]
    assert not await is_stored(await office.context("web", ANNA), b"x" * size)
    return anna, bert


@simulated
async def test_event_is_a_duplicate_only_if_its_caller_is_the_same(office):
    for ctx in await check_events(office):
        assert not await is_stored(ctx, b"with a later time")
    assert not await is_stored(office.node, b"x")
    await asyncio.sleep(1)
    assert office.press.events == [b"x", b"x", b"z", b"x"]
    assert len(set(office.press.ids)) == 4


@simulated
async def test_equal_events_of_simultaneous_clients_are_stored_once_for_each(office):
    clients = [await office.context(client) for client in "abc"]
    stored = await asyncio.gather(*(is_stored(ctx, b"x") for ctx in clients * 2))
    assert [stored[number] + stored[number + 3] for number in range(3)] == [1, 1, 1]


class Till(Entity):
    """Counts the events that it receives, and publishes one event for each request."""

    state = Int64Value

    @on(BytesValue, key=lambda _: "till")
    async def count(self, event, ctx):
        ctx.state.value += 1

    @rpc(BoolValue, Int64Value, key=lambda _: "till")
    async def ring(self, publishes, ctx):
        if publishes.value:
            await ctx.publish(BytesValue(value=b"x"), durable=True, id="7")
        return ctx.state


@pytest.mark.parametrize("from_entity", [False, True])
def test_entity_counts_the_equal_event_of_each_caller_once(from_entity):
    async def scenario(office):
        await office.start_node("shop", [Till()])
        callers = [await office.context("web", user) for user in (ANNA, BERT, NO_USER)]
        for _ in range(2):
            for ctx in callers:
                await (ctx.request(BoolValue(value=True), Int64Value) if from_entity else is_stored(ctx, b"x"))
            await asyncio.sleep(130)  # The broker forgets the ids.
        assert (await office.node.request(BoolValue(), Int64Value)).value == 3
        assert office.press.events == [b"x"] * 3

    simulated(scenario)()


class OldWork(UserSpeaker):
    def _cause(self):
        hops, cause = super()._cause()
        return hops, cause._replace(is_old_work=True)


@simulated
async def test_work_from_before_the_migration_keeps_its_event_ids(office):
    anna, bert = [await office.context("web", user, OldWork) for user in (ANNA, BERT)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agentbus.agents._context_ids.migration_time_s", lambda _: 1.0)
        steps = [(anna, b"x"), (with_request_id(anna, "1"), b"x"), (bert, b"y"), (bert, b"y"), (office.node, b"z")]
        assert [await is_stored(*step) for step in steps] == [True, False, True, False, True]
    await asyncio.sleep(1)
    shared_id = chosen_id("7", office.node.subjects.durable("google.protobuf.BytesValue", ""))
    digest = derived_id(shared_id, BytesValue(value=b"x").SerializeToString())
    assert office.press.ids[0].startswith(f"front:{STABLE_ID.unpack(digest)[0]}:")


@simulated
async def test_changed_repetition_of_a_later_caller_names_its_stored_event(office):
    await is_stored(await office.context("a"), b"x")
    for number, speaker in enumerate((await office.context("b"), office.node)):
        events = [BytesValue(value=bytes([number, attempt])) for attempt in range(2)]
        stored, repeated = [await speaker.publish(event, durable=True, id="7") for event in events]
        assert (stored.duplicate, repeated.duplicate, repeated.sequence) == (False, True, stored.sequence)


@simulated
async def test_event_ids_hold_at_and_beyond_the_end_of_the_duplicate_window(office):
    anna, bert = [await office.context("web", user) for user in (ANNA, BERT)]
    await is_stored(anna, b"x")
    await asyncio.sleep(110)
    await is_stored(bert, b"y")
    await asyncio.sleep(20)
    assert not await is_stored(bert, b"y")
    for content in (b"y", b"z"):
        await asyncio.sleep(130)
        assert await is_stored(bert, content)
    await asyncio.sleep(1)
    assert office.press.events == [b"x", b"y", b"z"]


async def test_events_of_users_are_kept_apart_with_identities():
    async with AsyncExitStack() as stack:
        city = City(stack)
        await check_events(await Office(lambda name, agents: city.node(name, agents, gateway=True)).open())


async def test_clients_of_an_unmarked_gateway_are_kept_apart():
    async with AsyncExitStack() as stack:
        office = await Office(City(stack).node).open()
        assert [await translate(await office.context(client, ANNA), client) for client in "ab"] == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 1_200_000])
async def test_events_of_users_are_kept_apart_on_a_server(tmp_path, size):
    async with Cluster(1) as cluster, AsyncExitStack() as stack:

        async def start_node(name, agents):
            return await stack.enter_async_context(Node(cluster.url, name=name, agents=agents, content=tmp_path / name))

        await check_events(await Office(start_node).open(), size)


@pytest.mark.slow
async def test_event_ids_work_without_the_permission_to_read_the_log(tmp_path):
    denied = {"publish": {"deny": ["$JS.API.STREAM.MSG.GET.>", "$JS.API.DIRECT.>", "$JS.API.CONSUMER.>"]}}
    users = [{"user": "web", "password": "secret", "permissions": denied}]
    server = NatsServer(tmp_path, extra=f"authorization: {json.dumps({'users': users})}\nno_auth_user: web")
    async with AsyncExitStack() as stack:
        stack.callback(server.start().stop)
        office = Office(lambda name, agents: stack.enter_async_context(Node(server.url, name=name, agents=agents)))
        node = await office.start_node("office", [office.front])
        anna = await office.context("web", ANNA)
        stored = [await is_stored(*step) for step in [(node, b"x"), (node, b"x"), (anna, b"y"), (anna, b"y")]]
        assert stored == [True, False, True, False]
