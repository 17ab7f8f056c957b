"""Only the nodes of an entity and operators can use its state, and only its nodes can write its markers."""

from __future__ import annotations

import secrets
from contextlib import suppress
from functools import partial

import pytest

from agentbus import Node
from agentbus.entities import read_states
from agentbus.errors import ConfigurationError, Unauthorized
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._permissions import Layout, beside
from agentbus.transports.nats._snapshots import call, list_streams
from harness.machine_fleet import eventually
from harness.site_network import SiteNetwork
from harness.waiting import poll_until
from tests.cli.commands import agentbus
from tests.cli.tabs import Tabs, Takings, balance, charge

from .test_write_isolation import connected

ORDERS = "KV_plant_entity-orders"
EVERYTHING = {"read", "list", "consume", "write", "mark"}


async def rights(identity, url=None, place="-"):
    """Return what an identity can do with the entity `orders`."""
    async with connected(identity, url) as transport:
        name, allowed = secrets.token_hex(8), set()
        attempts = {
            "read": partial(transport.last, ORDERS, ">"),
            "list": partial(call, transport, f"STREAM.INFO.{ORDERS}", {"subjects_filter": ">"}),
            "consume": partial(
                call, transport, f"CONSUMER.CREATE.{ORDERS}.{name}", {"stream_name": ORDERS, "config": {}}
            ),
            "write": partial(transport.store, "$KV.plant_entity-orders.probe", b"", message_id=name),
            "mark": partial(transport.store, f"plant.marker.{place}.entity-orders.probe", b"", message_id=name),
        }
        for right, attempt in attempts.items():
            with suppress(Unauthorized):
                await attempt()
                allowed.add(right)
        return allowed


async def bucket_size(operator):
    return next(
        (each["config"]["max_bytes"] for each in await list_streams(operator) if each["config"]["name"] == ORDERS), 0
    )


@pytest.mark.slow
async def test_entity_is_private_from_its_declaration_to_its_removal(world):
    async def change(*words):
        ended = await agentbus("realm", "change", str(world.realm.folder), *words)
        assert ended.status == 0, ended.err

    owner = world.identity("shop", names=("orders", *(f"agent-{number}" for number in range(63))))
    operator = world.identity("desk", "operator")
    await change("--entity", "orders", "--entity", "accounts", "--room", "orders=8MiB")
    async with world.enroller(), connected(operator) as desk:
        assert await bucket_size(desk) == 8 << 20
    assert await rights(owner) == EVERYTHING
    assert await rights(operator) == {"read", "list", "consume"}
    assert await rights(world.identity("bank", names=("accounts",))) == set()
    assert await rights(world.identity("anything", names=("*",))) == set()
    assert await rights(world.identity("screen", "observer", ("orders",))) == set()
    await change("--remove-entity", "orders")
    assert await rights(owner) == set()
    assert RealmFolder(world.realm.folder).state.layout.entities == ("accounts",)


@pytest.mark.slow
async def test_entity_of_a_site_is_stored_only_there(tmp_path):
    async with SiteNetwork(tmp_path, secure=True, realm="plant") as network:
        await network.command("realm", "change", tmp_path, "--entity", "takings=north", "--entity", "orders=north")
        async with network.connection("north") as north, network.connection("hub") as hub:
            await poll_until(partial(bucket_size, north))
            assert not await bucket_size(hub)
        url = network.url("north")
        assert await rights(network.identity("shop", names=("orders",)), url, "north") == EVERYTHING
        assert await rights(network.identity("bank", names=("accounts",)), url, "north") == set()
        agents = {"orders": Tabs(), "takings": Takings()}
        async with Node(url, identity=network.identity("bar", names=(*agents,)), agents=agents) as node:
            await charge(node, "ann", 5, close_in_s=0.01)
            assert await eventually(lambda: balance(node, "all", "takings")) == 5


@pytest.mark.slow
async def test_another_identity_can_tell_a_stopped_entity_from_a_wrong_name(world):
    await agentbus("realm", "change", str(world.realm.folder), "--entity", "tabs")
    async with world.enroller(), Node(identity=world.identity("web")) as web:
        async with Node(identity=world.identity("bar", names=("tabs",)), agents=[Tabs()]) as bar:
            await balance(bar, "ann")
        assert [await web.port.has_stored_work(name, 60) for name in ("tabs", "tbas")] == [True, False]


@pytest.mark.slow
async def test_read_states_needs_the_identity_of_an_operator_or_of_the_entity(world):
    async def cents(node):
        return {key: tab.cents async for key, tab in read_states(node, Tabs())}

    await agentbus("realm", "change", str(world.realm.folder), "--entity", "tabs")
    async with world.enroller(), Node(identity=world.identity("bar", names=("tabs",)), agents=[Tabs()]) as bar:
        await charge(bar, "ann", 5)
        await balance(bar, "ann")
        async with Node(identity=world.identity("desk", "operator")) as desk:
            assert await cents(desk) == await cents(bar) == {"ann": 5}
        async with Node(identity=world.identity("web")) as web:
            with pytest.raises(Unauthorized, match="operator's identity"):
                await cents(web)


def test_layout_refuses_to_move_an_entity():
    with pytest.raises(ConfigurationError, match="stored at the hub, and cannot be moved"):
        beside(Layout(realm="plant", entities=("orders",)), entities={"orders": "north"})


@pytest.mark.parametrize("bucket", ["entity-orders", "entity-notes"])
def test_layout_refuses_a_bucket_that_the_permissions_of_entities_would_match(bucket):
    with pytest.raises(ConfigurationError, match="reserved in a realm with entities"):
        Layout(realm="plant", entities=("orders",), buckets={bucket: ("{agent}.>",)})
