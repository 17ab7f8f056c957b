"""Names, join tokens and the gateway mark beside the enrollers and tokens of abe12dce: ``make released``."""

import json
import os
import signal
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus.cli.commands._doctor import _member_checks
from agentbus.cli.commands._doctor._member_checks import member_findings
from agentbus.cli.commands._realm._join_token import new_token
from agentbus.errors import Refused
from agentbus.security import Credentials, KeyPair
from agentbus.security._enrolment_renewal import NewcomerEvidence
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._join_token import JoinToken
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._machine_server import unpack
from agentbus.security.realm._record_files import read_cache
from bench._harness.machine_fleet import Fleet, eventually, now
from bench._harness.nats_server import free_port
from tests.cli.commands import agentbus, end, environment, finish, line, python, start

pytestmark = pytest.mark.extended

RELEASE = environment(PYTHONPATH=str(Path(os.environ["AGENTBUS_RELEASED"], "abe12dce")))


async def released(fleet_folder, command):
    ended = await finish(await start("-m", "agentbus", *command.split(), "--json", cwd=fleet_folder, env=RELEASE))
    assert ended.status == 0, ended.err
    return json.loads(ended.out)


async def current(fleet, command, status=0):
    ended = await agentbus(*command.split(), "--json", cwd=fleet.folder)
    assert ended.status == status, ended.err
    return ended.err if status else ended.objects


async def listed(fleet):
    (shown,) = await current(fleet, "realm show realm")
    return {each["node"]: (each["agents"], each["token"]) for each in shown["members"] if each["state"] == "valid"}


@asynccontextmanager
async def older_enroller(fleet):
    unpack(MachineFile.load(fleet.file()), fleet.folder / "older", enroller=True)
    command = "run --json --identity realm/enroller/enroller.id enroller=agentbus.security.enroller:Enroller"
    words = ("-m", "agentbus", *command.split(), "--set=folder=older/machine/enroller")
    async with python(*words, cwd=fleet.folder, env=RELEASE) as process:
        await line(process.stdout)
        yield
        await end(process, signal.SIGTERM)


async def test_realm_and_token_of_the_release_through_an_upgrade(tmp_path, monkeypatch):
    created = await released(tmp_path, f"realm init realm --name plant --port {free_port()}")
    await released(tmp_path, "identity enroll vault.id --realm-dir realm --node vault --agent safe --valid 90d")
    token = JoinToken.decode(created["join_token"])
    evidence = NewcomerEvidence(join_token=token)
    async with Fleet(tmp_path, realm=RealmFolder(tmp_path / "realm")) as fleet:
        await fleet.start(enroller=False)
        async with older_enroller(fleet):
            office = await fleet.admitted("office", "buyer", evidence=evidence)
            buyer = await fleet.admitted("buyer")  # A new token without an expiry works too.
            expiring = JoinToken.decode(new_token(fleet.realm, valid_s=600))
            with pytest.raises(Refused):
                await fleet.join("web", evidence=NewcomerEvidence(join_token=expiring))
            await current(fleet, "identity enroll front.id --realm-dir realm --node front --gateway")
            await released(tmp_path, "identity rotate front.id")
            assert Credentials.load(tmp_path / "front.id").enrolled.gateway

            await fleet.add_enrollers(1)
            for option in ("--valid 1h", f"--revoke {expiring.id}"):
                assert "an older enroller answers" in await current(fleet, f"realm join-token realm {option}", 1)
            assert not RealmFolder(tmp_path / "realm").state.revoked
            monkeypatch.setattr(_member_checks, "BRIEF_PROBE_S", 5.0)
            unrecorded, older = [each.description async for each in member_findings(fleet.realm, now())]
            assert all(node in unrecorded for node in ("buyer", "office", "vault"))
            assert "older enroller" in older

        assert (await listed(fleet))["office"] == (None, "unknown")
        for held in (office, buyer):
            await fleet.renew(held)
        conflict, unrecorded = [each.description async for each in member_findings(fleet.realm, now())]
        assert "Node buyer has the name of an agent of office" in conflict
        assert "lacks the agents of vault," in unrecorded
        await fleet.join("web", "shop", evidence=evidence)
        (revoked,) = await current(fleet, f"realm join-token realm --revoke {token.id} --with-nodes")
        assert revoked["nodes"] == ["web"]
        assert (await listed(fleet))["office"] == (["buyer"], "unknown")
        # The release lists only the nodes in its folder if it cannot connect within a second.
        await eventually(lambda: released(tmp_path, "realm show realm"), lambda shown: "office" in shown["enrolled"])
        async with older_enroller(fleet):
            problems = [each.description async for each in member_findings(RealmFolder(tmp_path / "realm"), now())]
        assert "accepts revoked join tokens" in problems[-1]


async def test_agents_and_token_stay_on_record_when_an_older_enroller_renews(tmp_path):
    async def is_cached():
        return "node.office" in read_cache(fleet.data() / "machine/enroller")

    async with Fleet(tmp_path) as fleet:
        await fleet.start()
        token = fleet.token()
        held = await fleet.admitted("office", "buyer", evidence=NewcomerEvidence(join_token=token))
        await eventually(is_cached)
        await fleet.stop(1)
        await fleet.start(enroller=False)
        async with older_enroller(fleet):
            fresh = KeyPair.create()
            await eventually(lambda: fleet.renew(held, fresh=fresh))
        assert (await listed(fleet))["office"] == (None, "unknown")
        await fleet.stop(1)
        await fleet.start()
        await eventually(lambda: listed(fleet), lambda nodes: nodes["office"] == (["buyer"], token.id))
