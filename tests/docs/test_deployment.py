"""The commands of docs/deployment.md work. Each host is a folder with its own loopback address.

`python -m bench.machines` runs the same commands in network namespaces, and replaces machines.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import re
import shutil
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agentbus.security.realm._machine_files import MachineFile
from bench.machines.manual import OPERATOR, PAGE, ROOT, Step, steps
from harness.nats_server import free_cluster_port
from tests.cli import forked

NETWORK = "127.{}.{}".format(*random.SystemRandom().sample(range(1, 255), 2))
"""All servers use the same ports, so each server needs its own address."""
ADDRESSES = {host: f"{NETWORK}.{number}" for number, host in enumerate("abc", 1)}
WITHIN_S = 120.0


class Terminals:
    """Runs each command in the folder of its machine."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.running: list[forked.Forked] = []
        self._token = ""
        for machine in (OPERATOR, *ADDRESSES):
            (folder / machine).mkdir()
            shutil.copy(ROOT / "examples" / "deployment" / "app.py", folder / machine)

    async def type(self, step: Step) -> str:
        """Return a command's output, or its first line if the command keeps running."""
        words = re.sub(
            r"(?<=--host )[abc]\b|\b[abc](?=\.server)", lambda host: ADDRESSES[host[0]], step.command
        ).split()
        if words[1:3] == ["realm", "init"]:
            words += ["--port", str(free_cluster_port(1))]
        home = self.folder / step.machine
        if words[0] == "scp":
            return str(shutil.copy(home / words[1], self.folder / words[2].removesuffix(":")))
        environment = {**os.environ, "AGENTBUS_HOME": str(home / "state")}
        if words[0] == "AGENTBUS_JOIN=TOKEN":
            words, environment["AGENTBUS_JOIN"] = [*words[1:], "--json"], self._token
        if words[1] in ("server", "run", "dashboard"):
            return await self._start(words, home, environment)
        process = await forked.start(words, cwd=home, env=environment)
        output, errors = (stream.decode() for stream in await process.communicate())
        assert process.returncode == 0, f"{step.command}\n{output}\n{errors}"
        self._token = "".join(re.findall(r"^join token +(\S+)", output, re.M)) or self._token
        return output

    async def _start(self, words: list[str], home: Path, environment: dict[str, str]) -> str:
        log = home / f"{words[1]}.log"
        with log.open("wb") as errors:
            process = await forked.start(words, cwd=home, env=environment, stderr=errors)
        self.running.append(process)
        line = await process.stdout.readline()
        assert line, log.read_text()
        return line.decode()


@pytest.fixture
async def terminals(tmp_path: Path) -> AsyncIterator[Terminals]:
    made = Terminals(tmp_path)
    yield made
    for process in reversed(made.running):
        process.send_signal(signal.SIGTERM)
        await process.communicate()


@pytest.mark.slow
async def test_the_commands_of_the_page_set_up_a_cluster_with_a_node_and_a_dashboard(
    default_sync: None, terminals: Terminals
) -> None:
    async with asyncio.timeout(WITHIN_S):
        *_, node = [await terminals.type(step) for step in steps("Set up the cluster")]
        assert "greeter" in json.loads(node)["agents"]

        cluster, _ = [await terminals.type(step) for step in steps("Check the cluster")]
        assert re.findall(r"^(default-\d) +online", cluster, re.M) == ["default-1", "default-2", "default-3"]

        enroll, dashboard = steps("Give a dashboard its identity")
        await terminals.type(enroll)
        assert "http://127.0.0.1:" in await terminals.type(Step(OPERATOR, f"{dashboard.command} --port 0"))
        await terminals.type(enroll)  # The same command renews the identity.
        reply = await terminals.type(Step(OPERATOR, 'agentbus call --identity dashboard.id greeter StringValue "Ada"'))
        assert reply == '"Hello, Ada!"\n'

        [(old, new)] = re.findall(r"^1\. Replace `(.+?)` with `(.+?)` in", PAGE.read_text(), re.M)
        realm = terminals.folder / OPERATOR / "prod"
        assert syncing(realm) == [True] * 3
        for config in realm.glob("servers/*/server.conf"):
            config.write_text(config.read_text().replace(old, new))
        await terminals.type(Step(OPERATOR, "agentbus realm push prod"))
        assert syncing(realm) == [False] * 3


def syncing(realm: Path) -> list[bool]:
    return ['"always"' in MachineFile.load(path).files["server.conf"] for path in realm.glob("*.server")]
