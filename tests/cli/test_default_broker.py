"""Commands for operators say so if they use the embedded server only because no broker was named."""

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Node

from .commands import agentbus, environment

NOTE = "uses the embedded server of this computer"


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("command", [["doctor"], ["cluster"], ["backup", "realm.backup"]])
async def test_only_the_default_broker_is_pointed_out(command, tmp_path):
    home = environment(AGENTBUS_HOME=str(tmp_path))

    by_default = await agentbus(*command, cwd=tmp_path, env=home)
    by_option = await agentbus(*command, "--url", "embedded://", cwd=tmp_path, env=home)
    by_variable = await agentbus(*command, cwd=tmp_path, env={**home, "AGENTBUS_URL": "embedded://"})

    assert NOTE in by_default.err
    assert NOTE not in by_option.err
    assert NOTE not in by_variable.err


ABSENT = "has no data on the embedded server"
STORED_DATA = [
    "dead retry --all",
    "dead ls",
    "turn ls",
    "durable ls",
    "entity ls",
    "session ls nobody",
    "budget ls",
    "learning ls",
    "heal log",
    "backup realm.backup",
    "doctor",
    "cluster",
]


@pytest.mark.extended
async def test_commands_for_stored_data_refuse_a_realm_that_the_default_broker_lacks(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    home = environment(AGENTBUS_HOME=str(tmp_path))

    async def run(command):
        return await agentbus(*command.split(), cwd=tmp_path, env=home)

    async with Node("embedded://", realm="prod_eu") as node:
        await node.publish(StringValue(), durable=True)
        assert (await run("ps --realm prod")).status == 0
        for command in (*(f"{each} --realm prod" for each in STORED_DATA), "turn ls"):
            ended = await run(command)
            assert (ended.status, ended.out) == (1, ""), command
            assert ABSENT in ended.err, command
            assert "--identity FILE" in ended.err, command
        for command in ("turn ls --realm prod_eu", "durable ls --realm prod_eu", "turn ls --url embedded://"):
            assert (await run(command)).status == 0, command
