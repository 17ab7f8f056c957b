"""The migration is refused beside the real nodes of each release, and runs once they have stopped."""

from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.errors import ConfigurationError
from agentbus.security import Identity
from bench._harness.checkout import RELEASES
from harness.nats_server import free_port
from harness.waiting import until
from tests.cli.commands import ROOT, agentbus, line_with, python

from . import old_shop
from .format5 import command
from .old_shop import Shop
from .releases import environment_of, run_command, serving, source_of

LAST = source_of(RELEASES["0.5.0"])

pytestmark = pytest.mark.usefixtures("working_directory")


async def handle_the_order(node):
    shop = Shop()
    async with node:
        await node.add(shop)
        await until(lambda: shop.orders == ["tea"])


@pytest.mark.parametrize("release", [name for name in RELEASES if name != "0.1.0-first"])
async def test_first_node_migrates_only_after_the_old_node_has_stopped(server, release):
    async with serving(source_of(RELEASES[release]), "-m", old_shop.__name__, server.url):
        with pytest.raises(ConfigurationError, match=rf"till \({release.removesuffix('-first')}\). Stop them"):
            await Node(server.url).start()
    await handle_the_order(Node(server.url))


@asynccontextmanager
async def machine(source, file, line="node started"):
    """Run ``agentbus server``, and wait until its enroller has logged this line."""
    words = ("-m", "agentbus", "server", file, "--data", "data")
    async with python(*words, cwd=Path.cwd(), env=environment_of(source)) as process:
        await line_with(process.stderr, line)
        yield process
        process.terminate()
        await process.communicate()


def is_folder_migrated():
    return Path("realm/format").exists()


async def test_realm_with_identities_is_migrated_only_by_a_push_after_all_old_nodes_have_stopped():
    async def refused_push():
        ended = await agentbus("realm", "push", str(Path.cwd() / "realm"))
        assert (ended.status, is_folder_migrated()) == (1, False)
        return ended.err

    port = free_port()
    (created,) = run_command(LAST, f"realm init realm --name plant --port {port}")
    (file,) = created["machines"]
    run_command(LAST, "identity enroll till.id --realm-dir realm --node till --agent shop")
    async with machine(LAST, file):
        async with serving(LAST, "-m", old_shop.__name__, f"tls://127.0.0.1:{port}", "till.id"):
            assert "enroller-1 (0.5.0), till (0.5.0). Stop them" in await refused_push()
        assert "enroller-1 (0.5.0). Stop them" in await refused_push()
    async with machine(ROOT, file, "agentbus realm push DIR") as server:
        with pytest.raises(ConfigurationError, match="run `agentbus realm push DIR`"):
            await Node(identity=Identity.load("till.id")).start()
        await command("realm push realm")
        assert is_folder_migrated()
        await line_with(server.stderr, "node started")
        await handle_the_order(Node(identity=Identity.load("till.id")))
