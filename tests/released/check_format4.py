"""This version opens the data of format version 4, and continues to work with it: ``make released``.

The release abe12dce writes the data in each run, because events, sessions, identities and certificates expire.
"""

import json
import os
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from agentbus import Node
from harness.nats_server import NatsServer, free_cluster_port
from tests.cli.commands import agentbus, environment

from . import format4
from .format4 import SOURCE, command, entries_of, joined, machines, running

pytestmark = pytest.mark.timeout(600)  # The first test also waits until the data is written.
RELEASE = Path(os.environ["AGENTBUS_RELEASED"], "abe12dce")


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("format4")
    server = NatsServer(folder).start()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(folder)
            patch.setenv("AGENTBUS_HOME", str(folder / "home"))
            patch.setenv("LANGSMITH_TRACING", "false")
            program = [sys.executable, format4.__file__, server.url, str(free_cluster_port())]
            subprocess.run(program, env={**os.environ, "PYTHONPATH": str(RELEASE)}, check=True)
            stored = json.loads(Path("stored.json").read_text())
            assert stored["source"] == str(RELEASE)
            shutil.copytree("realm", "restored-realm")  # Two tests each migrate their own copy of the folder.
            server.restart(kill=False)
            yield SimpleNamespace(url=server.url, tokens=stored["tokens"])
    finally:
        server.kill()


@pytest.fixture
def empty_server(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server
    server.kill()


async def check_entries(node):
    await format4.buy(node, "new")
    entries = await format4.handled(node, "open", "new")
    assert entries.source == str(SOURCE)
    assert sorted(entries.texts[:5]) == sorted([*entries_of("first", "saved"), "checkpoint"])
    assert sorted(entries.texts[5:]) == sorted(entries_of("open", "unsaved", "waiting", "new"))


async def check_shop(url, realm):
    async with Node(url, realm=realm) as node, running(f"run format4:Shop --url {url} --realm {realm}"):
        await check_entries(node)


async def check_graph(url):
    steps = []
    async with Node(url, realm="crashed", agents=[format4.planner(steps)]) as node:
        assert await format4.say(node, "2") == "3 nights for 2 at Hotel Oslo, fare 90, known {'Oslo': 90}"
        assert steps == []
        answers = [await format4.say(node, text) for text in ("Rome", "4", "1")]
    assert answers == ["Nights?", "Guests?", "4 nights for 1 at Hotel Rome, fare 90, known {'Oslo': 90, 'Rome': 90}"]


async def check_refused(token, reason):
    variables = environment(AGENTBUS_JOIN=token, AGENTBUS_HOME=os.environ["AGENTBUS_HOME"])
    ended = await agentbus("run", "tests.released.format4:Idle", "--node-name", "refused", env=variables)
    assert (ended.status, reason in ended.err) == (1, True), ended.err


@pytest.mark.parametrize("realm", ["crashed", "stopped"])
async def test_a_singleton_of_the_release_is_continued_exactly(written, realm):
    await check_shop(written.url, realm)


async def test_a_paused_graph_continues_with_its_subgraph_its_finished_nodes_and_its_store(written):
    await check_graph(written.url)


async def test_a_backup_without_identities_is_restored(written, empty_server):
    await command(f"restore plain.backup --url {empty_server.url}")
    await check_shop(empty_server.url, "crashed")
    await check_graph(empty_server.url)


async def test_machines_continue_with_their_files_their_data_and_their_tokens(written):
    tokens = written.tokens
    async with machines("data"), AsyncExitStack() as stack:
        await command("realm push realm")
        await stack.enter_async_context(joined(tokens["any"], "format4:Idle", "newcomer"))
        # The token was replaced, so only the stored identity lets this node start.
        async with joined(tokens["replaced"], "format4:Shop", "old"), format4.customer() as node:
            await check_entries(node)
        await check_refused(tokens["replaced"], "replaced")
        await check_refused(tokens["shop"], "idle")
        async with joined(await command("realm join-token realm --agent idle"), "format4:Idle", "latest"):
            await command("backup again.backup --realm-dir realm")


async def test_a_backup_with_identities_is_restored_on_empty_machines(written):
    async with machines("restored", "--no-enroller"):
        await command("restore secure.backup --realm-dir restored-realm")
    async with machines("restored"), joined(written.tokens["shop"], "format4:Shop", "new"), format4.customer() as node:
        await check_entries(node)
        await check_refused(written.tokens["replaced"], "replaced")
        token = await command("realm join-token restored-realm --agent idle")
        async with joined(token, "format4:Idle", "after-restore"):
            await command("backup restored.backup --realm-dir restored-realm")
