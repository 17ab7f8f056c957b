"""A server comes back by itself after a full disk. Filling a real disk needs root, so the free space is faked."""

import asyncio
import os
from argparse import ArgumentParser
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus._concurrency._tasks import background
from agentbus._support import _disk_space
from agentbus.cli.commands import _server
from agentbus.errors import ServerFailed
from agentbus.storage import Bucket
from agentbus.transports.embedded._config import ServerOptions, render, storage_settings
from agentbus.transports.embedded._file_lock import make_private
from agentbus.transports.embedded._guardian_launcher import answers, find_server, read_address
from agentbus.transports.embedded._server_guardian import Guardian
from agentbus.transports.embedded._shared_server import acquire
from harness.waiting import until

GIB = 1 << 30


@pytest.fixture
def disk(monkeypatch):
    disk = SimpleNamespace(free=100 * GIB)

    def usage(_):
        return SimpleNamespace(total=200 * GIB, used=200 * GIB - disk.free, free=disk.free)

    monkeypatch.setattr(_disk_space, "shutil", SimpleNamespace(disk_usage=usage))
    return disk


@pytest.mark.slow
async def test_server_command_keeps_its_folder_port_and_limit_while_it_restarts(disk, tmp_path, monkeypatch):
    folder, refusals = tmp_path / "data", []

    async def check_store_while_a_node_connects(_):
        if (folder / "server.conf").exists():  # This is the gap between the two servers.
            with pytest.raises(ServerFailed, match="not up yet") as refused:
                await acquire(folder=folder, timeout_s=1)
            refusals.append(refused.value)
        return []

    monkeypatch.setattr(_server, "find_bad_blocks", check_store_while_a_node_connects)
    monkeypatch.setattr(_server, "configure_logs", lambda _: None)
    monkeypatch.setattr(_server, "until_stopped", lambda work, _: work)
    _server.configure(parser := ArgumentParser())
    arguments = parser.parse_args(["--port", "0"], SimpleNamespace(json=True))
    with capture_logs() as logs:
        async with background(_server._serve(arguments, folder, ServerOptions()), "command"):
            await until(lambda: arguments.port)
            first = read_address(folder)
            async with Node(f"embedded://{folder}") as node:
                await Bucket.open(node, "large", max_bytes=60 * GIB)
                disk.free = 0
                await until(lambda: any("disk is full" in entry["event"] for entry in logs))
                disk.free = 64 << 20
                await until(lambda: read_address(folder) not in (None, first))
                assert (len(refusals), read_address(folder).port) == (1, first.port)
                await (await Bucket.open(node, "new")).put("key", b"value")
    assert storage_settings(folder)["max_file_store"] == 75 * GIB


def test_default_storage_limit_follows_the_free_space_but_never_falls(disk, tmp_path):
    limits = []
    for disk.free in (64 << 20, 100 * GIB, 64 << 20, 120 * GIB):
        (tmp_path / "server.conf").write_text(render(ServerOptions(), tmp_path))
        limits.append(storage_settings(tmp_path)["max_file_store"] // GIB)
    assert limits == [4, 75, 75, 90]


async def test_shared_server_is_restarted_when_its_full_disk_has_space_again(disk, tmp_path, monkeypatch):
    monkeypatch.chdir(folder := make_private(tmp_path / "data"))
    (folder / "server.conf").write_text(render(ServerOptions(), folder))
    plan = {"binary": str(find_server()), "foreground": False, "host": "127.0.0.1", "port": 0}
    guardian = Guardian({**plan, "user": "", "password": ""})

    def address_after_a_step():
        guardian._step(asyncio.get_running_loop().time())
        return read_address(folder)

    try:
        await until(address_after_a_step)
        first = read_address(folder)
        for disk.free in (0, 31 << 20):
            assert address_after_a_step() == first
        disk.free = 32 << 20
        assert address_after_a_step() is None
        await until(address_after_a_step)
        second = address_after_a_step()
        assert (second.port, second.server_pid != first.server_pid, await answers(second)) == (first.port, True, True)
    finally:
        guardian._stop()
        os.close(guardian._users)
