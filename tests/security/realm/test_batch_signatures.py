"""``realm change --batch-signatures`` in a realm with a real server, from the suggestion to a retried dead letter."""

import asyncio
import time

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Node
from agentbus.security import Guard
from agentbus.security._enrolment_renewal import renewed
from agentbus.security._signed_frame_format import parsed
from agentbus.security.realm._operator_folder import RealmFolder
from bench._harness.waiting import until
from tests.cli.commands import agentbus

from .test_dead_letters import Shop

pytestmark = pytest.mark.slow

ORDERS = 40


async def test_nodes_share_signatures_only_while_the_realm_allows_it(world):
    shop, folder, identity = Shop(), str(world.realm.folder), world.identity("till", names=())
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

        async def change(option):
            done = await agentbus("realm", "change", folder, option)
            assert (done.status, "next renewed" in done.err) == (0, True), done.err
            await identity.take(await renewed(till, identity.credentials, time.time(), timeout_s=60), timeout_s=60)

        assert identity.guard.batch_signatures
        await change("--no-batch-signatures")
        done = await agentbus("doctor", folder, "--timeout", "10")
        assert (done.status, "--batch-signatures" in done.err) == (0, True), done.out
        shop.mended = True
        assert not parsed((await publish()).body[2:])[0].proof
        await until(lambda: len(shop.packed) == ORDERS)

        await change("--batch-signatures")
        assert RealmFolder(folder).public.batch_signatures
        assert "--batch-signatures" not in (await agentbus("doctor", folder, "--timeout", "10")).err
        shop.mended = False
        event = await publish()
        assert parsed(event.body[2:])[0].proof
        await until(lambda: host.agent_statistics("shop").behaviors["pack"].dead_lettered == ORDERS)

        letter = await desk.transport.after("agentbus_plant_dead", "plant.dead.>", ORDERS // 2)
        held = world.credentials("auditor")
        auditor = Guard(held.pair, held.enrolment, held.realm.issuers, "plant")
        assert auditor.open(letter.body[2:], subject=event.subject, reply="", ear="", durable=True)[1].source == "till"
        shop.mended = True
        await desk.dead_letters.retry(letter.sequence)
        await until(lambda: len(shop.packed) == ORDERS + 1)
        assert shop.packed[-1][0] == "till"

        await change("--no-batch-signatures")
        assert not parsed((await publish()).body[2:])[0].proof
