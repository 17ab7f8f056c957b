"""A cluster's server stops in lame-duck mode, and waits only for as long as its clients can move."""

import asyncio
import signal
from dataclasses import replace

import psutil
import pytest

from agentbus._concurrency._tasks import background
from agentbus.runtime._run_entry_point import until_stopped
from agentbus.security._machine_runner import Machine
from agentbus.security.realm import _lame_duck
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.transports._interface import StreamSpec
from agentbus.transports.nats import _connection, _ordered_consumer
from agentbus.transports.nats._reconnect import ConnectionSupervisor
from harness.machine_fleet import Fleet, now
from tests.transports.nats_world import until

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet(tmp_path, monkeypatch):
    """Three servers that would stay in lame-duck mode for longer than a test may take."""
    monkeypatch.setattr(_lame_duck, "LEAVE_S", 1000.0)
    monkeypatch.setattr(_connection, "SILENT_PINGS", 60)
    fleet = Fleet(tmp_path, servers=3)
    for number in (1, 2, 3):
        fleet.copy_file(number)
        edit(fleet, number, lambda text: text + 'lame_duck_duration: "2000s"\nlame_duck_grace_period: "1000s"\n')
    return fleet


def edit(fleet, number, change):
    machine = MachineFile.load(fleet.file(number))
    files = {**machine.files, "server.conf": change(machine.files["server.conf"])}
    replace(machine, files=files).save(fleet.file(number))


@pytest.mark.extended
@pytest.mark.parametrize("cause", ["stop", "changed file"])
async def test_server_exits_when_its_client_has_moved(cause, fleet, monkeypatch):
    monkeypatch.setattr(_ordered_consumer.OrderedConsumer, "_check", lambda *_, **__: None)  # ignore silence
    async with fleet:
        await fleet.start(enroller=False)
        async with connect_as(fleet.realm, "operator", now(), 60) as client:
            number, followed = int(client.server_name[-1]), []
            server = psutil.Process(fleet.pids[number])
            await client.ensure_stream(StreamSpec(name="agentbus_plant_log", subjects=("plant.log.>",)), timeout_s=60)
            for _ in range(4):
                await client.follow("agentbus_plant_log", ["plant.log.>"], followed.append, after=0)
            if cause == "stop":
                await fleet.stop(number)
            else:
                edit(fleet, number, lambda text: text.replace('"max_file_store": ', '"max_file_store": 1'))
            await until(lambda: not server.is_running(), "the server has exited")
            await client.store("plant.log.a", b"after", message_id="1")
            await until(lambda: len(followed) == 4, "the followers have continued")
            assert client.server_name != f"plant-{number}"
            assert "link_lost" not in client.statistics().errors


@pytest.mark.parametrize("end", ["second signal", "time limit", "no other server"])
async def test_server_stops_although_a_client_stays(end, fleet, monkeypatch):
    monkeypatch.setattr(ConnectionSupervisor, "_on_server_left", lambda _: None)
    if end == "time limit":
        monkeypatch.setattr(_lame_duck, "LEAVE_S", 2.5)
    machine, pids = Machine(fleet.file(1), fleet.data(1), enroller=False, valid_s=3600), asyncio.Queue()
    command = until_stopped(machine.run(pids.put_nowait), "machine", hurry=machine.hurry)
    async with fleet, background(command, "command") as running:
        pid = await pids.get()
        async with connect_as(fleet.realm, "operator", now(), 60) as client:
            link = client._links.link
            await fleet.start(2, enroller=False)
            signal.raise_signal(signal.SIGTERM)
            if end != "time limit":
                await until(lambda: link.is_lame_duck, "the server has announced its stop")
                assert not running.done()
            if end == "second signal":
                signal.raise_signal(signal.SIGTERM)
            elif end == "no other server":
                await fleet.stop(2)
            await until(running.done, "the command has ended")
            assert running.result()
            assert not psutil.pid_exists(pid)
