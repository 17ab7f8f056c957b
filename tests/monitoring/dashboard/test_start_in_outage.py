"""The command starts while no server is running, so that it can report the outage."""

import asyncio
import json
import signal
import sys
from contextlib import asynccontextmanager, suppress

import httpx2
import pytest

from agentbus import Agent, Node
from tests.cli.commands import end, environment, line

from .test_dashboard import act, problems, server, view  # noqa: F401

pytestmark = pytest.mark.slow
IMPATIENT_COMMAND = """
from agentbus.cli._main import main
from agentbus.cli.commands import _dashboard

_dashboard.START_S = 0.1
raise SystemExit(main())
"""


@asynccontextmanager
async def command(folder, url):
    words = sys.executable, "-c", IMPATIENT_COMMAND, "dashboard", "--url", url, "--port", "0", "--json"
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(*words, env=environment(AGENTBUS_HOME=str(folder)), **pipes)
    try:
        printed = json.loads(await line(process.stdout))
        async with httpx2.AsyncClient(base_url=printed["url"], trust_env=False, timeout=60) as page:
            page.headers["Authorization"] = f"Bearer {printed['link'].partition('token=')[2]}"
            yield page
        ended = await end(process, signal.SIGTERM)
        assert ended.status == 0, ended.err
        assert "starts without a connection" in ended.err
        assert "Traceback" not in ended.err
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def test_dashboard_reports_the_outage_and_stops_gracefully(tmp_path, server):  # noqa: F811
    server.kill()
    async with command(tmp_path, server.url) as page:
        assert not (await view(page, "problems", lambda v: "broker/" in problems(v)))["complete"]
        for name in ("broker", "nodes", "jobs", "conversations", "approvals", "dead-letters", "history"):
            await view(page, name)
        assert 'agentbus_realm_connected{realm="default"} 0' in (await page.get("/metrics")).text
        assert (await act(page, "dismiss")).status_code == 503


async def test_dashboard_connects_when_a_server_starts(tmp_path, server):  # noqa: F811
    server.kill()
    async with command(tmp_path, server.url) as page:
        server.start()
        async with Node(server.url, agents={"idle": Agent()}):
            await view(page, "problems", lambda v: v["agents"] == 1 and v["complete"] and not v["problems"])
