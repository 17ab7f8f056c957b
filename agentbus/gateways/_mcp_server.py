"""Serves the tools and conversations of agents as MCP tools. The SDK reads and writes the wire format.

A call that needs an approval normally waits. If the client may approve, MCP has it call twice: the first call ends
with ``input_required``, and the second call brings the decision. Sending the agent's request again would repeat the
work before the approval. So the request stays open between the two calls, under a random token.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any

import mcp_types as types
from mcp.server import Server
from mcp.server.context import ServerRequestContext
from mcp.shared.exceptions import MCPError

from .. import __version__
from ..agents._streamed_replies import Answer
from ..conversations import Ask, Part
from ..conversations.tools._codec import CallTool, ToolResult
from ..errors import AgentBusError, Refused, SchemaMismatch, said
from ._catalog import Catalog, CatalogEntry
from ._clients import Client
from ._mcp_approvals import ApprovalPrompt, decide, find_prompt
from ._mcp_names import ServedTool, served_tools
from ._responses import Keepalive

McpRequest = ServerRequestContext[Any, Any]

HOLD_S = 600.0
"""Seconds for which a request stays open after ``input_required``."""
INPUT_REQUIRED_SINCE = "2026-07-28"


@dataclass(slots=True)
class _OpenCall:
    """An agent's request, and what has been read of its reply."""

    client: str
    answer: Answer[Any]
    texts: list[str] = field(default_factory=list[str])
    failed: bool = False
    prompt: ApprovalPrompt | None = None

    async def aclose(self) -> None:
        await self.answer.__aexit__(None, None, None)


class McpHandlers:
    """The handlers of an MCP server.

    Args:
        catalog: What the agents offer.
        client: Returns the client of the current request.
        options: Further arguments for the SDK's server.
    """

    def __init__(self, catalog: Catalog, client: Callable[[], Client], **options: Any) -> None:
        self._catalog, self._client = catalog, client
        self._named: dict[tuple[str, ...], tuple[dict[str, CatalogEntry], dict[str, ServedTool]]] = {}
        self._held: dict[str, tuple[_OpenCall, asyncio.Task[None]]] = {}
        self.server: Server[Any] = Server(
            "agentbus",
            version=__version__,
            on_list_tools=self._list_tools,
            on_call_tool=self._call_tool,
            get_tool_input_schema=self._schema,  # Otherwise the SDK lists all tools before each call.
            **options,
        )

    async def aclose(self) -> None:
        while self._held:
            call, expiry = self._held.popitem()[1]
            expiry.cancel()
            await call.aclose()

    async def running_tools(self) -> list[types.Tool]:
        running = await self._catalog.running(self._client().agents)
        return [tool.listed for tool in self._tools().values() if tool.agent in running]

    def _tools(self) -> dict[str, ServedTool]:
        """The client's tools. Stopped agents count too, so that their absence renames no tool."""
        agents, known = self._client().agents, self._catalog.known
        entries = {agent: known[agent] for agent in agents if agent in known}
        if agents not in self._named or self._named[agents][0] != entries:
            self._named[agents] = entries, served_tools(entries)
        return self._named[agents][1]

    def _schema(self, name: str) -> dict[str, Any] | None:
        tool = self._tools().get(name)
        return tool.listed.input_schema if tool else None

    async def _list_tools(self, request: McpRequest, params: object) -> types.ListToolsResult:
        return types.ListToolsResult(tools=await self.running_tools())

    async def _call_tool(
        self, request: McpRequest, params: types.CallToolRequestParams
    ) -> types.CallToolResult | types.InputRequiredResult:
        client = self._client()
        try:
            async with AsyncExitStack() as stack:
                if params.request_state:
                    call = self._take(params.request_state, client)
                    stack.push_async_callback(call.aclose)
                    await self._decide(call, client, params)
                else:
                    answer = _request(client, await self._find(params.name), params.arguments or {}, _trace(request))
                    call = _OpenCall(client.name, await stack.enter_async_context(answer))
                await self._read(call, client, request)
                if call.prompt is None:
                    return _result("".join(call.texts), failed=call.failed)
                stack.pop_all()
                return self._hold(call, call.prompt, client)
        except AgentBusError as error:
            return _result(f"{type(error).__name__}: {said(error)}", failed=True)

    async def _find(self, name: str) -> ServedTool:
        if name not in self._tools():
            await self.running_tools()
        tools = self._tools()
        if name not in tools:
            renamed = " or ".join(listed for listed, tool in tools.items() if name and tool.name == name)
            remedy = f"Several agents have it, so call {renamed}" if renamed else "List the tools again"
            raise MCPError(types.INVALID_PARAMS, f"there is no tool {name[:200]!r}. {remedy}")
        return tools[name]

    async def _read(self, call: _OpenCall, client: Client, request: McpRequest) -> None:
        """Report parts as progress until the reply ends, or until the client must be asked for an approval."""
        count, status = 0, "working"

        async def report(message: str) -> None:
            nonlocal count
            count += 1
            await request.session.report_progress(count, message=message)

        with Keepalive(lambda: report(status)) as keepalive:
            async for part in call.answer:
                keepalive.touch()
                if part.waits_for:
                    if part.question_id and _may_approve(client, request):
                        call.prompt = await find_prompt(client.ctx, part.question_id, client.name)
                        if call.prompt is not None:
                            return
                    status = f"waiting for the approval {part.waits_for!r} (id {part.question_id})"
                    await report(status)
                elif isinstance(part, ToolResult):
                    call.texts, call.failed = [part.text], part.failed
                elif part.text or part.tool:
                    status = "working"
                    call.texts.append(part.text)
                    await report(part.text or f"calling {part.tool}")

    def _hold(self, call: _OpenCall, prompt: ApprovalPrompt, client: Client) -> types.InputRequiredResult:
        async def expire() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(HOLD_S):
                    await withdrawn.wait()
            del self._held[token]
            await call.aclose()

        token, withdrawn = secrets.token_urlsafe(32), asyncio.Event()
        self._held[token] = call, asyncio.create_task(expire(), name="call that waits for input")
        client.abort_until_done(self._held[token][1], withdrawn.set)
        form = types.ElicitRequestFormParams(message=prompt.text, requested_schema={"type": "object", "properties": {}})
        return types.InputRequiredResult(
            input_requests={"approval": types.ElicitRequest(params=form)}, request_state=token
        )

    def _take(self, token: str, client: Client) -> _OpenCall:
        if token not in self._held or self._held[token][0].client != client.name:
            raise MCPError(
                types.INVALID_PARAMS,
                "the requestState has expired, was used, or is from another gateway process. Call the tool again",
            )
        call, expiry = self._held.pop(token)
        expiry.cancel()
        return call

    async def _decide(self, call: _OpenCall, client: Client, params: types.CallToolRequestParams) -> None:
        prompt, call.prompt = call.prompt, None
        response, key_file = (params.input_responses or {}).get("approval"), client.settings.approver_key
        if prompt is None or key_file is None or not isinstance(response, types.ElicitResult):
            raise Refused("the call has no decision that this client may make. Call the tool again")
        try:
            await decide(client.ctx, prompt, key_file, approved=response.action == "accept")
        except Refused:
            if await find_prompt(client.ctx, prompt.call.id, client.name):
                raise  # Otherwise the question was settled meanwhile, and the agent's reply has the outcome.


def _request(client: Client, tool: ServedTool, arguments: dict[str, Any], trace: str) -> Answer[Any]:
    if tool.name:
        call = CallTool(name=tool.name, arguments=json.dumps(arguments))
        return client.stream(call, ToolResult, to=tool.agent, trace=trace)
    text, session = arguments.get("text"), arguments.get("session") or ""
    if not isinstance(text, str) or not isinstance(session, str):
        raise SchemaMismatch("the argument `text` is required. Pass `text` and `session` as strings")
    return client.stream(Ask(text=text, session=session), Part, to=tool.agent, trace=trace)


def _trace(request: McpRequest) -> str:
    found = (request.meta or {}).get("traceparent") or (request.request and request.request.headers.get("traceparent"))
    return found if isinstance(found, str) else ""


def _may_approve(client: Client, request: McpRequest) -> bool:
    capabilities = request.session.client_capabilities
    asks = capabilities.elicitation if capabilities else None
    shows_forms = asks is not None and (asks.form is not None or asks.url is None)
    return bool(client.settings.approver_key) and shows_forms and request.protocol_version >= INPUT_REQUIRED_SINCE


def _result(text: str, *, failed: bool) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(text=text)], is_error=failed)
