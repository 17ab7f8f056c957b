"""Run a new site's server for a moment, so that its streams exist before it has an uplink or an enroller."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from agentbus._support._file_operations import replace_file, sync_tree
from agentbus.errors import ServerFailed
from agentbus.messaging._sites._config_syntax import Settings, config_text, overridden, parse_config
from agentbus.transports.embedded._guardian_launcher import find_server
from agentbus.transports.embedded._server_guardian import file_tail, free_port
from agentbus.transports.embedded._server_launcher import launch_server, until_listening

START_S, STOP_S = 60.0, 10.0
_CONFIG, _OUTPUT = "seeding.conf", "seeding.out"


@asynccontextmanager
async def offline_server(folder: Path) -> AsyncGenerator[str]:
    """Run the server of a site's folder on a free loopback port, without its uplink.

    Yields ``HOST:PORT``, after ``USER:PASSWORD@`` if the server requires a password.

    Raises:
        ServerFailed: The server did not start.
    """
    path = folder / "server.conf"
    settings = parse_config(path.read_text("utf-8"), path)
    settings.pop("leafnodes", None)
    port = free_port("127.0.0.1", 0)
    replace_file(folder / _CONFIG, config_text(overridden(settings, {"host": "127.0.0.1", "port": port})).encode())
    try:
        async with launch_server(find_server(), folder, _CONFIG, _OUTPUT, stop_s=STOP_S) as process:
            try:
                async with asyncio.timeout(START_S):
                    listens = await until_listening(process, folder)
            except TimeoutError:
                remedy = "Run the command again with --update."
                raise ServerFailed(f"the server in {folder} is not up after {START_S:g} s. {remedy}") from None
            if not listens:
                output = file_tail(folder / _OUTPUT)
                raise ServerFailed(f"the server in {folder} has exited. Its last output was:\n{output}")
            yield f"{_login(settings)}127.0.0.1:{port}"
        await asyncio.to_thread(sync_tree, folder / "jetstream")
    finally:
        for name in (_CONFIG, _OUTPUT):
            (folder / name).unlink(missing_ok=True)


def _login(settings: Settings) -> str:
    login = settings.get("authorization", {})
    return f"{login['user']}:{login['password']}@" if "password" in login else ""
