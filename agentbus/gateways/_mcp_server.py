"""Serves the tools and conversations of agents as MCP tools. The SDK reads and writes the wire format.

A call that needs an approval normally waits. If the client may approve, MCP has it call twice: the first call ends
with ``input_required``, and the second call brings the decision. Sending the agent's request again would repeat the
work before the approval. So the request stays open between the two calls, under a random token.

``make gateways`` runs the ten scenarios of MCP's conformance suite for servers whose tools return text.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NoReturn

import mcp_types as types
from jsonschema import Draft202012Validator
from jsonschema.validators import validator_for
from mcp.server import Server
from mcp.server.context import ServerRequestContext
from mcp.shared.exceptions import MCPError
from referencing import Registry

from .._concurrency._tasks import spawn, wait_for_event
from .._lowlevel.frames import ON_WAIT
from .._version import __version__
from ..approvals import question_of
from ..conversations import Ask, Part
from ..conversations.tools._codec import CallTool, ToolResult, structured_content
from ..errors import AgentBusError, HandlerFailed, Refused, SchemaMismatch
from ._calls import Call, Caller, CallFactory
from ._catalog import Catalog, CatalogEntry
from ._clients import Client
from ._endings import MCP_ENDING, Ending, concealed
from ._mcp_approvals import ApprovalPrompt, decide, find_prompt
from ._mcp_names import ServedTool, ToolId, ToolNames
from ._responses import Keepalive

McpRequest = ServerRequestContext[Any, Any]

HOLD_S = 600.0
"""Seconds for which a request stays open after ``input_required``."""
INPUT_REQUIRED_SINCE = "2026-07-28"


@dataclass(slots=True)
class _OpenCall:
    """An agent's request, and what has been read of its reply.

    An agent reports a wait for approval in a chunk, in a note about the request, or in both. `events` merges the
    chunks and the notes, and ends with None. `reported` has the ids of the approvals that the client has seen.
    """

    owner: str
    tool: ServedTool
    answer: Call[Any]
    texts: list[str] = field(default_factory=list[str])
    result: ToolResult | None = None
    prompt: ApprovalPrompt | None = None
    events: asyncio.Queue[Part | ToolResult | None] = field(default_factory=asyncio.Queue[Part | ToolResult | None])
    reported: set[str] = field(default_factory=set[str])
    reader: asyncio.Task[None] = field(init=False)

    async def start(self) -> None:
        token = ON_WAIT.set(self._note_wait)
        try:
            await self.answer.__aenter__()
            self.reader = spawn(self._read_chunks(), "reply of an MCP call", expected=Exception)
        finally:
            ON_WAIT.reset(token)

    def _note_wait(self, _: object, approval: str, in_part: bool) -> None:
        if question_of(approval) and not in_part:
            self.events.put_nowait(Part(waits_for=str(approval), question_id=question_of(approval)))

    async def _read_chunks(self) -> None:
        try:
            async for part in self.answer:
                await self.events.join()  # A slow client slows the agent down.
                self.events.put_nowait(part)
        finally:
            self.events.put_nowait(None)

    async def next_event(self) -> Part | ToolResult | None:
        """Return the next chunk or wait, or None at the end of the reply. Raises the agent's error."""
        while (part := await self.events.get()) is not None:
            self.events.task_done()
            if not (part.waits_for and part.question_id):
                return part
            if part.text or part.question_id not in self.reported:
                self.reported.add(part.question_id)
                return part
        await self.reader
        return None

    def final_result(self) -> types.CallToolResult:
        offer, result = self.tool.offer, self.result
        if offer is None or result is None:
            return Ending(text="".join(self.texts)).mcp_result()
        text = concealed(result.text, f"the tool {offer.name}") if result.is_internal else result.text
        content: list[Any] = [types.TextContent(text=text)]
        if result.failed:
            ending = Ending(HandlerFailed(result.text), started=not result.not_called)
            return types.CallToolResult(content=content, is_error=True, _meta={MCP_ENDING: ending.name})
        data = structured_content(result, offer)
        if offer.output_schema and not _conforms(data, offer.output_schema):
            error = HandlerFailed("the tool has run, but its result is not the object that its output schema describes")
            return self.answer.ending(error, result.text).mcp_result()
        return types.CallToolResult(content=content, structured_content=data, is_error=False)

    async def aclose(self, *error: object) -> None:
        self.reader.cancel()
        await self.answer.__aexit__(*error)


class McpHandlers:
    """The handlers of an MCP server.

    Args:
        catalog: What the agents offer.
        names: The names of the tools.
        calls: Calls the agents.
        caller: Returns the caller of the current request.
        options: Further arguments for the SDK's server.
    """

    def __init__(
        self, catalog: Catalog, names: ToolNames, calls: CallFactory, caller: Callable[[], Caller], **options: Any
    ) -> None:
        self._catalog, self._names, self._calls, self._caller = catalog, names, calls, caller
        self._served: dict[tuple[str, ...], tuple[dict[str, CatalogEntry], dict[ToolId, ServedTool]]] = {}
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
        running = await self._catalog.running(self._caller().client.agents)
        await self._names.claim(self._entries())
        return [tool.listed for tool in self._tools().values() if tool.agent in running]

    async def find(self, name: str) -> ServedTool | None:
        if self._known(name) is None:
            await self.running_tools()
            await self._names.look_up(name)
        return self._known(name)

    def _entries(self) -> dict[str, CatalogEntry]:
        """The client's agents, including those that have stopped."""
        known = self._catalog.known
        return {agent: known[agent] for agent in self._caller().client.agents if agent in known}

    def _tools(self) -> dict[ToolId, ServedTool]:
        agents, entries = self._caller().client.agents, self._entries()
        if agents not in self._served or self._served[agents][0] != entries:
            if not self._names.is_complete(entries):  # These names are provisional, so they are not cached.
                return self._names.served(entries)
            self._served[agents] = entries, self._names.served(entries)
        return self._served[agents][1]

    def _known(self, name: str) -> ServedTool | None:
        owner = self._names.owner(name, self._entries())
        return owner and self._tools().get(owner)

    def _schema(self, name: str) -> dict[str, Any] | None:
        tool = self._known(name)
        return tool.listed.input_schema if tool else None

    async def _list_tools(self, request: McpRequest, params: object) -> types.ListToolsResult:
        return types.ListToolsResult(tools=await self.running_tools())

    async def _call_tool(
        self, request: McpRequest, params: types.CallToolRequestParams
    ) -> types.CallToolResult | types.InputRequiredResult:
        caller, call = self._caller(), None
        try:
            async with AsyncExitStack() as stack:
                if params.request_state:
                    call = self._take(params.request_state, caller)
                    stack.push_async_callback(call.aclose)
                    await self._decide(call, caller, params)
                else:
                    tool = await self.find(params.name) or self._unknown(params.name)
                    answer = self._request(caller, tool, params.arguments or {}, _trace(request))
                    call = _OpenCall(caller.owner, tool, answer)
                    await call.start()
                    stack.push_async_exit(call.aclose)
                await self._read(call, caller, request)
                if call.prompt is None:
                    return call.final_result()
                stack.pop_all()
                return self._hold(call, call.prompt, caller.client)
        except AgentBusError as error:
            return (call.answer.ending(error, "".join(call.texts)) if call else Ending(error)).mcp_result()

    def _unknown(self, name: str) -> NoReturn:
        owner, remedy = self._names.owner(name, {}), "List the tools again"
        if owner is not None and owner[0] in self._caller().client.agents:
            remedy = f"It belongs to the agent {owner[0]!r}, which is not running or no longer has it"
        elif renamed := [tool.listed.name for (_, own), tool in self._tools().items() if name and own == name]:
            remedy = f"Several agents have had this name, so call {' or '.join(renamed)}"
        raise MCPError(types.INVALID_PARAMS, f"there is no tool {name[:200]!r}. {remedy}")

    def _request(self, caller: Caller, tool: ServedTool, arguments: dict[str, Any], trace: str) -> Call[Any]:
        if tool.offer is not None:
            call = CallTool(name=tool.offer.name, arguments=json.dumps(arguments))
            return self._calls.call(caller, call, ToolResult, to=tool.agent, trace=trace)
        text, session = arguments.get("text"), arguments.get("session") or ""
        if not isinstance(text, str) or not isinstance(session, str):
            raise SchemaMismatch("the argument `text` is required. Pass `text` and `session` as strings")
        ask, behavior = Ask(text=text, session=session), self._catalog.known[tool.agent].chat
        return self._calls.call(caller, ask, Part, to=tool.agent, behavior=behavior, trace=trace)

    async def _read(self, call: _OpenCall, caller: Caller, request: McpRequest) -> None:
        """Report parts as progress until the reply ends, or until the client must be asked for an approval."""
        count, status = 0, "working"

        async def report(message: str) -> None:
            nonlocal count
            count += 1
            await request.session.report_progress(count, message=message)

        with Keepalive(lambda: report(status)) as keepalive:
            while (part := await call.next_event()) is not None:
                keepalive.touch()
                if part.waits_for:
                    if part.question_id and _may_approve(caller, request):
                        call.prompt = await find_prompt(caller, part.question_id)
                        if call.prompt is not None:
                            return
                    status = f"waiting for the approval {part.waits_for!r} (id {part.question_id})"
                    if isinstance(part, Part) and part.text:  # It may be the link at which the user must sign in.
                        call.texts.append(part.text)
                        status += f": {part.text.strip()}"
                    await report(status)
                elif isinstance(part, ToolResult):
                    call.result = part
                else:
                    call.texts.append(part.text)
                    if part.HasField("output"):
                        call.texts = [part.output]
                    if part.text or part.tool or part.status:
                        status = part.status or "working"
                        await report(part.text or part.status or f"calling {part.tool}")

    def _hold(self, call: _OpenCall, prompt: ApprovalPrompt, client: Client) -> types.InputRequiredResult:
        async def expire() -> None:
            await wait_for_event(withdrawn, HOLD_S)
            del self._held[token]
            await call.aclose()

        token, withdrawn = secrets.token_urlsafe(32), asyncio.Event()
        self._held[token] = call, spawn(expire(), "call that waits for input")
        client.abort_until_done(self._held[token][1], withdrawn.set)
        form = types.ElicitRequestFormParams(message=prompt.text, requested_schema={"type": "object", "properties": {}})
        return types.InputRequiredResult(
            input_requests={"approval": types.ElicitRequest(params=form)}, request_state=token
        )

    def _take(self, token: str, caller: Caller) -> _OpenCall:
        if token not in self._held or self._held[token][0].owner != caller.owner:
            raise MCPError(
                types.INVALID_PARAMS,
                "the requestState has expired, was used, or is from another gateway process. Call the tool again",
            )
        call, expiry = self._held.pop(token)
        expiry.cancel()
        caller.call = call.answer
        return call

    async def _decide(self, call: _OpenCall, caller: Caller, params: types.CallToolRequestParams) -> None:
        prompt, call.prompt = call.prompt, None
        response, key_file = (params.input_responses or {}).get("approval"), caller.approver_key
        if prompt is None or key_file is None or not isinstance(response, types.ElicitResult):
            raise Refused("the call has no decision that this client may make. Call the tool again")
        try:
            await decide(caller.client.ctx, prompt, key_file, approved=response.action == "accept")
        except Refused:
            if await find_prompt(caller, prompt.call.id):
                raise  # Otherwise the question was settled meanwhile, and the agent's reply has the outcome.


def _conforms(data: object, schema: Mapping[str, Any]) -> bool:
    """The official client raises an error for a result that violates its schema, and drops the result's text."""
    try:
        return _validator(json.dumps(schema)).is_valid(data)
    except Exception:  # Another agent has offered the schema, which may be invalid in any way.
        return False


@lru_cache(maxsize=1024)
def _validator(schema_json: str) -> Any:
    schema = json.loads(schema_json)
    kind: Any = validator_for(schema, Draft202012Validator)
    return kind(schema, registry=Registry[Any]())  # With this registry, no URL is fetched.


def _trace(request: McpRequest) -> str:
    found = (request.meta or {}).get("traceparent") or (request.request and request.request.headers.get("traceparent"))
    return found if isinstance(found, str) else ""


def _may_approve(caller: Caller, request: McpRequest) -> bool:
    capabilities = request.session.client_capabilities
    asks = capabilities.elicitation if capabilities else None
    shows_forms = asks is not None and (asks.form is not None or asks.url is None)
    return bool(caller.approver_key) and shows_forms and request.protocol_version >= INPUT_REQUIRED_SINCE
