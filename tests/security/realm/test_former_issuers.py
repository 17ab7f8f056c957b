"""What was stored outlives the keys by which its senders were enrolled, but for keys that were cut off.

These tests check a guarantee of SECURITY.md (T3): a signing key that was cut gives no rights.
"""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Node
from agentbus.security import Credentials, KeyPair, Kind, verified_enrolment
from agentbus.security.realm._creation import create
from agentbus.security.realm._identity_issuer import Wanted
from agentbus.security.realm._operator_folder import ENROLLER, RealmFolder
from agentbus.security.realm._permissions import Layout
from agentbus.security.realm._server_push_and_drift import push
from harness.realm_servers import Worker, World
from tests.transports.nats_world import until


async def rotated(world: World, *, keep: bool = True) -> None:
    now_s = int(time.time())
    await push(world.realm, world.realm.rotate("agent", now_s, keep=keep), now_s)


@pytest.mark.parametrize("cut", [False, True])
async def test_an_event_that_was_stored_before_two_rotations(world: World, cut: bool) -> None:
    worker = Worker()
    async with world.enroller():
        async with world.node("source", at_s=int(time.time()) - 5) as source:
            await source.publish(Int64Value(value=1), durable=True)
        await rotated(world)
        await rotated(world, keep=not cut)
        async with world.node("work", {"worker": worker}) as node, world.node("source") as source:
            await source.publish(Int64Value(value=2), durable=True)
            await until(lambda: 2 in worker.done, "what the present key's sender stored")
            assert worker.done == ([2] if cut else [1, 2])
            async with Node(identity=world.identity("desk", "operator")) as desk:
                letter = await desk.transport.last("agentbus_plant_dead", "plant.dead.>")
            assert (letter is not None) is cut
            assert node.transport.connected


def test_former_keys_stay_until_their_role_is_cut(world: World) -> None:
    realm, now_s = world.realm, int(time.time())
    for _ in range(3):
        realm.rotate("agent", now_s)
    realm.rotate("observer", now_s)
    assert [former.role for former in realm.public.former] == ["agent", "agent"]
    assert not {former.key for former in realm.public.former} & set(realm.public.roles["agent"])
    assert RealmFolder(realm.folder).public == realm.public
    realm.rotate("observer", now_s + 90 * 86400)
    assert [former.role for former in realm.public.former] == ["agent", "agent", "observer"]
    realm.rotate("observer", now_s + 90 * 86400, keep=False)
    assert [former.role for former in realm.public.former] == ["agent", "agent"]


@pytest.mark.parametrize("role", ["agent", "enroller", "joiner"])
def test_a_rotation_that_was_killed_halfway_is_done_again(tmp_path: Path, role: str) -> None:
    """The new key was kept, and nothing says so yet: nobody is enrolled in that role until it is rotated again."""
    now_s = int(time.time())
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now_s)
    former = realm.public.roles[role][0]
    path = realm.enroller / "roles" / f"{role}.nk"
    path.unlink()
    KeyPair.create(Kind.ACCOUNT).save(path)
    realm.rotate(role, now_s)
    assert realm.public.roles[role] == (realm.signing(role).public, former)
    pair = KeyPair.create()
    realm.enroll(pair, Wanted(key=pair.key, node="new", role=role), now_s, 600)
    for own in (realm.joiner, realm.enroller / ENROLLER):
        held = Credentials.load(own)
        verified_enrolment(held.enrolment, realm.public.issuers, "plant", now_s)
        assert held.realm == realm.public
