"""The agent behind `agentbus mcp`, which serves MCP on standard input and output."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from mcp.server import NotificationOptions
from mcp.server.stdio import stdio_server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged
from mcp_types import NotificationParams

from .._concurrency._tasks import background, restarting
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ._calls import Caller, CallFactory
from ._catalog import Catalog
from ._clients import Client
from ._clients_file import ClientSettings
from ._gateway import served_names
from ._mcp_names import ToolNames
from ._mcp_server import McpHandlers, McpRequest
from ._store import GatewayStore

POLL_S = 2.0


async def _input_lines() -> AsyncIterator[str]:
    """The SDK's own reader cannot be cancelled, so SIGTERM and Ctrl-C would wait for the next line of input."""
    loop, lines = asyncio.get_running_loop(), asyncio.Queue[bytes]()

    def read() -> None:
        with suppress(RuntimeError):  # The event loop has been closed.
            with suppress(OSError), open(0, "rb", closefd=False) as source:
                for line in source:
                    loop.call_soon_threadsafe(lines.put_nowait, line)
            loop.call_soon_threadsafe(lines.put_nowait, b"")

    threading.Thread(target=read, name="standard input", daemon=True).start()
    while line := await lines.get():
        yield line.decode(errors="surrogateescape")  # The SDK then answers invalid UTF-8 with an error.


class StdioGateway(Agent):
    """Serves agents to the MCP client that has started this process, and stops the process when its input ends."""

    # A broken pipe looks like an outage but never recovers, so the limit is explicit.
    supervision = Supervision(on_failure="resume", max_restarts=3)

    def __init__(self, agents: Sequence[str]) -> None:
        self._agents = served_names(agents)
        self._changes = InMemorySubscriptionBus()
        self._session: Any = None

    @lifespan
    async def _serve(self, ctx: Context) -> None:
        client = Client(ClientSettings(name=ctx.me), ctx, self._agents)
        lines: Any = _input_lines()
        async with aclosing(Catalog(ctx)) as catalog, stdio_server(lines) as (reader, writer):
            names, listen = ToolNames(ctx, GatewayStore(ctx)), ListenHandler(self._changes)
            handlers = McpHandlers(
                catalog, names, CallFactory(), lambda: Caller(client), on_subscriptions_listen=listen
            )
            server = handlers.server
            server.add_notification_handler("notifications/initialized", NotificationParams, self._initialized)
            options = server.create_initialization_options(NotificationOptions(tools_changed=True))
            async with background(restarting(partial(self._announce_changes, handlers, ctx)), f"{ctx.me}: tools"):
                await server.run(reader, writer, options)
        signal.raise_signal(signal.SIGTERM)  # Returning would stop the node too, but with a warning.
        await asyncio.Event().wait()

    async def _initialized(self, request: McpRequest, params: object) -> None:
        self._session = request.session  # Before 2026-07-28, a client is notified without subscribing.

    async def _announce_changes(self, handlers: McpHandlers, ctx: Context) -> None:
        """A desktop program lists the tools only once, and often starts before the agents."""
        before = await handlers.running_tools()
        if not before:
            ctx.log.warning("none of these agents is running with tools or a conversation", agents=list(self._agents))
        while True:
            await asyncio.sleep(POLL_S)
            if (tools := await handlers.running_tools()) != before:
                before = tools
                await self._changes.publish(ToolsListChanged())
                if self._session is not None:
                    await self._session.send_tool_list_changed()
