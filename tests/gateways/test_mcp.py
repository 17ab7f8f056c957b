"""The official MCP client with the gateway, over HTTP and over standard input and output."""

import asyncio
import json
import os
import sys
from subprocess import PIPE

import httpx2
import mcp_types as types
import pytest
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.exceptions import MCPError

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.gateways import _responses
from agentbus.gateways._clients_file import add_client
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import say, waiting

from .shop import APPROVER, LEGACY, MODERN, Stall, bearer, events, served

both_versions = pytest.mark.parametrize("mode", [MODERN, LEGACY])
TRACE = "0af7651916cd43dd8448eb211c80319c"


def text_of(result):
    return result.content[0].text


async def names_of(client):
    return {each.name for each in (await client.list_tools()).tools}


class Progress(asyncio.Queue):
    async def __call__(self, progress, total, message):
        self.put_nowait(message)


def approver_file(tmp_path, pair=APPROVER):
    path = tmp_path / "clients.toml"
    keys = add_client(path, "bert", []), add_client(path, "anna", [])
    pair.save(tmp_path / "anna.key")
    path.write_text(f'{path.read_text()}approver_key = "anna.key"\n')
    return path, *keys


@both_versions
async def test_tools_are_listed_and_called(mode):
    async with served() as site, site.mcp(mode) as client:
        assert text_of(await client.call_tool("price", {"item": "boat"})) == '{"cents":20000}'
        assert await names_of(client) >= {"ask_shop", "ask_stall", "price", "order"}
        for name, arguments in (("price", {"item": "car"}), ("price", {}), ("ask_stall", {"text": 5})):
            assert (await client.call_tool(name, arguments)).is_error
        with pytest.raises(MCPError, match="there is no tool 'ask_till'"):
            await client.call_tool("ask_till", {"text": "hello"})


@both_versions
async def test_parts_and_silence_are_progress(mode, monkeypatch):
    monkeypatch.setattr(_responses, "KEEPALIVE_S", 0.02)
    progress = Progress()
    async with served() as site, site.mcp(mode) as client:
        call = asyncio.create_task(client.call_tool("ask_stall", {"text": "one hang"}, progress_callback=progress))
        while await progress.get() != "one ":
            pass
        assert [await progress.get(), await progress.get()] == ["working", "working"]
        site.stall.release.set()
        assert text_of(await call) == "one hang "


async def test_session_and_trace_reach_the_agent():
    meta = {"traceparent": f"00-{TRACE}-b7ad6b7169203331-01"}
    async with served() as site, site.mcp() as client:
        answer = text_of(await client.call_tool("ask_stall", {"text": "who", "session": "s"}, meta=meta))
        assert answer.startswith(f"gateway gateway gateway/s 00-{TRACE}")


@both_versions
async def test_cancelled_call_cancels_the_turn(mode):
    async with served() as site, site.mcp(mode) as client:
        call = asyncio.create_task(client.call_tool("ask_stall", {"text": "hang"}))
        await site.stall.hanging.wait()
        call.cancel()
        await asyncio.wait([call])
        assert await site.stall.cancelled.wait()


async def test_closed_connection_cancels_a_call_of_2025():
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call"}
    params = {"name": "ask_stall", "arguments": {"text": "hang"}}
    async with served() as site:
        async with site.http.stream("POST", "/mcp", json={**body, "params": params}):
            await site.stall.hanging.wait()
        assert await site.stall.cancelled.wait()


async def test_cancellation_ends_only_the_call_of_its_session():
    def post(session, method, **fields):
        headers = {"Mcp-Session-Id": session, "MCP-Protocol-Version": "2025-11-25"}
        return site.http.post("/mcp/", json={"jsonrpc": "2.0", "method": method, **fields}, headers=headers)

    hello = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    async with served() as site:
        sessions = [(await post("", "initialize", id=0, params=hello)).headers["mcp-session-id"] for _ in range(2)]
        calls = []
        for session in (*sessions, ""):
            site.stall.hanging.clear()
            params = {"name": "ask_stall", "arguments": {"text": "hang"}}
            calls.append(asyncio.create_task(post(session, "tools/call", id=1, params=params)))
            await site.stall.hanging.wait()
        for session, request_id in ((sessions[1], [1]), (sessions[1], 2), ("", 1), (sessions[0], 1)):
            assert (await post(session, "notifications/cancelled", params={"requestId": request_id})).status_code == 202
        await site.stall.cancelled.wait()
        assert events(await calls[0]) == []
        site.stall.release.set()
        for call in calls[1:]:
            assert events(await call)[0]["result"]["content"][0]["text"] == "hang "
        assert events(await post("", "tools/call", id=1, params={}))[0]["error"]["code"] == types.INVALID_PARAMS


async def test_late_and_changed_agents_and_equal_tool_names():
    class Rival(Agent):
        @tool
        async def price(self) -> str:
            """Finds the price."""
            return "cheaper"

    long = "rival-" + "x" * 60
    async with served(["shop", "rival", long]) as site, site.mcp() as client:
        assert await names_of(client) == {"ask_shop", "price", "order"}
        async with Node("memory://gateway", agents={"rival": Rival(), long: Rival()}):
            (shortened,) = await names_of(client) - {"ask_shop", "order", "price", "rival_price"}
            assert len(shortened) == 64
            assert text_of(await client.call_tool(shortened)) == "cheaper"
            assert text_of(await client.call_tool("price", {"item": "boat"})) == '{"cents":20000}'
        assert await names_of(client) == {"ask_shop", "order", "price"}
        async with Node("memory://gateway", agents={"rival": Stall()}):
            assert not (await client.call_tool("test_simple_text")).is_error


@pytest.mark.parametrize(("mode", "who"), [(MODERN, "bert"), (LEGACY, "anna")])
async def test_call_waits_for_an_approval_by_someone_else(mode, who, tmp_path):
    async def never(context, params):
        raise AssertionError("the client was asked")

    path, bert, anna = approver_file(tmp_path)
    progress, key = Progress(), {"anna": anna, "bert": bert}[who]
    async with served(clients=path) as site, site.mcp(mode, key, elicitation_callback=never) as client:
        call = asyncio.create_task(client.call_tool("order", {"item": "boat"}, progress_callback=progress))
        message = await progress.get()
        ((desk, question),) = await waiting(site.node, desks=1)
        assert message == f"waiting for the approval 'spending' (id {question.id})"
        await say(site.node, desk, question, pair=APPROVER, desks=1)
        assert text_of(await call) == f"ordered a boat for {who}"


async def test_client_with_an_approvers_key_is_asked(tmp_path):
    actions, asked = ["accept", "decline", "accept"], []

    async def ask(context, params):
        asked.append(params.message)
        return types.ElicitResult(action=actions.pop(0), content={})

    path, _, anna = approver_file(tmp_path)
    other_desk = Node("memory://gateway", agents=[Approvals([APPROVER.public])])
    async with other_desk, served(clients=path) as site, site.mcp(key=anna, elicitation_callback=ask) as client:
        assert text_of(await client.call_tool("order", {"item": "boat"})) == "ordered a boat for anna"
        assert (await client.call_tool("order", {"item": "yacht"})).is_error
        assert text_of(await client.call_tool("ask_shop", {"text": "order"})) == "One moment. ordered a boat for anna"
        assert site.shop.orders == ["boat", "boat"]
        assert asked[1] == """shop.order needs the approval 'spending' to run with {"item": "yacht"}"""


async def test_only_a_user_with_an_approvers_key_is_asked(tmp_path):
    async def accept(context, params):
        return types.ElicitResult(action="accept", content={})

    path = tmp_path / "clients.toml"
    key = add_client(path, "web", [])
    APPROVER.save(tmp_path / "anna.key")
    path.write_text(path.read_text() + 'users = { header = "X-User", approver_keys = { anna = "anna.key" } }\n')
    progress = Progress()
    async with (
        served(clients=path) as site,
        httpx2.AsyncClient(headers=bearer(key) | {"X-User": "anna"}, timeout=60) as http,
    ):
        transport = streamable_http_client(f"{site.gateway.url}/mcp", http_client=http)
        async with Client(transport, mode=MODERN, elicitation_callback=accept) as client:
            assert text_of(await client.call_tool("order", {"item": "boat"})) == "ordered a boat for web"
            http.headers["X-User"] = "bert"
            call = asyncio.create_task(client.call_tool("order", {"item": "yacht"}, progress_callback=progress))
            assert "waiting for the approval" in await progress.get()
            ((desk, question),) = await waiting(site.node, desks=1)
            await say(site.node, desk, question, pair=APPROVER, desks=1)
            await call


class Notary(Agent):
    reads_history = False

    @rpc(Ask, Part, approval="signing")
    async def chat(self, ask, ctx):
        return Part(text=f"signed {ask.text}")


async def test_approval_of_a_request_handler_is_reported_or_prompted(tmp_path):
    async def accept(context, params):
        return types.ElicitResult(action="accept", content={})

    path, bert, anna = approver_file(tmp_path)
    progress = Progress()
    async with served(["notary"], clients=path) as site:
        await site.node.add(Notary())
        async with site.mcp(key=bert) as client:
            call = asyncio.create_task(client.call_tool("ask_notary", {"text": "a deed"}, progress_callback=progress))
            message = await progress.get()
            ((desk, question),) = await waiting(site.node, desks=1)
            assert message == f"waiting for the approval 'signing' (id {question.id})"
            await say(site.node, desk, question, pair=APPROVER, desks=1)
            assert text_of(await call) == "signed a deed"
        async with site.mcp(key=anna, elicitation_callback=accept) as client:
            assert text_of(await client.call_tool("ask_notary", {"text": "a will"})) == "signed a will"


async def test_call_with_an_approval_and_an_idempotency_key_runs_once(tmp_path):
    async def accept(context, params):
        return types.ElicitResult(action="accept", content={})

    path, _, anna = approver_file(tmp_path)
    async with (
        served(clients=path) as site,
        httpx2.AsyncClient(headers=bearer(anna) | {"Idempotency-Key": "1"}, verify=False) as http,
        Client(
            streamable_http_client(str(site.http.base_url.join("/mcp")), http_client=http),
            mode=MODERN,
            elicitation_callback=accept,
        ) as client,
    ):
        for _ in range(2):
            assert text_of(await client.call_tool("order", {"item": "boat"})) == "ordered a boat for anna"
        assert site.shop.orders == ["boat"]


async def test_decision_counts_only_from_its_client_and_with_a_valid_key(tmp_path):
    async def unused(context, params):
        raise AssertionError("the test answers by hand")

    path, bert, anna = approver_file(tmp_path, KeyPair.create())
    call = {"name": "order", "arguments": {"item": "boat"}, "allow_input_required": True}
    async with (
        served(clients=path) as site,
        site.mcp(key=anna, elicitation_callback=unused) as own,
        site.mcp(key=bert, elicitation_callback=unused) as other,
    ):
        state = (await own.session.call_tool(**call)).request_state
        call |= {"request_state": state, "input_responses": {"approval": types.ElicitResult(action="accept")}}
        with pytest.raises(MCPError, match="Call the tool again"):
            await other.session.call_tool(**call)
        assert (await own.session.call_tool(**call)).is_error
        assert site.shop.orders == []


@pytest.mark.slow
async def test_stdio_server_logs_elsewhere_and_announces_late_agents(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    received = asyncio.Queue()
    words = ["-m", "agentbus", "mcp", "stall", "--url", "embedded://", "--log-level", "debug"]
    command = StdioServerParameters(command=sys.executable, args=words, env=dict(os.environ))
    async with Node("embedded://") as node, Client(command, mode=LEGACY, message_handler=received.put) as client:
        assert await names_of(client) == set()
        await node.add(Stall())
        assert isinstance(await received.get(), types.ToolListChangedNotification)
        assert text_of(await client.call_tool("ask_stall", {"text": "who"})).startswith("mcp mcp")
        assert received.empty()  # A line that is not JSON-RPC would arrive as an exception.


@pytest.mark.extended
async def test_stdio_server_refuses_a_request_that_is_not_utf8_and_continues():
    words = ["-m", "agentbus", "mcp", "stall", "--url", "memory://"]
    server = await asyncio.create_subprocess_exec(sys.executable, *words, stdin=PIPE, stdout=PIPE)
    try:
        for encoding, outcome in (("cp1252", "error"), ("utf-8", "result")):
            line = '{"jsonrpc": "2.0", "id": 7, "method": "ping", "params": {"name": "Zoë"}}\n'
            server.stdin.write(line.encode(encoding))
            reply = json.loads(await server.stdout.readline())
            assert (reply["id"], outcome in reply) == (7, True)
    finally:
        server.stdin.close()
        await server.wait()
