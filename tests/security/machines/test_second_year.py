"""The second year of a realm, when its shared certificate and ``enroller.id`` have expired."""

import time

import pytest

from agentbus import Node
from agentbus.security import Credentials, Identity
from agentbus.security._enrolment_renewal import renewed
from agentbus.security.enroller import Enroller
from agentbus.security.realm import serve_realm
from harness.machine_fleet import DAY_S, Fleet, now
from tests.cli.commands import agentbus

pytestmark = pytest.mark.slow


def enroller_of(folder):
    return Node(identity=Identity.load(folder / "enroller.id"), agents={"enroller": Enroller(folder)})


async def test_own_server_of_thirteen_months_works_again_after_a_renewal(tmp_path):
    fleet = Fleet(tmp_path, age_s=395 * DAY_S)
    path = fleet.realm.enroller / "enroller.id"
    assert Credentials.load(path).enrolled.expires_s < now()
    done = await agentbus("realm", "renew", str(fleet.realm.folder))
    assert (done.status, "Restart the servers" in done.err) == (0, True)
    async with serve_realm(fleet.realm, now_s=now()), enroller_of(fleet.realm.enroller) as node:
        await fleet.admitted("member")
        again = await renewed(node, Credentials.load(path), time.time())
    assert again.enrolled.expires_s >= now() + 364 * DAY_S


async def test_machine_needs_nothing_after_thirteen_months(tmp_path):
    async with Fleet(tmp_path, age_s=395 * DAY_S) as fleet:
        await fleet.start()
        await fleet.admitted("member")
        await fleet.until_voters("member")
