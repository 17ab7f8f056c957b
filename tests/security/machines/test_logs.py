"""A machine logs no warning for routine events, and still reports real faults."""

import asyncio
import json
import resource
import signal
import socket
import ssl
from contextlib import suppress
from urllib.parse import urlsplit

import pytest
from structlog.testing import capture_logs

from agentbus.errors import AgentBusError
from agentbus.security.realm import Layout, _server_config, create
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.transports.embedded import _log_levels
from harness.machine_fleet import Fleet, now
from harness.waiting import poll_until
from tests.cli.commands import end, line, running

pytestmark = pytest.mark.slow


def levels(logs, text):
    return [entry["log_level"] for entry in logs if text in entry["event"]]


def open_port(fleet):
    return socket.create_connection(("127.0.0.1", urlsplit(fleet.realm.public.urls[0]).port))


async def test_server_command_logs_only_info_for_a_start_a_probe_and_a_stop(tmp_path):
    fleet = Fleet(tmp_path)
    fleet.copy_file()
    async with running("server", str(fleet.file()), "--data", str(fleet.data()), "--no-enroller") as process:
        await line(process.stdout)
        open_port(fleet).close()
        logs = []
        while not any("TLS handshake error" in entry["event"] for entry in logs):
            logs.append(json.loads(await line(process.stderr)))
        logs += map(json.loads, (await end(process, signal.SIGTERM)).err.splitlines())
    assert {entry["level"] for entry in logs if entry["logger"] == "nats-server"} == {"info"}


async def test_certificate_that_a_client_rejects_is_an_error(tmp_path):
    with capture_logs() as logs:
        async with Fleet(tmp_path) as fleet:
            await fleet.start(enroller=False)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            with open_port(fleet) as connection, pytest.raises(ssl.SSLCertVerificationError):
                await asyncio.to_thread(context.wrap_socket, connection, server_hostname="127.0.0.1")
            await poll_until(lambda: "error" in levels(logs, "TLS handshake error"))


async def test_node_warns_at_once_if_its_server_returns_with_a_wrong_certificate(tmp_path):
    def faults():
        return [entry for entry in logs if entry.get("kind") == "reconnect" and "certificate" in entry["text"]]

    with capture_logs() as logs:
        async with Fleet(tmp_path / "ours") as fleet:
            await fleet.start(enroller=False)
            port = urlsplit(fleet.realm.public.urls[0]).port
            realm = create(tmp_path / "other", Layout(realm="plant"), now_s=now(), ports=[port])
            async with connect_as(fleet.realm, "operator", now(), 60), Fleet(tmp_path, realm=realm) as other:
                await fleet.stop(1)
                await other.start(enroller=False)
                await poll_until(faults)
    assert faults()[0]["log_level"] == "warning"


async def test_disk_that_refuses_writes_is_an_error(tmp_path):
    async def is_reported():
        with suppress(AgentBusError):
            await fleet.join("second")
        return "error" in levels(logs, "the disk is full")

    with capture_logs() as logs:
        async with Fleet(tmp_path) as fleet:
            await fleet.start()
            await fleet.admitted("first")
            resource.prlimit(fleet.pids[1], resource.RLIMIT_FSIZE, (0, 0))
            await poll_until(is_reported)
    assert set(levels(logs, "Critical write error")) == {"error"}


async def test_servers_that_never_start_are_info_at_first_and_then_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(_log_levels, "ROUTE_ATTEMPTS", 2)
    monkeypatch.setattr(_server_config, "ROUTE_ATTEMPTS", 2)
    with capture_logs() as logs:
        async with Fleet(tmp_path, servers=3) as fleet:
            await fleet.start(1, enroller=False)
            await poll_until(lambda: "error" in levels(logs, "connect to route"), 60)
    assert levels(logs, "connect to route")[0] == "info"
