"""`McpTools` and `A2aAgent` with servers that are made with the official SDKs alone."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from a2a import types as a2a
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from starlette.applications import Starlette

from agentbus import Agent, Context, Node, on_start
from agentbus._web import WebServer
from agentbus.conversations import Ask, Part
from agentbus.conversations.tools import CallTool, FindTools, FoundTools, ToolResult, find
from agentbus.conversations.tools._codec import decode
from agentbus.errors import AgentStopped, ConfigurationError, DeadlineExceeded, SchemaMismatch
from agentbus.gateways import A2aAgent, McpTools
from agentbus.gateways._mcp_tools import model_names
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals

from . import foreign_mcp_server


class Caller(Agent):
    @on_start
    async def keep(self, ctx: Context) -> None:
        self.ctx = ctx


@pytest.fixture(autouse=True)
def root_logger_as_it_was():
    """`MCPServer` configures logging."""
    root = logging.getLogger()
    level, handlers = root.level, list(root.handlers)
    yield
    root.setLevel(level)
    root.handlers[:] = handlers


@asynccontextmanager
async def weather(port=0):
    started, cancelled = asyncio.Event(), asyncio.Event()
    mcp = foreign_mcp_server.weather_server(started, cancelled)
    app = mcp.streamable_http_app()
    async with mcp.session_manager.run(), WebServer(app, port=port) as server:
        server.started, server.cancelled, server.mcp = started, cancelled, mcp
        yield server


async def call(node, name, timeout_s=30, **arguments):
    asked = CallTool(name=name, arguments=json.dumps(arguments))
    return await node.request(asked, ToolResult, to="weather", timeout_s=timeout_s)


async def names(node):
    return [tool.name for tool in (await node.request(FindTools(), FoundTools, to="weather")).tools]


async def test_mcp_tools_are_found_and_called_with_headers(url):
    caller = Caller()
    async with (
        weather() as server,
        Node(url, agents={"weather": McpTools(f"{server.url}/mcp", headers={"X-Key": "k"}), "caller": caller}) as node,
    ):
        tools = await find(caller.ctx, "weather tells the weather")
        assert [tool.name[:14] for tool in tools][:3] == ["forecast", "weather_today", "x" * 14]
        for tool in tools[:3]:
            assert await tool.call('{"city": "Oslo"}', caller.ctx) == "rain in Oslo"
        assert await call(node, "key") == ToolResult(text="k", structured='{"result": "k"}', has_no_effect=True)
        assert (await call(node, "fail")).failed
        assert (await call(node, "forecast")).failed
        for arguments in ("[]", "{", "[" * 10_000):
            assert (await node.request(CallTool(name="forecast", arguments=arguments), ToolResult)).failed


async def test_mcp_tools_pass_on_structured_content_and_annotations_and_note_what_is_left_out():
    async with weather() as server, Node("memory://", agents={"weather": McpTools(f"{server.url}/mcp")}) as node:
        result = await call(node, "storms")
        assert result.text == 'Found 1 storm.\n[image left out: image/png]\n{"names": ["Ylva"]}'
        assert json.loads(result.structured) == {"names": ["Ylva"]}
        offers = {offer.name: offer for offer, _ in decode(await node.request(FindTools(), FoundTools, to="weather"))}
        assert offers["storms"].annotations == {"readOnlyHint": True}
        assert offers["forecast"].output_schema["required"] == ["result"]


def test_names_for_models_are_valid_and_distinct():
    made = model_names(["a_b", "a.b", "a/b", "c.d", "x" * 100, "x" * 101, ""])
    assert (made[0], made[3]) == ("a_b", "c_d")
    assert len(set(made)) == 7
    assert all(0 < len(name) <= 64 for name in made)


async def test_only_allowed_tools_are_served_and_approvals_hold_them(url):
    async with weather() as server:
        options = {"allow": ["forecast", "weather.today"], "approvals": {"weather.today": "travel"}}
        with pytest.raises(AgentStopped, match="approvals agent"):
            await Node(url, agents=[McpTools(f"{server.url}/mcp", **options)]).start()
        desk = Approvals(approvers=[KeyPair.create().public])
        async with Node(url, agents={"weather": McpTools(f"{server.url}/mcp", **options), "approvals": desk}) as node:
            assert await names(node) == ["forecast", "weather_today"]
            with pytest.raises(SchemaMismatch, match="has no tool 'pid'"):
                await call(node, "pid")
            async with node.stream(CallTool(name="weather_today", arguments='{"city": "Oslo"}'), ToolResult) as answer:
                part = await anext(answer)
            assert (part.waits_for, bool(part.question_id)) == ("travel", True)


@pytest.mark.parametrize("options", [{"approvals": {"forcast": "travel"}}, {"allow": ["forecast", "tomorrow"]}])
async def test_agent_does_not_start_if_an_entry_matches_no_tool(options):
    desk = Approvals(approvers=[KeyPair.create().public])
    async with weather() as server:
        with pytest.raises(AgentStopped, match=r"which the MCP server does not have.*forecast"):
            await Node("memory://", agents=[desk, McpTools(f"{server.url}/mcp", **options)]).start()


async def test_tool_keeps_its_approval_when_a_new_tool_takes_its_name():
    desk = Approvals(approvers=[KeyPair.create().public])
    async with weather() as server:
        server.mcp.add_tool(lambda: "new", name="weather_today")
        tools = McpTools(f"{server.url}/mcp", approvals={"weather_today": "travel"})
        async with Node("memory://", agents={"weather": tools, "approvals": desk}) as node:
            (renamed,) = (name for name in await names(node) if name.startswith("weather_today_"))
            async with node.stream(CallTool(name=renamed, arguments='{"city": "Oslo"}'), ToolResult) as answer:
                assert (await anext(answer)).waits_for == "travel"


async def test_no_tool_is_offered_after_a_protected_tool_has_disappeared():
    desk = Approvals(approvers=[KeyPair.create().public])
    async with weather() as server:
        tools = McpTools(f"{server.url}/mcp", approvals={"weather.today": "travel"})
        async with Node("memory://", agents={"weather": tools, "approvals": desk}) as node:
            server.mcp.remove_tool("weather.today")
            assert "'weather.today', which the MCP server does not have" in (await call(node, "renamed")).text
            assert await names(node) == []
            assert (await call(node, "forecast", city="Oslo")).not_called


@pytest.mark.slow
async def test_cancellation_and_deadlines_reach_the_mcp_server(url):
    async with weather() as server, Node(url, agents={"weather": McpTools(f"{server.url}/mcp")}) as node:
        waiting = asyncio.create_task(call(node, "wait"))
        await server.started.wait()
        waiting.cancel()
        await server.cancelled.wait()
        server.cancelled.clear()
        with pytest.raises(DeadlineExceeded):
            await call(node, "wait", timeout_s=2)
        await server.cancelled.wait()


@pytest.mark.slow
async def test_tools_come_back_with_their_server(url):
    async with weather() as server:
        port = int(server.url.rpartition(":")[2])
    async with Node(url, agents={"weather": McpTools(f"{server.url}/mcp")}) as node:
        for number in range(2):
            result = await call(node, "forecast", city="Oslo")
            assert result.failed
            while await names(node):
                pass
            async with weather(port) as server:
                server.mcp.add_tool(lambda: "new", name=f"new{number}")
                while (await call(node, f"new{number}")).failed:  # An attempt to connect may have been under way.
                    pass
                assert f"new{number}" in await names(node)


@pytest.mark.extended
async def test_a_command_that_is_killed_or_hangs_is_started_again_and_no_process_remains(url):
    program = Path(foreign_mcp_server.__file__)
    tools = McpTools(command=[sys.executable, program.name], cwd=program.parent, timeout_s=2)

    async def pid():
        while (result := await call(node, "pid")).failed:
            pass
        return int(result.text)

    async with Node(url, agents={"weather": tools}) as node:
        pids = [await pid()]
        assert (await call(node, "crash")).text.endswith("It may have done its work in part.")
        pids.append(await pid())
        assert "gave no result within 2 s" in (await call(node, "freeze")).text
        pids.append(await pid())
    assert len(set(pids)) == 3
    for each in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(each, 0)


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({}, "either url="),
        ({"url": "localhost:8000"}, "not an HTTP address"),
        ({"command": "npx server"}, "as a list"),
        ({"command": ["no-such-program"]}, "was not found"),
        ({"command": [sys.executable], "cwd": "no-such-folder"}, "not a directory"),
        ({"url": "http://127.0.0.1", "cwd": "."}, "either url="),
        ({"url": "http://127.0.0.1", "auth": "key"}, "Pass an httpx2.Auth"),
        ({"url": "http://127.0.0.1", "allow": "forecast"}, "list of names"),
        ({"url": "http://127.0.0.1", "approvals": ["forecast"]}, "approval of each tool"),
        ({"url": "http://127.0.0.1", "timeout_s": 0}, "timeout_s"),
    ],
)
def test_mcp_tools_refuses_wrong_arguments(options, told):
    with pytest.raises(ConfigurationError, match=told):
        McpTools(**options)


class Booking(AgentExecutor):
    """Asks back once, and answers a greeting with a bare message."""

    async def execute(self, context, queue):
        task = TaskUpdater(queue, context.task_id, context.context_id)
        if context.get_user_input() == "hello":
            await queue.enqueue_event(a2a.Message(message_id="1", role="ROLE_AGENT", parts=[a2a.Part(text="Hello.")]))
        elif context.current_task is None:
            status = a2a.TaskStatus(state="TASK_STATE_WORKING")
            await queue.enqueue_event(a2a.Task(id=context.task_id, context_id=context.context_id, status=status))
            await task.requires_input(task.new_agent_message([a2a.Part(text="Where to?")]))
        else:
            await task.add_artifact([a2a.Part(text=f"Booked {context.get_user_input()}.")])
            await task.complete()

    async def cancel(self, context, queue):
        await TaskUpdater(queue, context.task_id, context.context_id).cancel()


@pytest.mark.parametrize("streaming", [True, False])
async def test_a2a_agent_continues_a_task_that_asks_for_input(url, streaming):
    app = Starlette()
    async with WebServer(app) as server:
        card = a2a.AgentCard(
            name="booking",
            capabilities=a2a.AgentCapabilities(streaming=streaming),
            supported_interfaces=[
                {"url": f"{server.url}/rpc", "protocol_binding": "JSONRPC", "protocol_version": "1.0"}
            ],
        )
        handler = DefaultRequestHandler(Booking(), InMemoryTaskStore(), card)
        app.routes.extend([*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/rpc")])
        async with Node(url, agents=[A2aAgent(server.url)]) as node:
            answers = [
                (await node.request(Ask(text=text, session="s"), Part)).text for text in ("book", "Oslo", "hello")
            ]
        await handler.aclose()
    assert answers == ["Where to?", "Booked Oslo.", "Hello."]
