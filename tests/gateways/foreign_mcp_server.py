"""An MCP server that knows nothing of agentbus. As a program, it speaks on standard input and output."""

from __future__ import annotations

import asyncio
import os
import signal

from mcp.server.mcpserver import Context, MCPServer
from mcp_types import CallToolResult, ImageContent, TextContent, ToolAnnotations

LONG_NAME = "x" * 100


def weather_server(started=None, cancelled=None):
    server = MCPServer("weather", log_level="CRITICAL")

    async def forecast(city: str) -> str:
        """Tells the weather."""
        return f"rain in {city}"

    for name in ("forecast", "weather.today", LONG_NAME):
        server.add_tool(forecast, name=name)

    @server.tool()
    async def key(ctx: Context) -> str:
        """Repeats a header."""
        return ctx.request_context.request.headers.get("x-key", "")

    @server.tool()
    async def fail() -> str:
        """Fails."""
        raise ValueError("no clouds")

    @server.tool()
    async def wait() -> str:
        """Never returns."""
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    @server.tool()
    async def pid() -> str:
        """Tells the process id."""
        return str(os.getpid())

    @server.tool()
    async def crash() -> str:
        """Ends the server's process."""
        os._exit(1)

    @server.tool()
    async def freeze() -> str:
        """Blocks the whole server."""
        while True:
            signal.pause()

    @server.tool(annotations=ToolAnnotations(read_only_hint=True))
    async def storms() -> CallToolResult:
        """Lists the storms."""
        blocks = [TextContent(text="Found 1 storm."), ImageContent(data="AAAA", mime_type="image/png")]
        return CallToolResult(content=blocks, structured_content={"names": ["Ylva"]})

    return server


if __name__ == "__main__":
    weather_server().run()
