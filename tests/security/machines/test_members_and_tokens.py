"""Names, the list of keys, and single join tokens, with a shared register and with the register of a folder."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from datetime import datetime

import pytest

from agentbus import Node
from agentbus.cli import main
from agentbus.cli.commands._doctor._member_checks import member_findings
from agentbus.errors import Conflict, Refused, Unauthorized
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security._enrolment_renewal import NewcomerEvidence, _wish
from agentbus.security.enroller import Enroller, _connected_keys
from agentbus.security.enroller._codec import EnrolmentGrant, encode_request
from agentbus.security.enroller._model import RENEWAL
from agentbus.security.enroller._one_time_tokens import make_token, read_token
from agentbus.security.realm import Layout, RealmFolder, Wanted, create, serve_realm
from agentbus.security.realm._join_token import JoinToken
from agentbus.security.realm._operator_folder import join_key
from harness.folders import copy_folder
from harness.machine_fleet import DAY_S, Fleet, now
from harness.nats_server import free_port

from .test_joining import enrolled

pytestmark = pytest.mark.slow


@pytest.fixture(params=["machines", "own enroller"])
async def fleet(request, tmp_path):
    async with AsyncExitStack() as stack:
        if request.param == "machines":
            fleet = await stack.enter_async_context(Fleet(tmp_path))
            await fleet.start()
        else:
            realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), ports=[free_port()])
            await stack.enter_async_context(serve_realm(realm, now_s=now()))
            identity = Identity.load(realm.enroller / "enroller.id")
            await stack.enter_async_context(Node(identity=identity, agents={"enroller": Enroller(realm.enroller)}))
            fleet = Fleet(tmp_path, realm=realm)
        await fleet.admitted("office", "buyer")
        yield fleet


@pytest.fixture
def run(capsys, tmp_path, monkeypatch):
    """Run a command. Return its JSON objects, or its standard error if it is expected to fail."""
    monkeypatch.chdir(tmp_path)

    async def run(command, status=0):
        capsys.readouterr()
        result = await asyncio.to_thread(main, [*command.split(), "--json"])
        out, err = capsys.readouterr()
        assert result == status, err
        return err if status else [json.loads(each) for each in out.splitlines()]

    return run


async def keys(run):
    return {each["key"]: each for each in (await run("realm show realm"))[0]["members"]}


async def new_token(run, options="", agent="*"):
    return JoinToken.decode((await run(f"realm join-token realm --agent {agent} {options}"))[0]["join_token"])


@pytest.mark.sampled(1)
async def test_name_of_a_node_and_of_another_nodes_agent_never_meet(fleet, run, tmp_path):
    make_token(fleet.realm, tmp_path / "once", node="buyer", role="agent", names=(), until_s=now() + 600)
    fleet.by_hand("laptop", "agent", "billing", age_s=DAY_S)
    fleet.by_hand("scrapped", "agent", "archive", age_s=8 * DAY_S)
    anything = fleet.by_hand("anything", "agent", "*")
    await fleet.share()
    limited = NewcomerEvidence(join_token=fleet.token("greeter"))
    for evidence in (limited, join_key(fleet.realm.enroller), NewcomerEvidence(token=read_token(tmp_path / "once")[0])):
        with pytest.raises(Refused, match="'buyer' is the name of an agent of node 'office'"):
            await fleet.join("buyer", evidence=evidence)
    with pytest.raises(Refused, match="'office' is the name of node 'office'"):
        await fleet.join("web", "office")
    with pytest.raises(Refused, match="agent of node 'laptop'"):
        await fleet.join("billing")
    with pytest.raises(Refused, match="reserved"):
        await fleet.join("operator")
    with pytest.raises(Conflict):
        await fleet.join("laptop", "greeter", evidence=limited)
    wish = _wish(Wanted(key=anything.pair.key, node="anything", role="agent", names=("office",)), "plant", now(), 0, "")
    async with fleet.joiner() as node:
        with pytest.raises(Refused, match="name of node 'office'"):
            await node.request(encode_request(wish, anything.pair, RENEWAL, anything.enrolment), EnrolmentGrant)
    assert "node 'office'" in await run("identity enroll x.id --realm-dir realm --node buyer", 1)
    assert "node 'office'" in await run("realm token realm x.token --node web --agent office", 1)

    both = await fleet.join("archive", "archive", "scrapped")
    await fleet.renew(both, fresh=KeyPair.create())
    await run("identity revoke office --realm-dir realm")
    await fleet.join("unrelated")
    with pytest.raises(Refused, match="agent of a revoked node"):
        await fleet.join("buyer", evidence=limited)
    assert (await fleet.join("buyer")).enrolled.node == "buyer"


async def test_node_with_the_name_of_its_agent_can_have_copies(fleet, monkeypatch, tmp_path):
    token, nodes = fleet.token("billing"), set()
    for container in "ab":
        monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / container))
        nodes |= {(await enrolled(token, name, "billing")).enrolled.node for name in ("billing-2", "billing")}
    assert len(nodes) == 4
    assert [each async for each in member_findings(fleet.realm)] == []
    await fleet.join("bank-2", "bank")
    for node, agent in (("web", "billing"), ("office-2", "office"), ("bank", "shop")):
        with pytest.raises(Refused, match="is the name of"):
            await fleet.join(node, agent)


async def test_existing_conflict_renews_and_is_reported(fleet):
    assert [each async for each in member_findings(fleet.realm)] == []
    host, named = await fleet.join("hall", "door"), fleet.by_hand("door")
    await fleet.share()
    await fleet.join("hall", "door", pair=host.pair)
    for held in (host, named):
        await fleet.renew(held, fresh=KeyPair.create())
    (finding,) = [each async for each in member_findings(fleet.realm)]
    assert finding.description.startswith("Node door has the name of an agent of hall")


@pytest.mark.sampled(1)
async def test_show_lists_every_key_that_can_get_in(fleet, run, tmp_path, monkeypatch):
    monkeypatch.setattr(_connected_keys, "PAGE", 3)
    token = fleet.token()
    first = await enrolled(token, "web", "shop")
    await fleet.renew(first, valid_s=1)  # The first enrolment stays valid.
    second = await fleet.renew(first, fresh=KeyPair.create())
    expired, gone = fleet.by_hand("laptop", "agent", "billing", age_s=DAY_S), fleet.by_hand("old", age_s=8 * DAY_S)
    # The register does not know a node from a copy of the folder, just like a node that joined after a backup.
    copy = copy_folder(fleet.realm.folder, tmp_path / "copy")
    late = Fleet(tmp_path, realm=RealmFolder(copy)).by_hand("late", "agent", "till")
    assert late.pair.public not in await keys(run)
    async with Node(identity=Identity(late)):
        pass

    (finding,) = [each async for each in member_findings(fleet.realm)]
    assert "lacks the nodes late," in finding.description
    listed = await keys(run)
    assert [
        tuple(listed[held.pair.public][field] for field in ("node", "state", "agents", "token"))
        for held in (first, second, expired, late)
    ] == [
        ("web", "replaced", ["shop"], token.id),
        ("web", "valid", ["shop"], token.id),
        ("laptop", "expired", ["billing"], "none"),
        ("late", "unregistered", ["till"], "unknown"),
    ]
    assert listed[first.pair.public]["until"] == time.strftime("%FT%T+00:00", time.gmtime(first.enrolled.expires_s))
    assert gone.pair.public not in listed
    (fleet.realm.folder / "offline").rename(tmp_path / "safe")
    assert await keys(run) == listed
    (tmp_path / "safe").rename(fleet.realm.folder / "offline")
    for node in ("late", "web", "laptop"):
        await run(f"identity revoke {node} --realm-dir realm")
    assert [each["node"] for each in (await keys(run)).values()] == ["enroller", "joiner", "office"]


@pytest.mark.sampled(1)
async def test_revoked_token_admits_nobody_and_can_take_its_nodes_along(fleet, run):
    leaked, other = await new_token(run, "--label ci"), await new_token(run)
    first, moved = await enrolled(leaked, "web", "shop"), await enrolled(leaked, "moved")
    await enrolled(other, "moved")
    assert (await run(f"realm join-token realm --revoke {leaked.id}"))[0]["nodes"] == []
    with pytest.raises(Refused, match=f"{leaked.id} has been revoked"):
        await fleet.join("thief", evidence=NewcomerEvidence(join_token=leaked))
    with pytest.raises(Unauthorized, match=f"join token {leaked.id}"):
        await enrolled(leaked, "thief")
    assert await enrolled(leaked, "web", "shop") == first
    second = await fleet.renew(first, fresh=KeyPair.create())
    listed = [
        (each["id"], each["state"], each["label"], each["nodes"]) for each in await run("realm join-token realm --list")
    ]
    assert listed[-2:] == [(leaked.id, "revoked", "ci", ["web"]), (other.id, "valid", "", ["moved"])]

    assert (await run(f"realm join-token realm --revoke {leaked.id} --with-nodes"))[0]["nodes"] == ["web"]
    for held in (first, second):
        with pytest.raises(Refused, match="revoked"):
            await fleet.renew(held)
    await fleet.renew(moved)
    await enrolled(other, "new")
    await new_token(run, "--replace")
    assert [each["state"] for each in await run("realm join-token realm --list")][-3:] == [
        "revoked",
        "replaced",
        "valid",
    ]


async def test_rights_of_an_earlier_token_are_not_renewed(fleet, run):
    large, small = fleet.token("bank", "shop"), fleet.token("shop")
    marked = await new_token(run, "--gateway")
    for node, token, agent in (("a", large, "bank"), ("b", marked, "shop")):
        kept = await enrolled(token, node, agent)
        await enrolled(token, node)
        await fleet.renew(kept)  # The same token is still on record.
        await enrolled(small, node, "shop")
        await fleet.renew(await enrolled(small, node, "shop"))
        for options in ({}, {"fresh": KeyPair.create()}):
            with pytest.raises(Refused, match="another token and fewer rights"):
                await fleet.renew(kept, **options)


async def test_token_carries_its_expiry_and_the_gateway_mark(fleet, run):
    token = await new_token(run, "--valid 1h --gateway", agent="gateway")
    assert token.terms.expires_s == token.joiner.enrolled.expires_s == token.joiner.enrolled.issued_s + 3600
    held = await fleet.renew(await enrolled(token, "front", "gateway"))
    assert held.enrolled.gateway
    assert (await keys(run))[held.pair.public]["gateway"]
    with pytest.raises(Refused, match="only the agents gateway"):
        await enrolled(token, "front", "shop")
    expired = JoinToken.create(
        Credentials.load(fleet.realm.joiner), join_key(fleet.realm.enroller), (), expires_s=now()
    )
    with pytest.raises(Refused, match="has expired"):
        await fleet.join("web", evidence=NewcomerEvidence(join_token=expired))


async def test_token_without_a_chosen_expiry_shows_its_ten_years(fleet, run):
    (created,) = await run("realm join-token realm --agent shop")
    listed = {each["id"]: each["expires"] for each in await run("realm join-token realm --list")}
    assert listed[created["id"]] == created["expires"]
    assert datetime.fromisoformat(created["expires"]).timestamp() == pytest.approx(now() + 3650 * DAY_S, abs=3 * DAY_S)


async def test_token_commands_report_wrong_input_and_stopped_servers(run, tmp_path):
    token = Fleet(tmp_path).token()
    assert "requires --revoke" in await run("realm join-token realm --with-nodes", 2)
    assert "describe a new token" in await run("realm join-token realm --list --label x", 2)
    assert "out of range" in await run("realm join-token realm --valid 4000d", 2)
    error = await run(f"realm join-token realm --revoke {token.encode()[3:]}", 1)
    assert "no join token has this id" in error
    assert token.encode()[20:40] not in error
    assert "incomplete" in await run(f"realm join-token realm --revoke {token.encode()}", 1)
    assert token.joiner.pair.public in RealmFolder(tmp_path / "realm").state.revoked
