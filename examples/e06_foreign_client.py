"""A plain NATS client finds an agent and calls it, without using agentbus.

Every agent is a NATS micro service (ADR-32). It replies to ``$SRV.INFO`` with JSON that lists the subject and the types
of each `@rpc`. A request is a serialized protobuf message, or JSON with the header ``Content-Type: application/json``.
The reply has the same encoding. Errors arrive in the headers ``Nats-Service-Error`` and ``Nats-Service-Error-Code``. A
client in any language therefore needs only a NATS library and the .proto file. This client uses nats-py.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client

from agentbus import Node
from agentbus.transports.server import acquire_url

if not __package__:  # Run as a file, so make the `examples` package importable.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from examples.climate import Thermostat
from examples.climate.v1.climate_pb2 import TargetReply, TargetRequest
from examples.starting import start


async def connect(url: str | None) -> Client:
    """Open a plain NATS connection. The embedded nats-server has a new password each time it starts."""
    url = url or os.environ.get("AGENTBUS_URL") or "embedded://"
    if not url.startswith("embedded://"):
        return await nats.connect(url)  # pyright: ignore[reportUnknownMemberType]
    async with await acquire_url(url) as server:
        address = server.address
        credentials = {"user": address.user, "password": address.password}
        return await nats.connect(address.url, **credentials)  # pyright: ignore[reportUnknownMemberType]


async def main(url: str | None) -> None:
    """Host an agent, and call it with nats-py."""
    async with Node(url, realm="e06", agents={"hall": Thermostat(21.0)}):
        client = await connect(url)
        try:
            await use(client)
        finally:
            await client.close()


async def use(client: Client) -> None:
    """Discover and call the agent as a program without agentbus would."""
    found = await client.request("$SRV.INFO.hall", timeout=2.0)
    service: dict[str, Any] = json.loads(found.data)
    print(f"found {service['name']} ({service['description']}) in realm {service['metadata']['realm']}")
    endpoint = service["endpoints"][0]
    print(f"it answers {endpoint['metadata']['request']} with {endpoint['metadata']['reply']}")
    subject = endpoint["subject"]

    reply = await client.request(subject, TargetRequest().SerializeToString(), timeout=2.0)
    print(f"protobuf: {TargetReply.FromString(reply.data).celsius:g}")

    reply = await client.request(subject, b"{}", headers={"Content-Type": "application/json"}, timeout=2.0)
    print(f"JSON: {json.loads(reply.data)}")

    reply = await client.request(subject, b"{", headers={"Content-Type": "application/json"}, timeout=2.0)
    headers = reply.headers or {}
    print(f"a bad call: error {headers['Nats-Service-Error-Code']}: {headers['Nats-Service-Error']}")


if __name__ == "__main__":
    start(main)
