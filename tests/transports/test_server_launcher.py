"""Each user of the launcher ends a server that ignores SIGTERM, and the probe reports only its own server."""

import asyncio
import socket
import time

import pytest

from agentbus._concurrency._tasks import background
from agentbus.cli.commands._site import _store_seeding
from agentbus.errors import NotConnected, ServerFailed
from agentbus.security.realm import Layout, _machine_server, _server_process, create, serve_realm
from agentbus.security.realm import _stream_migration_to_cluster as migration
from agentbus.testing import Cluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.transports.embedded import _foreground_server
from agentbus.transports.embedded._guardian_launcher import find_server
from agentbus.transports.embedded._server_launcher import launch_server, until_listening
from tests.transports.server_world import alive, until


@pytest.fixture
def realm(tmp_path):
    made = create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()), ports=free_ports(1))
    for name in ("jetstream", _machine_server.UNPACKED):
        (made.server() / name).mkdir(exist_ok=True)
    return made


@pytest.fixture
def stuck_servers(tmp_path, monkeypatch):
    """Replace nats-server by a program that hangs and ignores SIGTERM. Returns a function for the process ids."""
    binary, pids = tmp_path / "stuck", tmp_path / "pids"
    binary.write_text(f"""#!/bin/sh
[ "$1" = --version ] && exec '{find_server()}' --version
trap '' TERM
echo $$ >> '{pids}'
exec sleep 100
""")
    binary.chmod(0o700)
    pids.touch()
    monkeypatch.setenv("AGENTBUS_NATS_SERVER", str(binary))
    for module in (_store_seeding, _machine_server, migration):
        monkeypatch.setattr(module, "STOP_S", 0.01)
    for module in (_server_process, _foreground_server):
        monkeypatch.setattr(module, "_STOP_S", 0.01)
    return lambda: [int(pid) for pid in pids.read_text().split()]


async def enter(server):
    async with server:
        pytest.fail("the server was reported as ready")


LAUNCHERS = {
    "foreground": lambda realm: enter(_foreground_server.serve(realm.folder / "data", port=0)),
    "realm": lambda realm: enter(serve_realm(realm, now_s=int(time.time()))),
    "site": lambda realm: enter(_store_seeding.offline_server(realm.server())),
    "cluster": lambda realm: enter(Cluster(1)),
    "machine": lambda realm: _machine_server.MachineServer(realm.server()).run(print),
    "check": lambda realm: _machine_server.MachineServer(realm.server()).check(""),
    "migration": lambda realm: migration.grow(realm, 3, [], int(time.time())),
}


@pytest.mark.parametrize("name", LAUNCHERS)
async def test_stop_during_the_start_leaves_no_server(name, realm, stuck_servers):
    async with asyncio.timeout(60), background(LAUNCHERS[name](realm), name) as task:
        await until(stuck_servers, "the server runs")
    assert task.cancelled()
    await until(lambda: not any(map(alive, stuck_servers())), "the servers have ended")
    assert not [*realm.folder.rglob("moving-*"), *realm.folder.rglob("seeding.*")]


async def test_machine_restarts_a_server_that_ignores_sigterm(realm, stuck_servers):
    server, started = _machine_server.MachineServer(realm.server()), asyncio.Queue()
    async with background(server.run(started.put_nowait), "machine"):
        await until(stuck_servers, "the server runs")
        (realm.server() / _machine_server.UNPACKED / "stuck_1.ports").touch()
        first = await started.get()
        await server.stop(None, restart=True)
        await until(lambda: len(stuck_servers()) == 2, "the server runs again")
        assert not alive(first)


async def test_serve_realm_reports_a_server_that_never_listens(realm, stuck_servers):
    with pytest.raises(ServerFailed, match=r"is not up after 0\.1 s: it has not opened its ports"):
        await enter(serve_realm(realm, now_s=int(time.time()), timeout_s=0.1))
    assert not any(map(alive, stuck_servers()))


@pytest.mark.parametrize("name", ["realm", "site"])
async def test_failed_start_shows_the_output(name, realm):
    (realm.server() / "server.conf").write_text("no_such_setting: 1\n")
    with pytest.raises(ServerFailed, match=r"Its last output was:\n.*no_such_setting"):
        await LAUNCHERS[name](realm)


async def test_migration_shows_the_output_of_a_server_that_cannot_start(realm, stuck_servers, tmp_path):
    binary = tmp_path / "stuck"
    binary.write_text(binary.read_text().replace("exec sleep 100", "echo no disk; exit 3"))
    with pytest.raises(ServerFailed, match="no disk"):
        await LAUNCHERS["migration"](realm)


async def test_migration_reports_a_server_that_never_listens(realm, stuck_servers, monkeypatch):
    monkeypatch.setattr(migration, "READY_S", 0.1)
    with pytest.raises(NotConnected, match="a server is not up"):
        await LAUNCHERS["migration"](realm)


@pytest.mark.slow
async def test_second_server_of_a_realm_is_refused_while_the_first_runs(realm):
    for _ in range(2):
        async with serve_realm(realm, now_s=int(time.time()), timeout_s=60):
            with pytest.raises(ServerFailed, match="already running"):
                await LAUNCHERS["realm"](realm)


async def test_probe_ignores_a_killed_server_and_another_program_on_the_port(tmp_path):
    (port,) = free_ports(1)
    (tmp_path / "server.conf").write_text(f"listen: 127.0.0.1:{port}")
    async with launch_server(find_server(), tmp_path, "server.conf", "out", stop_s=5) as server:
        assert await until_listening(server, tmp_path)
        socket.create_connection(("127.0.0.1", port)).close()
        server.kill()
    with socket.create_server(("127.0.0.1", port)):
        async with launch_server(find_server(), tmp_path, "server.conf", "out", stop_s=5) as server:
            assert not await until_listening(server, tmp_path)
