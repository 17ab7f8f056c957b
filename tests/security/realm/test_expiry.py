"""Nodes and ``agentbus doctor`` warn before anything expires, and ``/readyz`` names an expired identity."""

from __future__ import annotations

import asyncio
import shlex
import time
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus.errors import Refused
from agentbus.security import Credentials, Identity, KeyPair, _enrolment_renewal, _expiry_warnings
from agentbus.security._enrolment_renewal import Renewal, RenewalConfig
from agentbus.security._expiry_warnings import DAY_S, date_of
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.security.realm._server_push_and_drift import reload
from agentbus.security.realm._site_folders import make_hub, write_site
from agentbus.testing import RealmCluster
from harness.nats_server import free_port
from harness.realm_servers import World
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.virtual_loop import run_virtually


def aged_realm(folder: Path, days: int) -> tuple[RealmFolder, int]:
    made_s = int(time.time()) - days * DAY_S
    return create(folder / "realm", Layout(realm="plant"), now_s=made_s, ports=[free_port()]), made_s


def enrolled(realm: RealmFolder, node: str, role: str, at_s: float, valid_s: int) -> Identity:
    pair = KeyPair.create()
    return Identity(realm.enroll(pair, Wanted(key=pair.key, node=node, role=role), int(at_s), valid_s))


def warnings(logs: list[Any]) -> list[tuple[str, str]]:
    return [(entry["what"], entry["expires"]) for entry in logs if entry["event"] == "a certificate expires soon"]


async def test_a_node_warns_of_its_servers_certificate_until_it_is_renewed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    realm, made_s = aged_realm(tmp_path, 340)
    identity = enrolled(realm, "till", "agent", time.time(), 600)
    async with RealmCluster(realm):
        with capture_logs() as logs:
            async with Node(identity=identity):
                await until(lambda: warnings(logs))
        assert warnings(logs) == [("The TLS certificate of server plant-1", date_of(made_s + 365 * DAY_S))]

        monkeypatch.setattr(_expiry_warnings, "DAY_S", 0.2)
        async with Node(identity=enrolled(realm, "desk", "agent", time.time(), 600)) as node:
            renewed_s = realm.renew(int(time.time())).timestamp()
            await reload(realm, int(time.time()))
            await until(lambda: cast("Any", node.transport).certificate_expires_s == renewed_s)


async def test_a_node_warns_of_the_authority_and_of_an_identity_that_it_does_not_renew(tmp_path: Path) -> None:
    realm, made_s = aged_realm(tmp_path, 3630)
    realm.renew(now_s := int(time.time()))
    with capture_logs() as logs:
        async with RealmCluster(realm), Node(identity=enrolled(realm, "desk", "operator", now_s, 10 * DAY_S)):
            await until(lambda: warnings(logs))
    assert warnings(logs) == [
        ("The realm's certificate authority", date_of(made_s + 3650 * DAY_S)),
        ("The identity of node desk", date_of(now_s + 10 * DAY_S)),
    ]


@pytest.mark.parametrize("valid_days", [60, 120])
def test_a_refused_renewal_is_logged_daily_in_the_last_month(valid_days: int, monkeypatch: pytest.MonkeyPatch) -> None:
    expires_s = valid_days * DAY_S

    async def refuse(*_: Any, **__: Any) -> None:
        raise Refused("operators are not renewed")

    async def main() -> None:
        enrolment = SimpleNamespace(node="desk", issued_s=0, expires_s=expires_s)
        held = SimpleNamespace(enrolled=enrolment, realm=SimpleNamespace(realm="plant", sites={}))
        holder, loop = SimpleNamespace(credentials=held, site="", found=lambda: None), asyncio.get_running_loop()
        began_s = loop.time()
        renewal = Renewal(cast("Any", holder), RenewalConfig(), lambda: loop.time() - began_s)
        renewal.begin(cast("Any", None))
        await asyncio.sleep(expires_s - 1)
        await renewal.end()

    monkeypatch.setattr(_enrolment_renewal, "renewed", refuse)
    monkeypatch.setattr(_enrolment_renewal, "LOOK_S", DAY_S)
    with capture_logs() as logs:
        run_virtually(main())
    assert {entry["expires"] for entry in logs} == {date_of(expires_s)}
    days_left = [entry["left_s"] / DAY_S for entry in logs]
    assert sum(days > 30 for days in days_left) <= 1
    last_month = [days for days in days_left if days <= 30]
    assert last_month[0] > 29.9
    assert last_month[-1] < 1.1
    assert all(0.99 < earlier - later < 1.1 for earlier, later in pairwise(last_month))


async def test_readiness_names_an_expired_identity(world: World) -> None:
    ahead_s = 0
    async with Node(identity=Identity(world.credentials("till"), clock=lambda: time.time() + ahead_s)) as node:
        world.stop()
        await until(lambda: node.not_ready == "the broker is not reachable")
        ahead_s = 601
        assert node.not_ready == "the node's identity has expired, and no enroller has renewed it"


@pytest.mark.slow
async def test_doctor_reports_what_has_expired_although_no_server_can_be_reached(tmp_path: Path) -> None:
    realm, made_s = aged_realm(tmp_path, 396)
    make_hub(realm, f"127.0.0.1:{free_port()}", made_s)
    write_site(realm, "ship", made_s + 50 * DAY_S, alone_s=60, hosts=(), listen="::1", port=1, hub="", buckets=())
    enrolled(realm, "dashboard", "operator", made_s + 40 * DAY_S, 365 * DAY_S)
    enrolled(realm, "anna", "approver", time.time(), 365 * DAY_S)
    enrolled(realm, "laptop", "operator", time.time(), 3600)
    ended = await agentbus("doctor", str(realm.folder), "--json", "--timeout", "0.1")
    problems = {finding["problem"] for finding in ended.objects}
    assert ended.status == 1
    assert problems == {
        f"The servers' TLS certificate expired on {date_of(made_s + 365 * DAY_S)}.",
        f"The identity {realm.enroller / 'enroller.id'} expired on {date_of(made_s + 365 * DAY_S)}.",
        f"The TLS certificate of site ship expires on {date_of(made_s + 415 * DAY_S)}.",
        f"The identity of the operator dashboard expires on {date_of(made_s + 405 * DAY_S)}.",
    }


@pytest.mark.slow
async def test_doctor_reports_the_files_that_machine_files_replace_only_while_they_are_in_use(tmp_path: Path) -> None:
    realm, made_s = aged_realm(tmp_path, 340)

    async def expiries(timeout: str) -> list[str]:
        findings = (await agentbus("doctor", str(realm.folder), "--json", "--timeout", timeout)).objects
        return [finding["problem"] for finding in findings if finding["kind"] == "expiry"]

    assert await expiries("0.1") == []
    enroller = Identity(Credentials.load(realm.enroller / "enroller.id"))
    async with RealmCluster(realm), Node(identity=enroller, agents={"enroller": Enroller(realm.enroller)}):
        assert await expiries("10") == [
            f"The servers' TLS certificate expires on {date_of(made_s + 365 * DAY_S)}.",
            f"The identity {realm.enroller / 'enroller.id'} expires on {date_of(made_s + 365 * DAY_S)}.",
        ]


@pytest.mark.slow
async def test_doctor_reports_a_server_without_client_pings(tmp_path: Path) -> None:
    realm, _ = aged_realm(tmp_path, 0)
    config = realm.server() / "server.conf"
    config.write_text("".join(line for line in config.read_text().splitlines(True) if not line.startswith("ping_")))
    async with RealmCluster(realm):
        findings = (await agentbus("doctor", str(realm.folder), "--json", "--timeout", "10")).objects
    assert [finding["problem"] for finding in findings if finding["kind"] == "server"] == [
        "Server plant-1 lacks client pings, so it sends requests to a lost machine for 360 s."
    ]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("names", [("payments", "refunds"), ("*",), ()])
async def test_the_remedy_for_an_expiring_approver_keeps_the_approval_names(tmp_path, names):
    realm, made_s = aged_realm(tmp_path, 1)
    pair = KeyPair.create()
    realm.enroll(pair, Wanted(key=pair.key, node="anna", role="approver", names=names), made_s, 20 * DAY_S)
    (finding,) = (await agentbus("doctor", str(realm.folder), "--json", "--timeout", "0.1")).objects
    options = shlex.split(finding["remedy"].partition("enroll FILE")[2])
    ended = await agentbus("identity", "enroll", str(tmp_path / "anna.id"), *options)
    assert Credentials.load(tmp_path / "anna.id").enrolled.names == names
    assert ("no approval names" in ended.err) == (not names)
