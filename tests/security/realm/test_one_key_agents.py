"""Checkpointed agents and singleton entities need no declaration in a realm with identities."""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress
from functools import partial

import pytest

from agentbus import Context, Message, Node, on, rpc
from agentbus.entities import Entity, _store
from agentbus.errors import Unauthorized
from agentbus.security.enroller import _replay_record_room
from agentbus.security.enroller._replay_record_room import make_room_for_records
from agentbus.security.realm import _permissions
from agentbus.security.realm._server_push_and_drift import push
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.transports.nats._domain_access import jetstream_of
from harness.site_network import SiteNetwork
from harness.waiting import poll_until
from tests.cli.commands import agentbus

from .test_write_isolation import connected

pytestmark = pytest.mark.slow


class Sale(Message, package="test.one_key"):
    cents: int


class Total(Message, package="test.one_key"):
    cents: int


class Till(CheckpointedAgent):
    """Passes each sale on as a durable event, which is stored in one batch with the till's marker."""

    def __init__(self):
        self.cents = 0

    def snapshot(self):
        return Total(cents=self.cents)

    def restore(self, state):
        self.cents = Total.FromString(state).cents

    @rpc(Sale, Total)
    async def sell(self, sale: Sale, ctx: Context) -> Total:
        self.cents += sale.cents
        await ctx.publish(sale, durable=True)
        return Total(cents=self.cents)


class Books(Entity):
    singleton = True
    state = Total

    @on(Sale, durable="books")
    async def book(self, sale: Sale, ctx) -> None:
        ctx.state.cents += sale.cents

    @rpc(Total, Total)
    async def total(self, _: Total, ctx) -> Total:
        return ctx.state


async def has_booked(node, cents):
    return (await node.request(Total(), Total, to="books")).cents == cents


async def sell_in_two_runs(identity, url=None):
    for expected in (5, 10):
        async with Node(url, identity=identity, agents=[Till(), Books()]) as node:
            assert (await node.request(Sale(cents=5), Total, to="till")).cents == expected
            await poll_until(partial(has_booked, node, expected))


async def writable(identity, subjects):
    allowed = set()
    async with connected(identity) as transport:
        for subject in subjects:
            with suppress(Unauthorized):
                await transport.store(subject, b"", message_id=secrets.token_hex(8))
                allowed.add(subject)
    return allowed


@pytest.mark.parametrize("names", [("till", "books"), ("*",)])
async def test_agents_run_with_an_ordinary_enrolment(world, names):
    async with world.enroller():
        await sell_in_two_runs(world.identity("shop", names=names))


async def test_agents_run_at_a_site_and_at_the_hub(tmp_path):
    async with SiteNetwork(tmp_path, secure=True, realm="plant") as network:
        await sell_in_two_runs(network.identity("shop", names=("*",)), network.url("north"))
        async with Node(network.url("hub"), identity=network.identity("depot", names=("*",)), agents=[Till()]) as hub:
            assert (await hub.request(Sale(cents=1), Total, to="till")).cents == 1


async def test_agent_writes_only_its_own_marker(worlds):
    world = worlds(entities=("orders",))
    till, lookalike, entity = (
        f"plant.marker.-.{each}" for each in ("checkpoint.till", "checkpoint.entity-orders", "entity-orders.0")
    )
    markers = {till, lookalike, entity}
    async with world.enroller():
        assert await writable(world.identity("a", names=("till",)), markers) == {till}
        assert await writable(world.identity("b", names=("entity-orders",)), markers) == {lookalike}
        assert await writable(world.identity("c", names=("orders",)), markers) == {entity}
        assert await writable(world.identity("d", names=("*",)), markers) == {till, lookalike}
        assert await writable(world.identity("e", "observer", ("till",)), markers) == set()


async def test_operator_writes_the_state_but_not_the_lease(world):
    state, lease = (f"$KV.plant_checkpoints.till.{key}" for key in ("state.types", "lease"))
    async with world.enroller():
        assert await writable(world.identity("desk", "operator"), {state, lease}) == {state}


@pytest.mark.parametrize("missing", ["permission", "subject"])
async def test_node_names_the_push_that_brings_the_markers(world, monkeypatch, missing):
    def without_markers(config):
        return {**config, "subjects": ["plant.log.>"], "allow_atomic": False}

    monkeypatch.setattr(_store, "ENROLLER_S", 0.0)
    shop = world.identity("shop", names=("*",))
    async with world.enroller():
        pass
    if missing == "permission":
        with monkeypatch.context() as patch:
            patch.setattr(_permissions, "ONE_KEY_MARKER", "other")
            now_s = int(time.time())
            await push(world.realm, world.realm.sign_anew(now_s), now_s)
    else:
        async with connected(world.identity("desk", "operator")) as desk:
            await jetstream_of(desk).change("agentbus_plant_log", without_markers, 30)
    with pytest.raises(Unauthorized, match="agentbus realm push"):
        await sell_in_two_runs(shop)
    assert (await agentbus("realm", "push", str(world.realm.folder))).status == 0
    await sell_in_two_runs(shop)


@pytest.mark.parametrize(
    ("name", "key", "limit"),
    [("checkpoints", "till.0", 200_000), ("tills", "till.state.types", 200_000), ("tills", "till.notes", 100_000)],
)
async def test_bucket_with_receipts_grows_early(worlds, monkeypatch, name, key, limit):
    monkeypatch.setattr(_replay_record_room, "BUCKET_BYTES", 100_000)
    world = worlds(buckets={name: ("{agent}.>",)})
    async with world.enroller():
        pass
    async with world.node("admin", role="operator") as admin, world.node("a", names=("till",)) as node:
        await Bucket.open(admin, name, max_bytes=100_000, shrink=True)
        bucket = await Bucket.open(node, name)
        await bucket.put(key, bytes(30_000))
        async with connected(world.identity("keeper", "enroller")) as enroller:
            await make_room_for_records(enroller, world.realm.state)
        assert (await admin.transport.stream_state(bucket.stream)).limits.max_bytes == limit


async def test_agent_waits_for_the_enroller_that_updates_a_restored_log(world, monkeypatch):
    was_checked = asyncio.Event()

    def matches(pattern, subject, matches=_store.matches):
        was_checked.set()
        return matches(pattern, subject)

    monkeypatch.setattr(_store, "matches", matches)
    monkeypatch.setattr(_store, "ENROLLER_S", 60.0)
    async with world.enroller():
        pass
    async with connected(world.identity("desk", "operator")) as desk:
        await jetstream_of(desk).change("agentbus_plant_log", lambda old: {**old, "subjects": ["plant.log.>"]}, 30)
    async with asyncio.TaskGroup() as tasks:
        selling = tasks.create_task(sell_in_two_runs(world.identity("shop", names=("*",))))
        await was_checked.wait()
        async with world.enroller():
            await selling
