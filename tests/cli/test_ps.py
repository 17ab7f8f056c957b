"""``agentbus ps``: everyone who answers `$SRV`, in a table and in JSON, with totals and rates."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import signal
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

from agentbus import Agent, Context, HandlerFailed, Node, Supervision, on
from agentbus._inspection._discovery import read_services
from agentbus.cli.commands._ps import duration, fitted
from agentbus.testing import Cluster
from agentbus.transports import open_transport
from agentbus.transports.nats._snapshots import call
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import DEADLINE_S, agentbus, end, environment, line, running
from tests.cli.world import Courier, Echo, Thermostat


async def test_agents_are_shown_with_their_counts(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, name="n1", agents={"hall": Thermostat(21.0)}) as node:
        await node.add(Thermostat(0), name="attic", supervision=Supervision())
        for _ in range(3):
            await node.request(TargetRequest(), TargetReply, to="hall", timeout_s=60.0)
        with pytest.raises(HandlerFailed):
            await node.request(TargetRequest(), TargetReply, to="attic", timeout_s=60.0)
        await until(lambda: node.agent_statistics("attic").restarts == 1)
        await until(lambda: node.agent_statistics("attic").state == "running")
        ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--json")
        table = await agentbus("ps", "--url", server.url, "--realm", realm)
    assert ended.status == 0
    attic, hall = ended.objects
    assert (hall["name"], hall["node"], hall["realm"], hall["state"]) == ("hall", "n1", realm, "running")
    assert (hall["handled"], hall["failed"], hall["restarts"], hall["queued"]) == (3, 0, 0, 0)
    assert (attic["handled"], attic["failed"], attic["restarts"]) == (0, 1, 1)
    assert (hall["version"], hall["description"]) == ("1.2.3", "Keeps a room at its target.")
    assert set(hall["behaviors"]) == {"regulate", "tell_target"}
    assert hall["subjects"] == {"tell_target": f"{realm}.to.hall.examples-climate-v1-TargetRequest"}
    assert hall["rate_per_s"] is None
    assert 0 <= hall["uptime_s"] < 60
    head, *rows = table.out.splitlines()
    assert head.split() == [
        "NAME",
        "NODE",
        "REALM",
        "STATE",
        "BEHAVIORS",
        "HANDLED",
        "RATE/S",
        "FAILED",
        "RESTARTS",
        "QUEUED",
        "UPTIME",
    ]
    assert [row.split()[:-1] for row in rows] == [
        ["attic", "n1", realm, "running", "regulate,tell_target", "0", "-", "1", "1", "0"],
        ["hall", "n1", realm, "running", "regulate,tell_target", "3", "-", "0", "0", "0"],
    ]


async def test_rates_come_from_two_samples(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents={"hall": Thermostat(21.0)}) as node:
        words = ("ps", "--url", server.url, "--realm", realm, "--json", "--watch", "--interval", "0.1")
        async with running(*words) as process:
            assert json.loads(await line(process.stdout))["rate_per_s"] is None
            handled = 0
            while True:
                await node.request(TargetRequest(), TargetReply, to="hall", timeout_s=60.0)
                handled += 1
                sample = json.loads(await line(process.stdout))
                if sample["rate_per_s"] > 0:
                    break
            assert 0 < sample["handled"] <= handled
            ended = await end(process, signal.SIGINT)
    assert (ended.status, ended.err) == (130, "")


async def test_realms_are_seen_together_unless_one_is_named(server: NatsServer, realm: str) -> None:
    async with (
        Node(server.url, realm=realm, agents={"hall": Thermostat(21.0)}),
        Node(server.url, realm=f"{realm}b", agents={"hall": Thermostat(21.0)}),
    ):
        everywhere = await agentbus("ps", "--url", server.url, "--json")
        here = await agentbus("ps", "--url", server.url, "--json", "--realm", realm)
    assert {realm, f"{realm}b"} <= {agent["realm"] for agent in everywhere.objects}
    assert [agent["realm"] for agent in here.objects] == [realm]


@pytest.mark.slow
async def test_services_of_other_frameworks_are_shown(server: NatsServer) -> None:
    transport = open_transport(server.url, name="foreign")
    await transport.connect()
    told = {
        "name": "billing",
        "id": "XYZ",
        "version": "2.0.0",
        "metadata": {},
        "started": "2020-01-01T00:00:00.123456789Z",
    }
    endpoint = {"name": "pay", "subject": "billing.pay", "num_requests": 7, "num_errors": 2}

    def answer(_subject: str, _body: bytes, reply: str, _headers: object) -> None:
        transport.send(reply, json.dumps({**told, "endpoints": [endpoint]}).encode())
        transport.send(reply, b"not json")
        transport.send(reply, b"[]")

    for verb in ("INFO", "STATS"):
        transport.subscribe(f"$SRV.{verb}", answer)
    await transport.flush()
    try:
        ended = await agentbus("ps", "--url", server.url, "--json")
        table = await agentbus("ps", "--url", server.url)
    finally:
        await transport.close()
    (billing,) = [service for service in ended.objects if service["name"] == "billing"]
    assert (billing["framework"], billing["handled"], billing["failed"], billing["realm"]) == ("", 5, 2, "")
    assert billing["behaviors"] == {"pay": "billing.pay"}
    assert billing["uptime_s"] > 86400
    assert "billing  -" in table.out


async def test_nobody_there_is_said(server: NatsServer, realm: str) -> None:
    ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--timeout", "0.5")
    assert ended.status == 0
    assert ended.out.splitlines() == [ended.out.strip()]
    assert ended.err == f"no agent of realm '{realm}' answered within 0.5 s\n"


@pytest.mark.slow
async def test_a_terminal_gets_a_table_that_is_renewed(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents={"hall": Thermostat(21.0)}):
        master, slave = pty.openpty()
        os.set_blocking(master, False)
        said = bytearray()
        loop = asyncio.get_running_loop()
        loop.add_reader(master, lambda: said.extend(os.read(master, 65536)))
        words = ("ps", "--url", server.url, "--realm", realm, "--watch", "--interval", "0.1")
        try:
            async with running(*words, stdout=slave, env=environment(TERM="xterm", COLUMNS="160")) as process:
                await until(lambda: said.count(b"hall") >= 3, within_s=DEADLINE_S)
                ended = await end(process, signal.SIGINT)
        finally:
            loop.remove_reader(master)
            os.close(master)
            os.close(slave)
    assert (ended.status, ended.err) == (130, "")
    assert b"\x1b[" in said
    assert b"NAME" in said


async def test_a_handful_of_agents_and_messages(server: NatsServer, realm: str) -> None:
    agents = {f"echo-{number}": Echo() for number in range(50)}
    async with Node(server.url, realm=realm, agents=agents) as node:
        await node.request(Reading(room="a"), Reading, to="echo-7", timeout_s=60.0)
        ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--json")
    assert {agent["name"]: agent["handled"] for agent in ended.objects} == {
        name: int(name == "echo-7") for name in agents
    }


@pytest.mark.parametrize(
    "wrong",
    [
        b"",
        b"[]",
        b'{"id": 7}',
        b'{"id": "a", "name": 3, "endpoints": {"x": 1}, "metadata": [], "data": "none", "started": "yesterday"}',
        b'{"id": "a", "endpoints": [1, {"num_requests": "x", "num_errors": NaN}], "data": {"queued": 1e999}}',
        b'{"id": "a", "metadata": {"behaviors": "[1]"}, "started": 12}',
        b"[" * 100_000,
    ],
    ids=range(7),
)
def test_answers_that_are_wrong_break_nothing(wrong: bytes) -> None:
    for service in read_services([wrong], [wrong]):
        assert (service.id, service.name, service.queued, service.handled) == ("a", "", 0, 0)
        assert service.uptime_s(datetime.now(UTC)) is None


def test_uptime_is_never_below_zero() -> None:
    now = datetime.now(UTC)
    ahead = json.dumps({"id": "a", "started": (now + timedelta(hours=1)).isoformat()}).encode()
    (service,) = read_services([], [ahead])
    assert service.uptime_s(now) == 0.0


@pytest.mark.parametrize(
    ("value_s", "told"), [(None, ""), (0.9, "0s"), (61.0, "1m01s"), (3660.0, "1h01m"), (90_000.0, "1d01h")]
)
def test_durations(value_s: float | None, told: str) -> None:
    assert duration(value_s) == told


async def test_policies_are_shown_as_they_are_now(server: NatsServer, realm: str) -> None:
    courier = Courier()
    async with Node(server.url, realm=realm, name="n1", agents=[courier]):
        courier.policy("deliver").weight = 0.3
        ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--json")
        table = await agentbus("ps", "--url", server.url, "--realm", realm)
    (told,) = ended.objects
    assert told["policies"] == {"deliver": "hybrid 0.3"}
    assert "deliver (hybrid 0.3)" in table.out


@pytest.mark.parametrize("width", [60, 80, 120])
@pytest.mark.parametrize("node", ["n1", "node-123456-0a1b2c3d--worker12"])
def test_narrow_terminal_keeps_every_word_whole(width: int, node: str) -> None:
    behaviors = [f"measure_room_{number}" for number in range(9)]
    agent = ["hall-thermostat", node, "production", "running", ",".join(behaviors), "1204", "", "7", "3", "55", "2m05s"]
    tool = ["- tool forecast", "", "", "", "9 calls, 0.20 s", "8", "", "1", "", "", ""]
    text = fitted([agent, tool], width)
    assert max(map(len, text.splitlines())) <= width
    assert {*agent[:4], *behaviors, "1204", "7", "3", "55", "2m05s"} <= {word.strip(",;") for word in text.split()}
    assert text.endswith("\n  - tool forecast: 9 calls, 0.20 s, 1 failed")


async def test_built_in_services_are_shown_on_request(server: NatsServer, realm: str) -> None:
    words = ("ps", "--url", server.url, "--realm", realm)
    async with Node(server.url, realm=realm, agents={"enroller": Echo()}, healing=True):
        default, every, as_json = [await agentbus(*words, *more) for more in ((), ("--all",), ("--json",))]
    names = ["detection", "enroller", "healer", "membership"]
    assert [row.split()[0] for row in default.out.splitlines()[1:]] == ["enroller"]  # It is the user's own agent.
    assert [row.split()[0] for row in every.out.splitlines()[1:]] == names
    assert [each["name"] for each in as_json.objects] == names


async def test_backlog_without_a_subscriber_has_a_row(server: NatsServer, realm: str) -> None:
    class Archive(Agent):
        @on(Reading, durable="archive")
        async def store(self, reading: Reading, ctx: Context) -> None: ...

    words = ("ps", "--url", server.url, "--realm", realm)
    async with Node(server.url, realm=realm, agents=[Echo()]) as node:
        async with Node(server.url, realm=realm, agents=[Archive()]):
            pass
        for _ in range(3):
            await node.publish(Reading(), durable=True)
        table, as_json = await agentbus(*words), await agentbus(*words, "--json")
    assert " ".join(table.out.splitlines()[-1].split()) == f"archive - {realm} unsubscribed durable - - - - 3 -"
    assert [each["name"] for each in as_json.objects] == ["echo"]


@pytest.mark.extended
async def test_backlog_is_shown_while_a_server_with_a_temporary_consumer_is_down() -> None:
    class Archive(Agent):
        @on(Reading, durable="archive")
        async def store(self, reading: Reading, ctx: Context) -> None: ...

    log = "agentbus_default_log"
    config = {"num_replicas": 1, "ack_policy": "explicit", "inactive_threshold": 600 * 10**9}
    async with Cluster() as cluster, Node(cluster.url_of(0)) as node:
        async with Node(cluster.url, agents=[Archive()]):
            pass
        for number in count():
            made = await call(
                node.transport, f"CONSUMER.CREATE.{log}.c{number}", {"stream_name": log, "config": config}
            )
            if made["cluster"]["leader"] == cluster._name(2):
                break
        cluster.kill(2)
        await node.publish(Reading(), durable=True, timeout_s=DEADLINE_S)
        async with asyncio.timeout(1.5 * DEADLINE_S):  # The consumers may still be electing their leaders.
            while "archive" not in (table := await agentbus("ps", "--url", cluster.url)).out:
                assert table.status == 0, table.err
    assert "unsubscribed" in table.out
