"""Submitted turns on a real server."""

import pytest

from agentbus import Node, Refused
from agentbus.storage.turns import TurnNotFound
from agentbus.transports._interface import ConsumerSpec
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

            report = (await agentbus("doctor", *identity)).out
            assert "No agent reads the turns that were submitted to shpo.sell" in report
            assert "shop.sell" not in report
            assert await status(misspelled) == "waiting"
            removed = await agentbus("durable", "rm", "turns-shpo-sell", "--yes", *identity)
            assert "which had 1 unfinished turn" in removed.out, removed.err
            with pytest.raises(TurnNotFound):
                await misspelled.state()


async def test_consumer_of_an_earlier_release_gets_submitted_requests(server, realm):
    kind = counting_shop(charges := [])
    async with Node(server.url, realm=realm) as web:
        turn = await submit(web, kind)
        subject = web.subjects.durable("agentbus.wire.v1.TurnAsked", "shop.sell")
        name = "turns-shop-sell--agentbus-wire-v1-TurnAsked"
        earlier = ConsumerSpec(stream=f"agentbus_{realm}_log", name=name, filters=(subject,))
        (await web.bus.transport.consume(earlier, lambda _: None)).stop()
        async with Node(server.url, realm=realm, agents={"shop": kind()}):
            await turn.result()
    assert charges == ["boat"]
