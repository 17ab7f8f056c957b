"""The fixtures of the checks in this folder."""

import json

import pytest

from harness.nats_server import NatsServer

from .format5 import command


@pytest.fixture
def working_directory(tmp_path, monkeypatch):
    """The releases and this version share this folder, and keep all their files in it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("LANGSMITH_TRACING", "false")


@pytest.fixture
def server(tmp_path, working_directory):
    server = NatsServer(tmp_path).start()
    yield server
    server.kill()


@pytest.fixture
def records_of(capsys):
    """Return a function that runs a command, and returns the JSON records that the command prints."""

    async def run(line):
        capsys.readouterr()
        await command(f"{line} --json")
        return [json.loads(record) for record in capsys.readouterr().out.splitlines()]

    return run
