"""Three machines, of which some are lost."""

import os
import signal

import pytest
from structlog.testing import capture_logs

from agentbus._inspection._server_drift import server_drift
from agentbus.errors import Busy
from agentbus.security import KeyPair
from agentbus.security.realm._operator_folder import join_key, replace_join_key
from agentbus.security.realm._server_push_and_drift import ask_servers
from agentbus.security.realm._site_folders import make_hub
from harness.machine_fleet import DAY_S, Fleet, eventually, now
from harness.nats_server import free_port
from harness.waiting import until
from tests.cli.commands import agentbus

pytestmark = pytest.mark.slow


@pytest.mark.extended
async def test_enrolment_survives_one_lost_machine_and_renewal_survives_two(tmp_path):
    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start()
        # With a token, this node would be marked as absent after 30 s, because it never connects.
        member = await fleet.admitted("member", evidence=join_key(fleet.realm.enroller))
        await fleet.stop(1, wipe=True)
        await fleet.admitted("second")
        await fleet.stop(2)
        renewed = await eventually(
            lambda: fleet.renew(member), lambda new: new.enrolled.issued_s > member.enrolled.issued_s
        )
        for attempt in (fleet.join("third"), fleet.renew(member, fresh=KeyPair.create())):
            with pytest.raises(Busy, match="cannot store a new identity"):
                await attempt
        await fleet.start(1, 2)

        def has_renewal(register):
            return any(each.until_s == renewed.enrolled.expires_s for each in register.members if each.node == "member")

        await eventually(fleet.register, has_renewal)


@pytest.mark.extended
async def test_machine_restarts_its_server_and_a_changed_file_locks_out_a_stolen_machine(tmp_path):
    async def peers(server):
        (settings,) = await ask_servers(fleet.realm, ["$SYS.REQ.SERVER.PING.VARZ"], now(), 5.0)
        return settings.get(server, {}).get("remotes")

    async with Fleet(tmp_path, servers=3) as fleet:
        await fleet.start(enroller=False)
        os.kill(fleet.pids[1], signal.SIGKILL)
        await eventually(lambda: peers("plant-1"), lambda count: count == 2)
        fleet.realm.renew(now(), ["127.0.0.1", "127.0.0.1", "localhost"])
        fleet.copy_file(1)
        fleet.copy_file(2)
        await eventually(lambda: peers("plant-1"), lambda count: count == 1)


async def test_doctor_finds_an_outdated_machine_file_and_the_copy_makes_a_hub(fleet):
    async def problems():
        return [drift.description for drift in await server_drift(fleet.realm, now(), 5.0)]

    await fleet.admitted("member")
    fleet.realm.renew(now())
    assert await problems() == []
    make_hub(fleet.realm, f"127.0.0.1:{free_port()}", now())
    assert "Server plant-1 runs an outdated machine file." in await problems()
    fleet.copy_file()
    await eventually(problems, lambda found: found == [])
    folder = str(fleet.realm.folder)
    added = await agentbus("site", "add", folder, "north", f"--port={free_port()}", "--alone=2d")
    assert (added.status, added.err) == (0, "")
    assert (await fleet.admitted("later")).realm.sites == {"north": 2 * DAY_S}


async def test_doctor_reports_a_missing_enroller_and_an_undelivered_token(fleet):
    await fleet.admitted("member")
    await fleet.stop(1)
    await fleet.start(enroller=False)
    replace_join_key(fleet.realm.folder)
    found = await agentbus("doctor", str(fleet.realm.folder), "--json")
    assert [each["problem"].partition(",")[0] for each in found.objects] == [
        "No enroller answers",
        "The enrollers have not received all changes to the realm's folder.",
    ]


async def test_file_of_a_running_server_is_refused_on_another_machine(fleet, tmp_path):
    ended = await agentbus("server", str(fleet.file()), "--data", str(tmp_path / "other"))
    assert (ended.status, "which is already running" in ended.err) == (1, True)


async def test_file_with_a_mistyped_setting_is_not_applied(fleet):
    config, before = fleet.realm.server() / "server.conf", (fleet.data() / "machine/server.conf").read_text()
    config.write_text(config.read_text().replace('"store_dir"', '"sync_intervall": "1s", "store_dir"'))
    fleet.realm.sign_anew(now())
    with capture_logs() as logs:
        fleet.copy_file()
        await until(lambda: any('unknown field "sync_intervall"' in each.get("why", "") for each in logs))
    assert (fleet.data() / "machine/server.conf").read_text() == before
