"""Realms without machine files: their conversion, and their second year."""

import json
import shutil
import time

import pytest

from agentbus import Node
from agentbus.errors import Refused
from agentbus.security import Credentials, Identity
from agentbus.security._enrolment_renewal import NewcomerEvidence, renewed
from agentbus.security.enroller import Enroller
from agentbus.security.enroller._one_time_tokens import make_token, read_token
from agentbus.security.realm import Layout, RealmFolder, create, serve_realm
from agentbus.security.realm._admission_config import AdmissionConfig
from bench._harness.machine_fleet import DAY_S, Fleet, now
from bench._harness.nats_server import free_port
from tests.cli.commands import agentbus

pytestmark = pytest.mark.slow


def older(tmp_path, age_s=0, **options):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now() - age_s, port=free_port(), **options)
    return Fleet(tmp_path, realm=realm)


def enroller_of(folder):
    return Node(identity=Identity.load(folder / "enroller.id"), agents={"enroller": Enroller(folder)})


async def test_conversion_keeps_members_tokens_quotas_and_the_renewal_of_operators(tmp_path):
    fleet = older(tmp_path, admission=AdmissionConfig(quota="2/3600"))
    folder = str(fleet.realm.folder)
    for node in ("used", "unused"):
        make_token(fleet.realm, tmp_path / node, node=node, role="agent", names=(), until_s=time.time() + DAY_S)
    used, unused = (NewcomerEvidence(token=read_token(tmp_path / node)[0]) for node in ("used", "unused"))
    admin = fleet.by_hand("admin", "operator")
    async with serve_realm(fleet.realm, now_s=now()):
        async with enroller_of(fleet.realm.enroller) as enroller:
            member, guest = await fleet.admitted("member"), await fleet.admitted("used", evidence=used)
            before = await fleet.until_voters("member", "used")
            assert (await agentbus("realm", "push", folder)).status == 0
            refused = await agentbus("realm", "push", folder, "--machines")
            assert (refused.status, "enroller is still running" in refused.err) == (1, True)
            assert not RealmFolder(folder).state.machines
            assert not any(each.counters.malformed for each in enroller.cells["enroller"].workers.values())
        converted = await agentbus("realm", "push", folder, "--machines", "--json")
        assert converted.objects[0]["machines"] == [f"{folder}/127.0.0.1.server"], converted.err
        assert "warning" not in converted.err
    fleet.realm = RealmFolder(folder)
    shutil.move(fleet.realm.server() / "jetstream", fleet.data() / "jetstream")
    async with fleet:
        await fleet.start()
        await fleet.admitted("unused", evidence=unused)
        await fleet.admitted("second")
        with pytest.raises(Refused, match="has reached the quota"):
            await fleet.admitted("third")
        await fleet.renew(admin)
        await fleet.renew(member)
        await fleet.push(fleet.realm.revoke(guest.pair.public, now()))
        with pytest.raises(Refused, match="has been used"):
            await fleet.admitted("used", evidence=used)
        assert (await fleet.until_voters("member", "unused", "second")).number > before.number


@pytest.mark.parametrize("given", [True, False])
async def test_conversion_keeps_the_members_of_an_enroller_that_ran_elsewhere(tmp_path, given):
    fleet = older(tmp_path)
    make_token(fleet.realm, tmp_path / "once", node="guest", role="agent", names=(), until_s=time.time() + DAY_S)
    shutil.copytree(fleet.realm.enroller, tmp_path / "elsewhere")
    fleet.by_hand("admin", "operator")
    options = ["--register", str(tmp_path / "elsewhere/register.json")] if given else []
    async with serve_realm(fleet.realm, now_s=now()):
        async with enroller_of(tmp_path / "elsewhere"):
            await fleet.admitted("member")
            await fleet.until_voters("member")
        converted = await agentbus("realm", "push", str(fleet.realm.folder), "--machines", *options)
    assert ("was older" in converted.err, converted.status) == (not given, 0)
    register = json.loads((fleet.realm.enroller / "register.json").read_text())
    assert sorted(each["node"] for each in register["members"]) == ["admin", "enroller", "joiner", "member"]
    assert len(register["tokens"]) == given


async def test_realm_of_thirteen_months_works_again_after_a_renewal(tmp_path):
    fleet = older(tmp_path, age_s=395 * DAY_S)
    path = fleet.realm.enroller / "enroller.id"
    assert Credentials.load(path).enrolled.expires_s < now()
    done = await agentbus("realm", "renew", str(fleet.realm.folder))
    assert (done.status, "Restart the servers" in done.err) == (0, True)
    async with serve_realm(fleet.realm, now_s=now()), enroller_of(fleet.realm.enroller) as node:
        await fleet.admitted("member")
        again = await renewed(node, Credentials.load(path), time.time())
    assert again.enrolled.expires_s >= now() + 364 * DAY_S


async def test_realm_with_machine_files_needs_nothing_after_thirteen_months(tmp_path):
    async with Fleet(tmp_path, age_s=395 * DAY_S) as fleet:
        await fleet.start()
        await fleet.admitted("member")
        await fleet.until_voters("member")
