"""Every command reaches a realm in the same way. CI runs a sample of the commands, and the release check runs all."""

import asyncio
import re
from contextlib import AsyncExitStack, suppress
from functools import partial
from urllib.parse import urlsplit

import pytest

from agentbus._inspection._cluster_state import list_streams
from agentbus._inspection._queries import CommandConnection
from agentbus.cli._broker_connection import linked
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._server_push_and_drift import OPERATOR_NODE, connect_as
from agentbus.security.realm._site_folders import make_hub
from agentbus.transports.nats._connection import SILENT_PINGS
from harness.machine_fleet import Fleet, eventually, now
from harness.nats_server import free_cluster_port, free_port
from harness.shaped_line import ShapedLine
from harness.waiting import until
from tests.cli import forked
from tests.cli.commands import agentbus, environment
from tests.cli.connecting_commands import (
    KEEPS_RUNNING,
    NOT_CALLED,
    OFFLINE,
    WITH_FOLDER,
    WITH_IDENTITY,
    Call,
    all_commands,
)
from tests.votes.city import CHARTER

SAMPLE = {"ps", "dead", "call", "content get", "identity revoke"}
ALL = {*WITH_IDENTITY, *WITH_FOLDER}
selections = pytest.mark.parametrize(
    "selected",
    [
        pytest.param(SAMPLE, id="sample", marks=[pytest.mark.slow, pytest.mark.timeout(400)]),
        pytest.param(ALL, id="all", marks=[pytest.mark.extended, pytest.mark.timeout(1800)]),
    ],
)
PROGRAM = """
import os, sys
from agentbus.cli import main
from agentbus.transports.nats import _connection

_connection.SILENT_PINGS = 10  # On an overloaded machine, the test's own relay stalls.

def forbid(event, arguments):
    if event == "socket.connect" and str(arguments[1][1]) in os.environ.get("FORBIDDEN_PORTS", "").split():
        print("The command has left the given address.", flush=True)
        os._exit(99)

sys.addaudithook(forbid)
os.dup2(1, 2)
sys.exit(main())
"""
DEGRADED = re.compile(
    "could not be (checked|reached)|nodes may be missing|have not received|did not list|has not added|handshake"
)


class DistantLine(ShapedLine):
    """A forwarded port with a round trip of 250 ms, which also applies to the handshake of TCP."""

    def __init__(self, url):
        super().__init__(urlsplit(url).port, mbit_per_s=100, round_trip_s=0.25)

    @property
    def url(self):
        return f"tls://127.0.0.1:{self.port}"

    async def _connect(self, target):
        await asyncio.sleep(0.25)
        return await super()._connect(target)


@pytest.fixture
def folder(house, monkeypatch):
    """A folder with the files that the commands read before they connect."""
    monkeypatch.setenv("AGENTBUS_HOME", str(house / "home"))
    CHARTER.save(house / "city.toml")
    KeyPair.create().save(house / "voter.key")
    (house / "list.csv").write_text("id\nann\nbob\n")
    (house / "empty.wasm").write_bytes(b"\0asm\1\0\0\0")
    return house


async def deviation(folder, name, call, options, variables):
    """Run a command, and describe its result unless that is the expected one."""
    words = f"{name} {call.arguments} {options}".replace("{node}", name.replace(" ", "-")).split()
    env = environment(AGENTBUS_HOME=str(folder / "homes" / name), **variables)
    process = await forked.start(("python", "-c", PROGRAM, *words), cwd=folder, env=env, stdin=forked.PIPE)
    output, status = "", KEEPS_RUNNING
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(300):
                async for line in process.stdout:
                    output += line.decode()
                    if call.status is KEEPS_RUNNING and call.output in output:
                        break
                else:
                    status = await process.wait()
    finally:
        process.kill()
        await process.communicate()
    as_expected = status == call.status and call.output in output and not DEGRADED.search(output)
    return "" if as_expected else f"{name} ended with {status}: {output}\n"


async def deviations(folder, calls, selected, options="", *, at_once=3, **variables):
    slots = asyncio.Semaphore(at_once)

    async def run(name):
        async with slots:
            return await deviation(folder, name, calls[name], options, variables)

    return "".join(await asyncio.gather(*(run(name) for name in calls if name in selected)))


async def has_settled(realm):
    """Return whether the cluster and all streams have leaders. A command rightly reports an election."""
    async with connect_as(realm, "operator", now(), 30) as transport:
        streams = await list_streams(CommandConnection(transport, f"{OPERATOR_NODE}.test", "plant"), "plant", 5)
    return all(each.get("cluster", {}).get("leader") in ("plant-1", "plant-2") for each in streams)


def failing_with(text):
    return {name: Call(call.arguments, 1, text) for name, call in WITH_IDENTITY.items()}


@pytest.mark.slow
def test_every_command_that_connects_takes_an_address_and_is_in_the_tables():
    options = {name: parser._option_string_actions for name, parser in all_commands() if name not in OFFLINE}
    assert options.keys() == ALL | NOT_CALLED.keys()
    assert all("--url" in each for each in options.values())
    assert {name for name in ALL if "--identity" in options[name]} == WITH_IDENTITY.keys()


@pytest.mark.extended
@selections
async def test_commands_work_through_a_distant_forwarded_port_while_a_server_is_down(folder, selected):
    async with Fleet(folder, servers=3, hosts=["localhost"]) as fleet:
        if "site add" in selected:
            make_hub(fleet.realm, f"localhost:{free_cluster_port()}", now())
        for node in (name.replace(" ", "-") for name in selected & WITH_IDENTITY.keys()):
            fleet.by_hand(node, "operator", "*").save(folder / f"{node}.id")
        await fleet.start()
        await fleet.admitted("joined")
        await fleet.stop(3)
        await fleet.admitted("later")
        await eventually(lambda: has_settled(fleet.realm))
        urls = fleet.realm.public.urls
        ports = " ".join(str(urlsplit(url).port) for url in urls)
        async with DistantLine(urls[0]) as line:
            run = partial(deviations, folder, FORBIDDEN_PORTS=ports)
            found = await run(WITH_IDENTITY, selected, f"--url {line.url} --identity {{node}}.id")
            found += await run(WITH_FOLDER, selected, f"--url {line.url}", at_once=1)
    assert not found, found


@selections
async def test_commands_do_not_use_the_embedded_server_if_the_environment_names_a_realm(folder, selected):
    joining = {"run", "gateway"}
    calls = failing_with("AGENTBUS_JOIN names a realm")
    found = await deviations(folder, calls, selected - joining, AGENTBUS_JOIN=Fleet(folder).token().encode())
    assert not found, found


@selections
async def test_commands_report_a_missing_identity(folder, selected):
    async with Fleet(folder) as fleet:
        await fleet.start(enroller=False)
        found = await deviations(folder, failing_with("needs an identity"), selected, f"--url {fleet.realm.public.url}")
    assert not found, found


@pytest.mark.slow
async def test_explicit_url_overrides_the_realm_of_the_environment(server):
    for words, variables in ((["--url", server.url], {}), ([], {"AGENTBUS_URL": server.url})):
        ended = await agentbus("dead", "ls", *words, env=environment(AGENTBUS_JOIN="token", **variables))
        assert ended.status == 0, ended.err


@pytest.mark.slow
async def test_revocation_through_a_closed_port_fails_and_changes_nothing(folder):
    Fleet(folder).by_hand("north").save(folder / "north.id")
    before = (folder / "realm/realm.json").read_text()
    url = f"tls://127.0.0.1:{free_port()}"
    ended = await agentbus("identity", "revoke", "north.id", "--realm-dir", "realm", "--url", url, cwd=folder)
    assert (ended.status, "can't be reached" in ended.err) == (1, True), ended.err
    assert (folder / "realm/realm.json").read_text() == before


@pytest.mark.slow
async def test_each_of_several_distant_addresses_gets_enough_time_for_a_handshake(folder):
    async with Fleet(folder) as fleet, AsyncExitStack() as stack:
        await fleet.start(enroller=False)
        lines = [await stack.enter_async_context(DistantLine(fleet.realm.public.url)) for _ in range(5)]
        transport = Identity(fleet.by_hand("far")).connection(",".join(line.url for line in lines))
        stack.push_async_callback(transport.close)
        await transport.connect(timeout_s=30)
        assert transport.connected


@pytest.mark.slow
async def test_commands_keep_their_connection_while_a_forwarded_port_stalls(folder, monkeypatch):
    monkeypatch.setattr("agentbus.cli._broker_connection.configure_logs", lambda _: None)
    monkeypatch.setattr("agentbus.transports.nats._connection.UNANSWERED_S", 60)
    async with Fleet(folder) as fleet:
        await fleet.start(enroller=False)
        async with (
            DistantLine(fleet.realm.public.url) as line,
            connect_as(RealmFolder(fleet.realm.folder, url=line.url), "operator", now(), 30) as with_folder,
            linked(line.url, "plant", Identity(fleet.by_hand("admin", "operator"))) as with_identity,
        ):
            connections = [each._links.link for each in (with_folder, with_identity.transport)]
            line.down.passing.clear()
            await until(lambda: all(each._silent >= SILENT_PINGS for each in connections))
            line.down.passing.set()
            assert [each.alive for each in connections] == [True, True]
