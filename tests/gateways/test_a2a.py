"""The A2A server with the official client, and `A2aAgent` as a client of that server."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, aclosing
from hashlib import sha256
from uuid import uuid4

import httpx
import pytest
from a2a import types as a2a
from a2a.client import ClientConfig, create_client
from a2a.utils import errors

from agentbus import Agent, Context, HandlerFailed, Node, NoResponders, Refused, on_start, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.errors import ConfigurationError, DeadlineExceeded, Unauthorized
from agentbus.gateways import A2aAgent, Gateway
from agentbus.gateways._a2a_task import ENDED
from agentbus.gateways._a2a_task_manager import KEEP_S, TaskManager
from agentbus.gateways._calls import Call
from agentbus.gateways._clients_file import add_client
from agentbus.gateways._store import GatewayStore
from agentbus.security import KeyPair
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    Approvals,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from agentbus.testing import Simulation
from harness.realm_servers import World as RealmWorld

State = a2a.TaskState
APPROVER = KeyPair(b"a" * 32)
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


async def buyer(messages, tools):
    if messages[-1]["role"] == "tool":
        yield messages[-1]["content"]
    else:
        yield {"id": "1", "type": "function", "function": {"name": "buy", "arguments": "{}"}}


class Quick(Agent):
    """Answers at once."""

    model = Model(buyer)

    def __init__(self):
        self.go, self.cancelled = asyncio.Event(), asyncio.Event()

    @tool(approval="spending")
    async def buy(self) -> str:
        """Buys a boat."""
        return "bought"

    async def reply(self, ask, ctx):
        match ask.text:
            case "who":
                yield Part(text=f"{ctx.origin} {ask.session} {ctx.trace}")
            case "fail":
                raise ValueError("no boats")
            case "refuse":
                raise Refused("closed")
            case "buy":
                async with ctx.session(ask.session) as session:
                    async for part in self.model.talk(session, ask.text, tools=[self.buy]):
                        yield part
            case "wait":
                yield Part(text="one ")
                try:
                    await self.go.wait()
                except asyncio.CancelledError:
                    self.cancelled.set()
                    raise
                yield Part(text="two")
            case "long":
                for _ in range(30):
                    yield Part(text="é" * 25_000)
            case _:
                for word in ask.text.split():
                    yield Part(text=f"{word};")

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context):
        async for part in self.reply(ask, ctx):
            yield part


class Lasting(Quick):
    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context):
        async for part in self.reply(ask, ctx):
            yield part


class Guarded(Agent):
    @rpc(Ask, Part, approval="entry")
    async def chat(self, ask: Ask, ctx: Context) -> Part:
        return Part(text="bought")


class World:
    def __init__(self, stack, url, clients):
        self.stack, self.url, self.clients = stack, url, clients
        self.agents = {"quick": Quick(), "lasting": Lasting(), "guarded": Guarded()}

    async def start_agents(self):
        agents = {**self.agents, "approvals": Approvals(approvers=[APPROVER.public])}
        self.node = await self.stack.enter_async_context(Node(self.url, agents=agents, drain_s=0.01))

    async def start_gateway(self, **options):
        gateway = Gateway([*self.agents, "approvals", "absent"], port=0, clients=self.clients, **options)
        self.gateway_node = await self.stack.enter_async_context(Node(self.url, agents=[gateway], drain_s=0.1))
        self.base = gateway.url

    async def http(self, key="anna"):
        client = httpx.AsyncClient(headers={"Authorization": f"Bearer {key}"}, timeout=30)
        return await self.stack.enter_async_context(client)

    async def client(self, agent, key="anna", binding="JSONRPC", version="1.0", **config):
        config = ClientConfig(httpx_client=await self.http(key), supported_protocol_bindings=[binding], **config)
        return await create_client(f"{self.base}/a2a/{agent}{'/0.3' if version == '0.3' else ''}", config)

    async def approve(self, question_id):
        desk = await self.node.request(WaitingRequest(id=question_id), WaitingReply)
        (call,) = desk.calls
        digest, at_us = sha256(call.payload).digest(), self.node.bus.clock_us()
        answer = answer_to(desk, call, approved=True, reason="", at_us=at_us, payload_sha256=digest)
        signed = AnswerRequest(signed=signed_answer(answer, APPROVER), key=APPROVER.key)
        assert not (await self.node.request(signed, AnswerReply)).error


@pytest.fixture
async def world(url, tmp_path):
    clients = tmp_path / "clients.toml"
    entry = '[clients.{0}]\nkey_sha256 = "{1}"\n'
    clients.write_text("".join(entry.format(name, sha256(name.encode()).hexdigest()) for name in ("anna", "bert")))
    async with AsyncExitStack() as stack:
        made = World(stack, url, clients)
        await made.start_gateway()
        await made.start_agents()
        yield made


def message(text, **fields):
    parts = [a2a.Part(text=text)] if isinstance(text, str) else text
    return a2a.SendMessageRequest(message=a2a.Message(message_id=uuid4().hex, role="ROLE_USER", parts=parts, **fields))


async def events_of(client, text, **fields):
    return [event async for event in client.send_message(message(text, **fields))]


def text_of(events):
    artifacts = [each for event in events for each in (*event.task.artifacts, event.artifact_update.artifact)]
    return "".join(part.text for artifact in artifacts for part in artifact.parts)


async def get(client, task_id):
    task = await client.get_task(a2a.GetTaskRequest(id=task_id))
    return task.status.state, text_of([a2a.StreamResponse(task=task)])


async def leave_after_first_word(client):
    async with aclosing(client.send_message(message("wait"))) as events:
        task = (await anext(events)).task
        assert text_of([await anext(events)]) == "one "
    return task.id


@pytest.mark.slow
async def test_every_binding_and_version_streams_an_answer(world):
    for agent in ("quick", "lasting"):
        for binding in ("JSONRPC", "HTTP+JSON"):
            for version in ("1.0", "0.3"):
                client = await world.client(agent, binding=binding, version=version)
                first, *words, last = await events_of(client, "a b c")
                assert [(text_of([each]), each.artifact_update.append) for each in words] == [
                    ("a;", False),
                    ("b;", True),
                    ("c;", True),
                ]
                assert last.status_update.status.state == State.TASK_STATE_COMPLETED
                assert await get(client, first.task.id) == (State.TASK_STATE_COMPLETED, "a;b;c;")


async def test_a_context_is_a_session_of_its_client(world):
    for name in ("anna", "bert"):
        client = await world.client("lasting", name, streaming=False)
        assert text_of(await events_of(client, "who", context_id="c1")).startswith(f"{name} {name}/c1 ")


async def test_an_unexpected_error_of_the_gateway_fails_the_task(world, monkeypatch):
    monkeypatch.setattr("agentbus.gateways._a2a_task.LiveTask.add", lambda *_: 1 / 0)
    client = await world.client("quick", streaming=False)
    (event,) = await events_of(client, "a b c")
    assert "Check the gateway's log" in event.task.status.message.parts[0].text
    assert await get(client, event.task.id) == (State.TASK_STATE_FAILED, "")


async def test_failures_are_states_and_bad_requests_are_errors(world):
    client = await world.client("quick", streaming=False)
    for text, state, told in (
        ("fail", State.TASK_STATE_FAILED, "under the id"),
        ("refuse", State.TASK_STATE_REJECTED, "closed"),
    ):
        (event,) = await events_of(client, text)
        assert event.task.status.state == state
        assert told in event.task.status.message.parts[0].text
    for error, parts, fields in (
        (errors.ContentTypeNotSupportedError, [a2a.Part(raw=b"x")], {}),
        (errors.InvalidParamsError, [], {}),
        (errors.InvalidParamsError, "x", {"context_id": "c" * 2000}),
        (errors.TaskNotFoundError, "x", {"task_id": "unknown"}),
        (errors.UnsupportedOperationError, "x", {"task_id": event.task.id}),
    ):
        with pytest.raises(error):
            await events_of(client, parts, **fields)
    http = await world.http()
    for agent, status in (("approvals", 404), ("other", 404), ("absent", 503)):
        assert (await http.get(f"{world.base}/a2a/{agent}/.well-known/agent-card.json")).status_code == status
    assert (await http.post(f"{world.base}/a2a/other", json={})).status_code == 404


async def test_the_card_names_the_public_url_and_the_key(world):
    await world.start_gateway(public_url="https://example.org/team")
    http = await world.http()
    card = (await http.get(f"{world.base}/team/a2a/quick/.well-known/agent-card.json")).json()
    assert {way["url"] for way in card["supportedInterfaces"]} == {"https://example.org/team/a2a/quick"}
    assert card["description"] == "Answers at once."
    assert card["securitySchemes"]["key"]["httpAuthSecurityScheme"] == {"scheme": "bearer"}


async def test_no_client_sees_the_task_of_another(world):
    anna, bert = await world.client("lasting"), await world.client("lasting", "bert")
    task_id = await leave_after_first_word(anna)
    with pytest.raises(errors.TaskNotFoundError):
        await get(bert, task_id)
    with pytest.raises(errors.TaskNotFoundError):
        await bert.cancel_task(a2a.CancelTaskRequest(id=task_id))
    with pytest.raises(errors.TaskNotFoundError):
        await anext(bert.subscribe(a2a.SubscribeToTaskRequest(id=task_id)))
    assert not (await bert.list_tasks(a2a.ListTasksRequest())).tasks
    assert [task.id for task in (await anna.list_tasks(a2a.ListTasksRequest())).tasks] == [task_id]


async def test_tasks_are_listed_in_pages_with_the_newest_first(world):
    client = await world.client("quick", streaming=False)
    ids = [(await events_of(client, "x", context_id=context))[0].task.id for context in "abaa"]
    first = await client.list_tasks(a2a.ListTasksRequest(context_id="a", page_size=2))
    second = await client.list_tasks(a2a.ListTasksRequest(context_id="a", page_token=first.next_page_token))
    assert [task.id for task in (*first.tasks, *second.tasks)] == [ids[3], ids[2], ids[0]]
    assert (first.total_size, second.next_page_token) == (3, "")


async def test_a_durable_task_outlives_connection_gateway_and_agent(world):
    task_id = await leave_after_first_word(await world.client("lasting"))
    await world.gateway_node.stop()
    await world.start_gateway()
    client = await world.client("lasting")
    await world.node.stop()
    assert await get(client, task_id) == (State.TASK_STATE_WORKING, "one ")
    async with aclosing(client.subscribe(a2a.SubscribeToTaskRequest(id=task_id))) as events:
        first = await anext(events)
        world.agents = {"lasting": Lasting()}
        world.agents["lasting"].go.set()
        await world.start_agents()
        assert text_of([first, *[event async for event in events]]) == "one two"
    assert await get(client, task_id) == (State.TASK_STATE_COMPLETED, "one two")


async def test_another_gateway_process_cancels_a_durable_task(world):
    first = await world.client("lasting")
    task_id = await leave_after_first_word(first)
    await world.start_gateway()
    second = await world.client("lasting")
    assert (await second.cancel_task(a2a.CancelTaskRequest(id=task_id))).status.state == State.TASK_STATE_CANCELED
    assert await get(second, task_id) == (State.TASK_STATE_CANCELED, "one ")
    with pytest.raises(errors.TaskNotCancelableError):
        await first.cancel_task(a2a.CancelTaskRequest(id=task_id))


async def test_a_turn_that_is_not_durable_ends_when_its_client_leaves_or_cancels(world):
    agent = world.agents["quick"]
    await leave_after_first_word(await world.client("quick"))
    await agent.cancelled.wait()
    agent.cancelled.clear()

    client = await world.client("quick", streaming=False, polling=True)
    (event,) = await events_of(client, "wait")
    assert event.task.status.state == State.TASK_STATE_WORKING
    assert (await client.cancel_task(a2a.CancelTaskRequest(id=event.task.id))).status.state == State.TASK_STATE_CANCELED
    await agent.cancelled.wait()
    agent.cancelled.clear()

    blocked = asyncio.create_task(events_of(await world.client("quick", streaming=False), "wait"))
    while not (await client.list_tasks(a2a.ListTasksRequest(status=State.TASK_STATE_WORKING))).tasks:
        pass
    blocked.cancel()
    await agent.cancelled.wait()


@pytest.mark.parametrize("agent", ["lasting", "guarded"])
async def test_an_approval_is_auth_required(world, agent):
    (event,) = await events_of(await world.client(agent, streaming=False), "buy")
    assert event.task.status.state == State.TASK_STATE_AUTH_REQUIRED
    client = await world.client(agent)
    async with aclosing(client.subscribe(a2a.SubscribeToTaskRequest(id=event.task.id))) as events:
        await world.approve((await anext(events)).task.status.message.metadata["questionId"])
        assert text_of([event async for event in events]) == "bought"


async def test_an_answer_above_the_brokers_limit_arrives_whole_and_is_stored_with_a_mark(world):
    client = await world.client("quick", streaming=False)
    (event,) = await events_of(client, "long")
    assert text_of([event]) == "é" * 750_000
    assert (await get(client, event.task.id))[1].endswith("é\n[cut here: the answer is too long to be stored]")


class Door(Agent):
    @on_start
    async def keep(self, ctx: Context) -> None:
        self.ctx = ctx


def test_tasks_of_a_dead_gateway_are_settled_and_removed_after_a_day():
    async def manager(sim, name):
        door = Door()
        node = await sim.node(name, agents=[door])
        return node, door.ctx, TaskManager(door.ctx, GatewayStore(door.ctx).all)

    async def scenario(sim):
        agents = {"quick": Quick(), "lasting": Lasting()}
        host = await sim.node("host", agents={**agents, "approvals": Approvals(approvers=[APPROVER.public])})
        node, ctx, first = await manager(sim, "first")
        ids = {}
        for name in agents:
            answer = Call(ctx.stream(Ask(text="wait"), Part, to=name))
            ids[name] = (await first.start("a.b", a2a.Task(history=[{}]), answer, durable=name == "lasting")).head.id
        _, _, second = await manager(sim, "second")
        await asyncio.sleep(100)
        assert [task.status.state for task in await second.get_all("a.b")] == [State.TASK_STATE_WORKING] * 2
        await node.abort()
        await first.aclose()
        agents["lasting"].go.set()
        await asyncio.sleep(100)
        await second.aclose()
        await host.stop()

        bucket, _ = await second._buckets()
        assert not await bucket.keys("door.tasks.open.>")
        await asyncio.sleep(KEEP_S - 200)
        assert (await second.get("a.b", ids["quick"])).status.state == State.TASK_STATE_FAILED
        assert (await second.get("a.b", ids["lasting"])).artifacts[0].parts[0].text == "one two"
        await asyncio.sleep(300)
        assert not await bucket.keys()

    Simulation(seed=1, limit_s=2 * KEEP_S).run(scenario)


def test_a_stale_read_neither_hides_a_task_nor_fails_it():
    async def scenario(sim):
        await sim.node("host", agents={"quick": Quick(), "approvals": Approvals(approvers=[APPROVER.public])})
        doors = [Door(), Door()]
        for number, door in enumerate(doors):
            await sim.node(f"gateway-{number}", agents=[door])
        first, second = (TaskManager(door.ctx, GatewayStore(door.ctx).all) for door in doors)
        answer = Call(doors[0].ctx.stream(Ask(text="wait"), Part, to="quick"))
        task = await first.start("a.b", a2a.Task(history=[{}]), answer, durable=False)
        sim.storage_faults(stale_read=1.0)
        assert (await second.get("a.b", task.head.id)).status.state == State.TASK_STATE_WORKING
        await first.aclose()
        assert (await second.get("a.b", task.head.id)).status.state in ENDED
        await second.aclose()

    Simulation(seed=1).run(scenario)


async def partner(world, agent="lasting", key="anna"):
    await world.node.add(
        A2aAgent(f"{world.base}/a2a/{agent}", headers={"Authorization": f"Bearer {key}"}), name="partner"
    )


async def test_a2a_agent_streams_and_continues_sessions_and_traces(world):
    await partner(world)
    async with world.node.stream(Ask(text="a b"), Part, to="partner") as answer:
        assert [part.text async for part in answer] == ["a;", "b;"]
    sender = world.node.with_trace(TRACE)
    seen = [(await sender.request(Ask(text="who", session=name), Part, to="partner")).text for name in "aab"]
    assert seen[0] == seen[1] != seen[2]
    assert seen[0].endswith(TRACE)
    with pytest.raises(HandlerFailed, match="under the id"):
        await world.node.request(Ask(text="fail"), Part, to="partner")
    with pytest.raises(Refused, match="closed"):
        await world.node.request(Ask(text="refuse"), Part, to="partner")


@pytest.mark.slow
async def test_a2a_agent_cancels_the_task_at_the_deadline(world):
    await partner(world)
    await world.node.request(Ask(text="ready"), Part, to="partner")
    with pytest.raises(DeadlineExceeded):
        async with world.node.stream(Ask(text="wait"), Part, to="partner", timeout_s=1.5) as answer:
            _ = [part async for part in answer]
    await world.agents["lasting"].cancelled.wait()


async def test_a2a_agent_goes_on_when_its_server_comes_back(world):
    await partner(world)
    port = int(world.base.rpartition(":")[2])
    async with world.node.stream(Ask(text="wait"), Part, to="partner") as answer:
        assert (await anext(answer)).text == "one "
        await world.gateway_node.stop()
        with pytest.raises(NoResponders, match="is not available"):
            await world.node.request(Ask(text="a"), Part, to="partner")
        world.agents["lasting"].go.set()
        await world.node.add(Gateway(["lasting"], port=port, clients=world.clients))
        assert [part.text async for part in answer] == ["two"]
    assert (await world.node.request(Ask(text="a"), Part, to="partner")).text == "a;"


async def test_a2a_agent_reports_a_wrong_key_and_wrong_arguments(world):
    await partner(world, key="wrong")
    with pytest.raises(Unauthorized, match="headers="):
        await world.node.request(Ask(text="a"), Part, to="partner")
    with pytest.raises(ConfigurationError, match="not an HTTP address"):
        A2aAgent("localhost:8000")
    with pytest.raises(ConfigurationError, match="final newline"):
        A2aAgent(world.base, headers={"Authorization": "Bearer key\n"})


@pytest.mark.slow
async def test_tasks_and_a2a_agent_work_in_a_realm_with_identities(tmp_path):
    clients = tmp_path / "clients.toml"
    headers = {"Authorization": f"Bearer {add_client(clients, 'anna', [])}"}
    gateway = Gateway(["lasting"], port=0, clients=clients)
    async with AsyncExitStack() as stack:
        realm = RealmWorld(tmp_path)
        realm.start()
        stack.callback(realm.stop)
        await stack.enter_async_context(realm.enroller())
        agents = {"lasting": Lasting(), "approvals": Approvals(approvers=[APPROVER.public])}
        await stack.enter_async_context(realm.node("office", agents))
        await stack.enter_async_context(realm.node("door", {"gateway": gateway}, names=("gateway", "anna")))
        url = f"{gateway.url}/a2a/lasting"
        node = await stack.enter_async_context(realm.node("far", {"partner": A2aAgent(url, headers=headers)}))
        answer = await node.request(Ask(text="who", session="s"), Part, to="partner", timeout_s=30)
        assert answer.text.startswith("anna anna/")
        http = await stack.enter_async_context(httpx.AsyncClient(headers=headers, timeout=30))
        client = await create_client(url, ClientConfig(httpx_client=http))
        task_id = await leave_after_first_word(client)
        assert (await client.cancel_task(a2a.CancelTaskRequest(id=task_id))).status.state == State.TASK_STATE_CANCELED
        assert (await client.list_tasks(a2a.ListTasksRequest())).total_size == 2
