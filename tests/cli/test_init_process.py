"""``agentbus run`` and ``agentbus server`` as the first process of a container."""

import asyncio
import signal
import sys
from contextlib import asynccontextmanager, suppress

import psutil
import pytest

from harness.nats_server import free_port
from tests.cli.commands import environment, finish, line, line_with

pytestmark = pytest.mark.slow

TOOLS = """
import asyncio, os, subprocess
from agentbus import Agent, on_start, on_stop

class Tools(Agent):
    @on_start
    async def work(self, ctx):
        own = subprocess.Popen("exit 7", shell=True)
        os.waitid(os.P_PID, own.pid, os.WEXITED | os.WNOWAIT)
        orphans = [int(subprocess.check_output("cat /dev/null & echo $!", shell=True)) for _ in range(20)]
        while any(os.path.exists(f"/proc/{orphan}") for orphan in orphans):
            await asyncio.sleep(0.05)
        print("status", own.wait(), flush=True)

    @on_stop
    async def leave(self, ctx):
        print("stopped", flush=True)
"""


@asynccontextmanager
async def container(folder, *words):
    unshare = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.PIPE}
    env = environment(AGENTBUS_HOME=str(folder / "home"))
    process = await asyncio.create_subprocess_exec(
        *unshare, sys.executable, "-m", "agentbus", *words, cwd=folder, env=env, **pipes
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def test_run_reaps_orphans_but_not_a_handlers_subprocess_and_stops_gracefully(tmp_path):
    (tmp_path / "tools.py").write_text(TOOLS)
    async with container(tmp_path, "run", "--url", "memory://", "tools:Tools") as process:
        assert (await line(process.stdout)).strip() == "status 7"
        await line_with(process.stderr, "node started")
        (init,) = psutil.Process(process.pid).children()
        init.send_signal(signal.SIGUSR1)
        init.terminate()
        ended = await finish(process)
    assert (ended.status, ended.out.strip()) == (0, "stopped"), ended.err


async def test_container_ends_with_the_status_of_a_killed_server_command(tmp_path):
    async with container(tmp_path, "server", "--port", str(free_port()), "--json") as process:
        await line(process.stdout)
        (init,) = psutil.Process(process.pid).children()
        (command,) = (each for each in init.children() if each.cmdline() == init.cmdline())
        command.kill()
        assert (await finish(process)).status == 128 + signal.SIGKILL


async def test_container_ends_with_the_status_of_a_failed_command(tmp_path):
    async with container(tmp_path, "run", "--wrong") as process:
        assert (await finish(process)).status == 2
