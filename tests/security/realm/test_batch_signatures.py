"""Shared signatures in a realm with a real server, up to a retried dead letter."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Node
from agentbus.security import Guard
from agentbus.security._signed_frame_format import parsed
from harness.waiting import until

from .test_dead_letters import Shop

pytestmark = pytest.mark.slow

ORDERS = 40


async def test_an_event_with_a_shared_signature_is_verified_alone_as_a_dead_letter(world):
    shop, identity = Shop(), world.identity("till", names=())
    async with (
        world.enroller(),
        world.node("host", {"shop": shop}, names=("shop",)) as host,
        world.node("desk", role="operator", names=()) as desk,
        Node(identity=identity) as till,
    ):

        async def publish():
            """Publishes orders together. Returns the first as it is stored."""
            orders = (till.publish(StringValue(value=str(number)), durable=True) for number in range(ORDERS))
            first, *_ = await asyncio.gather(*orders)
            return await desk.transport.after(first.stream, "plant.log.>", first.sequence - 1)

        event = await publish()
        assert parsed(event.body[2:])[0].proof
        await until(lambda: host.agent_statistics("shop").behaviors["pack"].dead_lettered == ORDERS)

        letter = await desk.transport.after("agentbus_plant_dead", "plant.dead.>", ORDERS // 2)
        held = world.credentials("auditor")
        auditor = Guard(held.pair, held.enrolment, held.realm.issuers, "plant")
        assert auditor.open(letter.body[2:], subject=event.subject, reply="", ear="", durable=True)[1].source == "till"
        shop.mended = True
        await desk.dead_letters.retry(letter.sequence)
        await until(lambda: len(shop.packed) == 1)
        assert shop.packed[-1][0] == "till"
