"""``agentbus ps`` shows all agents of a large node, or says how many are missing."""

from __future__ import annotations

import json

from agentbus import Node
from agentbus._inspection._discovery import Census, StatisticsCensus, gaps, read_services
from agentbus.transports import open_transport
from harness.nats_server import NatsServer
from tests.cli.commands import agentbus
from tests.cli.world import Echo


def answer(name: str, *, realm: str = "city", epoch: str = "1", **more: str) -> bytes:
    metadata = {"realm": realm, "node": "n1", "epoch": epoch, **more}
    return json.dumps({"name": name, "id": f"n1-{name}-{epoch}", "metadata": metadata}).encode()


def test_a_census_knows_who_is_missing() -> None:
    census = Census()
    for body in (b"{", b"[]", answer("old"), answer("odd", agents="many")):
        census.add(body)
    assert census.complete
    census.add(answer("a", agents="3"))
    census.add(answer("a", agents="3"))
    census.add(answer("z", agents="1", epoch="2"))
    assert not census.complete
    (gap,) = gaps([census], None)
    assert gap.startswith("node 'n1': 2 of 3 agents are missing")
    assert gaps([census], "elsewhere") == []
    census.add(answer("b", agents="3"))
    census.add(answer("c", agents="3"))
    assert census.complete
    assert gaps([census], None) == []


def test_statistics_census_counts_replies_and_reads_their_services() -> None:
    replies = [
        answer("b", agents="3"),
        b"",
        b"[]",
        b"{}",
        answer("a", agents="3"),
        answer("b", agents="3", state="new"),
    ]
    census = StatisticsCensus()
    for body in replies:
        census.add(body)
    assert [(service.name, service.state) for service in census.services()] == [("a", ""), ("b", "new")]
    assert census.services() == read_services((), replies)
    assert not census.complete
    census.add(answer("c", agents="3"))
    assert census.complete


async def test_all_agents_of_a_large_node_are_shown(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents={f"a-{number}": Echo() for number in range(300)}):
        ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--json")
    assert (ended.status, ended.err) == (0, "")
    assert len(ended.objects) == 300


async def test_what_is_missing_is_said(server: NatsServer, realm: str) -> None:
    transport = open_transport(server.url, name="half")
    await transport.connect()
    half = answer("a", realm=realm, agents="5")
    for verb in ("INFO", "STATS"):
        transport.subscribe(f"$SRV.{verb}", lambda subject, body, reply, headers: transport.send(reply, half))
    await transport.flush()
    ended = await agentbus("ps", "--url", server.url, "--realm", realm, "--json", "--timeout", "0.2")
    await transport.close()
    assert ended.status == 0
    assert [shown["name"] for shown in ended.objects] == ["a"]
    assert "node 'n1': 4 of 5 agents are missing" in ended.err
