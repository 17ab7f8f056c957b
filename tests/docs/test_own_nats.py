"""Three servers run with the configuration of docs/guides/own-nats.md, and survive the loss of one server.

Only the ports and the values of the page's environment variables change. Each host name becomes a loopback address.
"""

from __future__ import annotations

import asyncio
import random
import re
import shlex
import ssl
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import nats
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, on
from agentbus.security.realm._certificates import authority, server_certificate
from harness.nats_server import binary, free_cluster_port
from harness.waiting import until

PAGE = (Path(__file__).parents[2] / "docs" / "guides" / "own-nats.md").read_text()
NETWORK = "127.{}.{}".format(*random.SystemRandom().sample(range(1, 255), 2))
"""All servers use the same ports, so each server needs its own address."""
PASSWORD = "1st-secret"
WITHIN_S = 90.0

Servers = dict[str, subprocess.Popen[bytes]]


def exported(page: str) -> dict[str, str]:
    """Return the variables that the page exports, with loopback addresses and a password."""
    text = " ".join(re.findall(r"^\$ export (.+)$", page, re.M))
    text = re.sub(r"\bPASSWORD\b", PASSWORD, re.sub(r"nats-(\d):", rf"{NETWORK}.\1:", text))
    return dict(word.split("=", 1) for word in shlex.split(text))


@pytest.fixture
def port() -> int:
    return free_cluster_port(1)


@pytest.fixture
def servers(port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Servers]:
    page = re.sub(r"\b[46]222\b", lambda default: str(port + int(default[0]) - 4222), PAGE)
    [configuration] = re.findall(r"^```conf\n(.*?)^```$", page, re.M | re.S)
    now = datetime.now(UTC)
    ca, ca_key = authority("own", now)
    processes: Servers = {}
    for number in (1, 2, 3):
        name, address = f"nats-{number}", f"{NETWORK}.{number}"
        certificate, key = server_certificate(ca, ca_key, [address], now)
        folder = tmp_path / name
        folder.mkdir()
        for file, text in {
            "nats.conf": configuration,
            "ca.pem": ca,
            "server.pem": certificate,
            "server.key": key,
        }.items():
            (folder / file).write_text(text)
        environment = exported(page) | {"SERVER_NAME": name, "SERVER_ADDRESS": address}
        with (folder / "log").open("wb") as log:
            processes[name] = subprocess.Popen([binary(), "-c", "nats.conf"], cwd=folder, env=environment, stderr=log)
    monkeypatch.chdir(tmp_path / "nats-1")
    for variable in ("AGENTBUS_URL", "SSL_CERT_FILE"):
        monkeypatch.setenv(variable, exported(page)[variable])
    yield processes
    for process in processes.values():
        process.kill()
        process.wait()


class Billing(Agent):
    def __init__(self) -> None:
        self.received: set[str] = set()

    @on(StringValue, durable="billing")
    async def bill(self, event: StringValue, ctx: Context) -> None:
        self.received.add(event.value)


@pytest.mark.slow
async def test_the_cluster_keeps_its_events_when_the_leader_is_killed(
    servers: Servers, port: int, tmp_path: Path
) -> None:
    logs = [tmp_path / name / "log" for name in servers]
    await until(lambda: all("metadata leader:" in log.read_text() or "Self is new" in log.read_text() for log in logs))
    async with Node(realm="city") as node:
        await node.publish(StringValue(value="before"), durable=True, timeout_s=WITHIN_S)

    url, tls = f"tls://{NETWORK}.1:{port}", ssl.create_default_context()
    client = await nats.connect(url, tls=tls, user="worker", password=PASSWORD)
    stream = await client.jetstream(timeout=WITHIN_S).stream_info("agentbus_city_log")
    await client.close()
    assert stream.config.num_replicas == 3
    servers[stream.cluster.leader].kill()

    billing = Billing()
    async with asyncio.timeout(WITHIN_S), Node(realm="city", agents=[billing]) as node:
        await node.publish(StringValue(value="after"), durable=True, timeout_s=WITHIN_S)
        await until(lambda: billing.received == {"before", "after"})
