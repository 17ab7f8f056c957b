"""Several active enrollers, which share their register on one server."""

import asyncio
import shutil
import time

import pytest

from agentbus import Node
from agentbus.errors import NotConnected, Refused, StorageFailed, Unauthorized
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security._enrolment_renewal import NewcomerEvidence, renewed
from agentbus.security.enroller import _presence
from agentbus.security.enroller._one_time_tokens import make_token, read_token
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._admission_config import AdmissionConfig
from agentbus.security.realm._operator_folder import join_key, replace_join_key
from agentbus.security.realm._operator_records import share
from agentbus.security.realm._record_files import read_cache, read_records
from harness.folders import copy_folder
from harness.machine_fleet import DAY_S, Fleet, eventually, now

pytestmark = pytest.mark.slow


async def outcomes(*attempts):
    """Run enrolments at the same time, and return the credentials and the errors."""
    results = await asyncio.gather(*attempts, return_exceptions=True)
    return [each for each in results if isinstance(each, Credentials)], [
        each for each in results if not isinstance(each, Credentials)
    ]


async def test_one_of_nine_keys_gets_a_name(fleet):
    await fleet.admitted("first")
    await fleet.add_enrollers(2)
    async with fleet.joiner() as node:
        winners, errors = await outcomes(*(fleet.admitted("same", through=node) for _ in range(9)))
    assert len(winners) == 1
    assert all("belongs to another key" in str(error) for error in errors)
    epoch = await fleet.until_voters("first", "same")
    assert winners[0].pair.key in {seat.key for seat in epoch.seats}


async def test_puzzles_and_quota_hold_across_enrollers(tmp_path):
    admission = AdmissionConfig(admit=("join-key", "puzzle:4"), quota="5/3600")
    async with Fleet(tmp_path, admission=admission) as fleet:
        await fleet.start()
        await fleet.admitted("first")
        await fleet.add_enrollers(2)
        async with fleet.joiner() as node:
            winners, errors = await outcomes(*(fleet.admitted(f"n{index}", through=node) for index in range(9)))
    assert len(winners) == 4
    assert all("has reached the quota" in str(error) for error in errors)


async def test_one_time_token_and_enrolment_by_hand_reach_all_enrollers(fleet, tmp_path):
    await fleet.admitted("first")
    await fleet.add_enrollers(2)
    make_token(fleet.realm, tmp_path / "once", node="guest", role="agent", names=(), until_s=time.time() + DAY_S)
    expired = fleet.by_hand("till", age_s=DAY_S)
    await fleet.share()
    for _ in range(6):  # An expired enrolment is renewed only if the register has it.
        await fleet.renew(expired)
    evidence = NewcomerEvidence(token=read_token(tmp_path / "once")[0])
    guest = await fleet.admitted("guest", evidence=evidence)
    await fleet.push(fleet.realm.revoke(guest.pair.public, now()))  # This frees the name.
    for _ in range(6):
        with pytest.raises(Refused, match="has been used"):
            await fleet.admitted("guest", evidence=evidence)
    await fleet.until_voters("first", "till")


async def test_revocation_covers_every_key_of_a_name_and_the_name_itself(fleet):
    first = await fleet.admitted("thief")
    await fleet.add_enrollers(2)
    second = await fleet.renew(first, fresh=KeyPair.create())
    assert (await fleet.register()).keys_of("thief") == [second.pair.key, first.pair.key]
    await fleet.push(fleet.realm.revoke(second.pair.public, now(), first.pair.public))
    for _ in range(4):
        with pytest.raises(Refused, match="revoked"):
            await fleet.renew(second)
        with pytest.raises(Refused, match="has been revoked, so it cannot join again"):
            await fleet.admitted("thief")
    await fleet.until_voters()


async def test_replaced_token_stops_on_all_enrollers_and_members_continue(fleet):
    old, old_key = NewcomerEvidence(join_token=fleet.token()), join_key(fleet.realm.enroller)
    member = await fleet.admitted("member", evidence=old)
    await fleet.admitted("by-key", evidence=old_key)
    await fleet.add_enrollers(2)
    stale = RealmFolder(copy_folder(fleet.realm.folder, fleet.folder / "stale"))
    replace_join_key(fleet.realm.folder)
    await fleet.share()
    stale.sign_anew(now())
    assert not await share(stale, now())
    for index in range(4):
        for evidence in (old, old_key):
            with pytest.raises(Refused, match="has been replaced"):
                await fleet.admitted("thief", evidence=evidence)
        await fleet.admitted(f"new{index}")
        member = await fleet.renew(member)


async def test_machines_do_not_renew_operators_and_agents_cannot_read_the_register(fleet):
    member = await fleet.admitted("member")
    with pytest.raises(Refused, match="do not issue or renew the role 'operator'"):
        await fleet.renew(fleet.by_hand("admin", "operator"))
    with pytest.raises(Refused, match="reserved"):
        await fleet.admitted("enroller-2")
    async with Node(identity=Identity(member)) as node:
        with pytest.raises(Unauthorized):
            await node.transport.last("agentbus_plant_register", "plant.register.>")


async def test_rotation_works_before_and_after_the_file_is_copied(fleet):
    token = NewcomerEvidence(join_token=fleet.token())
    member = await fleet.admitted("member", evidence=token)
    for role in ("agent", "enroller"):
        await fleet.push(fleet.realm.rotate(role, now()))
    new, previous = fleet.realm.public.keys_of("agent")
    assert (await eventually(lambda: fleet.renew(member))).enrolled.issuer == previous
    fleet.copy_file()

    async def renew_with_old_knowledge():
        async with Node(identity=Identity(token.join_token.joiner)) as node:
            return await renewed(node, member, time.time())

    await eventually(renew_with_old_knowledge, lambda held: held.enrolled.issuer == new)
    await fleet.admitted("later", evidence=token)
    await fleet.until_voters("member", "later")


async def test_disconnected_node_loses_its_vote_until_it_returns(fleet, monkeypatch):
    monkeypatch.setattr(_presence, "PROBE_S", 0.0)
    monkeypatch.setattr(_presence, "ABSENT_S", 1.0)
    running, abandoned = await fleet.admitted("running"), await fleet.admitted("abandoned")
    fleet.by_hand("by-hand")
    await fleet.share()
    async with Node(identity=Identity(running)) as node:
        await fleet.until_voters("running", "by-hand")
        with pytest.raises(StorageFailed, match="belongs to another key"):
            await fleet.admitted("abandoned")
        assert (await fleet.register()).keys_of("abandoned") == [abandoned.pair.key]
        async with Node(identity=Identity(abandoned)):
            await fleet.until_voters("running", "abandoned", "by-hand")
        assert node.statistics().malformed == 0


async def test_disconnected_node_does_not_return_when_the_enroller_renews_its_connection(fleet, monkeypatch):
    monkeypatch.setattr(_presence, "PROBE_S", 0.0)
    monkeypatch.setattr(_presence, "ABSENT_S", 0.0)
    presence = _presence.Presence("plant")
    async with Node(identity=Identity(fleet.by_hand("prober", "enroller", "enroller"))) as node:
        assert await presence.check(node.transport, ["gone", "prober"]) == {"gone": True, "prober": False}
        await node.transport.renew(timeout_s=60)
        with pytest.raises(NotConnected, match="has not answered the probes"):
            await presence.check(node.transport, ["gone"])


async def test_register_and_numbering_survive_the_loss_of_the_streams(fleet):
    member = await fleet.admitted("member")
    thief = await fleet.admitted("thief")
    await fleet.push(fleet.realm.revoke(thief.pair.public, now()))
    before, cache = await fleet.until_voters("member"), fleet.data() / "machine/enroller/register.cache.json"

    async def is_cached():
        return read_cache(cache.parent).get("operator.realm") == read_records(fleet.realm.enroller)["operator.realm"]

    await eventually(is_cached)
    await fleet.stop(1)
    shutil.rmtree(fleet.data() / "jetstream")
    await fleet.start()
    await eventually(lambda: fleet.renew(member))
    assert (await fleet.until_voters("member")).number > before.number + 1
    with pytest.raises(Refused, match="revoked"):
        await fleet.renew(thief)
    with pytest.raises(Unauthorized):
        await Node(identity=Identity(thief)).start(timeout_s=1)
