"""Submitted turns on a real server."""

from time import time

import pytest

from agentbus import Node, Refused
from agentbus._inspection._broker_observer import BrokerObserver
from agentbus._inspection._broker_problems import broker_problems
from agentbus.cli._broker_connection import linked
from agentbus.security._node_credential_rotation import Identity
from agentbus.storage.turns import TurnNotFound
from agentbus.transports.nats._api_calls import call_jetstream
from agentbus.transports.nats._pull_consumer import MAX_WAITING
from tests.cli.commands import agentbus
from tests.security.realm.conftest import world, worlds  # noqa: F401
from tests.storage.turns.test_middleware import Order
from tests.storage.turns.test_submitting import BOAT, counting_shop, flaky_shop, status, submit
from tests.storage.turns.test_submitting_handlers import parent_of

pytestmark = pytest.mark.slow


async def test_members_submit_and_an_operator_discards_requests_that_nobody_reads(world, tmp_path):  # noqa: F811
    world.credentials("admin", "operator", ()).save(tmp_path / "admin.id")
    identity = ("--identity", str(tmp_path / "admin.id"))
    kind = flaky_shop(charges := [], broken := [True])
    parent = parent_of(kind, [])
    async with world.enroller(), world.node("web", {}, names=()) as web:
        turn = await submit(web, kind)
        misspelled = await web.submit(kind.sell, BOAT, to="shpo")
        with pytest.raises(Refused):
            await submit(web, kind, Order(text="car"))
        async with world.node("bank", {"shop": kind(), "office": parent()}, names=("shop", "office")):
            with pytest.raises(Exception, match="ZeroDivisionError"):
                await turn.result()
            broken.clear()
            await turn.retry()
            assert (await (await web.submit(parent.sell, BOAT, to="office")).result()).text == "sold by a child"
            assert charges == ["boat"]

            async with linked(None, web.subjects.realm, Identity.load(identity[1]), stored_data=True) as link:
                broker = BrokerObserver(link, web.subjects.realm, None)
                await broker.read(("Servers", "Durable names"))
            titles = [each.title for each in broker_problems(broker, [], time()) if "No agent" in each.title]
            assert titles == ["No agent reads the turns that were submitted to shpo.sell"]
            assert await status(misspelled) == "waiting"
            removed = await agentbus("durable", "rm", "turns-shpo-sell", "--yes", *identity)
            assert "which had 1 unfinished turn" in removed.out, removed.err
            with pytest.raises(TurnNotFound):
                await misspelled.state()


async def test_consumer_of_an_earlier_release_gets_submitted_requests(server, realm):
    kind = counting_shop(charges := [])
    async with Node(server.url, realm=realm) as web:
        await web.submit(kind.sell, BOAT, to="other")  # This creates the log.
        subject = web.subjects.durable("agentbus.wire.v1.TurnAsked", "shop.sell")
        name = "turns-shop-sell--agentbus-wire-v1-TurnAsked"
        log = f"agentbus_{realm}_log"
        config = {
            "durable_name": name,
            "filter_subjects": [subject],
            "ack_policy": "explicit",
            "max_waiting": MAX_WAITING,
        }
        async with linked(server.url, realm, None) as link:
            await call_jetstream(link, f"CONSUMER.CREATE.{log}.{name}", {"stream_name": log, "config": config}, 10)
        turn = await submit(web, kind)
        async with Node(server.url, realm=realm, agents={"shop": kind()}):
            await turn.result()
    assert charges == ["boat"]
