"""The extensions of a proto2 message pass through the gateway in both directions."""

import httpx

from agentbus import Node
from agentbus.gateways import Gateway
from tests.declared.rail import EXTENDED, Trips


async def test_extensions_reach_the_agent_and_the_client():
    gateway = Gateway(["trips"], port=0)
    async with (
        Node("memory://extensions", agents=[Trips()]),
        Node("memory://extensions", agents=[gateway], drain_s=0.1),
        httpx.AsyncClient(base_url=gateway.url, timeout=60, verify=False) as http,
    ):
        reply = await http.post("/agents/trips/find", json=EXTENDED)
        document = (await http.get("/openapi.json")).json()
    assert reply.json() == EXTENDED
    assert set(document["components"]["schemas"]["trips.rail.Trip"]["properties"]) == set(EXTENDED)
