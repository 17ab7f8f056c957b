"""Revoking: the operator's act cuts a connected node off, in a realm of one server and in a cluster.

These tests check a guarantee of SECURITY.md (T3, T13): a revoked node is disconnected.
"""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, rpc
from agentbus.errors import ConfigurationError, NotConnected, Refused, Unauthorized
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security._enrolment_renewal import RenewalConfig, renewed
from agentbus.security.approvals import Approvals
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._server_push_and_drift import missing_servers, push, take_over
from harness.folders import copy_folder
from harness.realm_servers import World, Worlds, raises
from tests.transports.nats_world import until


async def _revoke(world: World, credentials: Credentials) -> list[str]:
    now_s = int(time.time())
    return await push(world.realm, world.realm.revoke(credentials.pair.public, now_s), now_s)


async def test_a_connected_node_is_cut_off_and_told(world: World) -> None:
    bad = world.identity("bad")
    async with Node(identity=bad) as node, world.node("good") as good:
        assert await _revoke(world, bad.credentials) == ["plant-1"]
        await until(lambda: not node.transport.connected, "cut off")
        await until(lambda: raises(node, Unauthorized), "typed")
        with pytest.raises(Unauthorized, match="refuses this identity"):
            node.transport.send("plant.ev.x", b"")
        assert good.transport.connected
        with pytest.raises(Unauthorized):
            async with Node(identity=Identity(bad.credentials)):
                pass
    world.stop()
    world.start()
    with pytest.raises(Unauthorized):  # also after the server was started again
        async with Node(identity=Identity(bad.credentials)):
            pass


@pytest.mark.slow
async def test_in_a_cluster_on_whichever_server(worlds: Worlds) -> None:
    world = worlds(servers=3)
    nodes: list[Node] = []
    urls = world.realm.public.urls
    try:
        for number, url in enumerate(urls):
            node = Node(url, identity=world.identity(f"bad{number}"))
            nodes.append(node)
            await node.start()
        for node in nodes:
            identity = node._identity
            assert isinstance(identity, Identity)
            assert await _revoke(world, identity.credentials) == ["plant-1", "plant-2", "plant-3"]
            await until(lambda node=node: not node.transport.connected, "cut off")  # type: ignore[misc]
    finally:
        for node in nodes:
            await node.stop()


async def test_an_enroller_gives_nothing_to_who_is_revoked(world: World) -> None:
    async with world.enroller():
        bad = world.identity("bad")
        async with Node(identity=bad) as node:
            now_s = int(time.time())
            world.realm.revoke(bad.credentials.pair.public, now_s)  # not pushed: the servers do not know of it
            with pytest.raises(Refused, match="has been revoked"):
                await renewed(node, bad.credentials, time.time())


@pytest.mark.slow
async def test_a_renewal_after_a_revocation_is_told_as_what_it_is(world: World) -> None:
    async with world.enroller():
        bad = Identity(world.credentials("bad", valid_s=10), renewal=RenewalConfig(at=0.12, jitter=0.02, retry_s=0.2))
        async with Node(identity=bad) as node:
            await _revoke(world, bad.credentials)
            await until(lambda: not node.transport.connected, "cut off")
            await asyncio.sleep(2.0)
            assert bad.renewals == 0
            assert not node.transport.connected


async def test_pushing_to_nobody(worlds: Worlds) -> None:
    world = worlds()
    world.stop()
    with pytest.raises(NotConnected):
        await push(world.realm, world.realm.account_jwt(int(time.time())), int(time.time()), timeout_s=0.5)


async def test_a_server_takes_no_account_of_another_operator(world: World, worlds: Worlds) -> None:
    other = worlds()
    foreign = other.realm.account_jwt(int(time.time()))
    with pytest.raises((Unauthorized, NotConnected)):
        await push(world.realm, foreign, int(time.time()), timeout_s=1.0)


async def test_an_old_copy_of_the_folder_undoes_no_revocation(world: World, tmp_path: Path) -> None:
    first, second = world.identity("laptop-1"), world.identity("laptop-2")
    copy = tmp_path / "copy"
    copy_folder(world.realm.folder, copy)
    await _revoke(world, first.credentials)
    old = RealmFolder(copy)
    now_s = int(time.time())
    await take_over(old, now_s)
    await push(old, old.revoke(second.credentials.pair.public, now_s), now_s)
    for laptop in (first, second):
        with pytest.raises(Unauthorized):
            async with Node(identity=Identity(laptop.credentials)):
                pass


async def test_a_copy_of_the_folder_that_has_missed_a_rotation_is_refused(world: World, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    copy_folder(world.realm.folder, copy)
    later_s = int(time.time()) + 1
    await push(world.realm, world.realm.rotate("agent", later_s), later_s)
    with pytest.raises(ConfigurationError, match="is an old copy: the servers know newer signing keys"):
        await take_over(RealmFolder(copy), later_s)
    await take_over(world.realm, later_s)


async def test_servers_that_were_not_told_are_named(worlds: Worlds) -> None:
    realm = worlds(servers=3).realm
    assert missing_servers(realm, ["plant-3", "plant-1"]) == ["plant-2"]


class Till(Agent):
    """Pays what a person has approved."""

    def __init__(self) -> None:
        self.paid: list[int] = []

    @rpc(Int64Value, Int64Value, approval="payments")
    async def pay(self, bill: Int64Value, ctx: Context) -> Int64Value:
        self.paid.append(bill.value)
        return bill


async def test_a_call_that_waits_for_a_person_is_dropped_when_its_requester_is_revoked(world: World) -> None:
    shop, till = world.identity("shop"), Till()
    desk = Approvals([KeyPair.create().public])
    async with (
        world.enroller(),
        world.node("bank", {"till": till, "approvals": desk}, names=("till", "approvals")) as bank,
        Node(identity=shop) as client,
    ):
        await until(lambda: bank.electorate is not None and bank.electorate.seat_of("shop"), "enrolled")
        asking = asyncio.create_task(client.request(Int64Value(value=1), Int64Value, to="till", timeout_s=60.0))
        await until(lambda: len(desk._docket) == 1, "it waits")
        await _revoke(world, shop.credentials)
        await until(lambda: not len(desk._docket), "it is dropped")
        asking.cancel()
        assert till.paid == []
