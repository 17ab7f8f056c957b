"""Nodes that enroll themselves with a join token."""

import json
import signal
from dataclasses import replace

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Node
from agentbus.errors import Refused, Unauthorized
from agentbus.security import Credentials, Identity
from agentbus.security._token_enrolment import claimed_file, enroll_by_token
from agentbus.security.realm._operator_folder import replace_join_key
from harness.machine_fleet import DAY_S, now
from tests.cli.commands import agentbus, end, environment, line, running

pytestmark = pytest.mark.slow

APP = """
import subprocess
import psutil
from google.protobuf.wrappers_pb2 import StringValue
from agentbus import Agent, rpc

AT_IMPORT = subprocess.run(["env"], capture_output=True, text=True).stdout

class Shop(Agent):
    @rpc(StringValue, StringValue)
    async def inherited(self, request, ctx):
        return StringValue(value=AT_IMPORT + " ".join(psutil.Process().cmdline()))

class Cab(Agent):
    named_after_node = True
"""


async def enrolled(token, node, *names):
    with claimed_file(token, node) as path:
        await enroll_by_token(token, path, names, None)
        return Credentials.load(path)


async def test_restart_keeps_the_key_and_an_upgrade_adds_an_agent(fleet):
    token = fleet.token()
    first, second = await enrolled(token, "web", "shop"), await enrolled(token, "web", "shop", "till", "")
    assert (second.pair, second.enrolled.node, second.enrolled.names) == (first.pair, "web", ("shop", "till", "web"))


async def test_container_without_storage_gets_another_name_at_each_start(fleet, monkeypatch, tmp_path):
    token, nodes = fleet.token(), []
    for start in range(3):
        monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / f"container-{start}"))
        held = (await enrolled(token, "web", "")).enrolled
        assert held.names == (held.node,)
        nodes.append(held.node)
    assert nodes[0] == "web"
    assert len({*nodes}) == 3
    assert (await enrolled(token, "web", "")).enrolled.node == nodes[-1]


async def test_second_process_on_a_machine_gets_its_own_identity(fleet):
    token = fleet.token()
    with claimed_file(token, "web"):
        assert (await enrolled(token, "web")).enrolled.node == "web-2"


async def test_identity_that_expired_eight_days_ago_is_replaced_with_the_same_key(fleet):
    token, old = fleet.token(), fleet.by_hand("web", "agent", "shop", age_s=8 * DAY_S)
    with claimed_file(token, "web") as path:
        old.save(path)
    new = await enrolled(token, "web", "shop")
    assert (new.pair, new.enrolled.expires_s > now()) == (old.pair, True)


async def test_replaced_token_does_not_stop_a_stored_identity_but_adds_no_agent(fleet):
    token = fleet.token()
    first = await enrolled(token, "web", "shop")
    replace_join_key(fleet.realm.folder)
    await fleet.share()
    assert await enrolled(token, "web", "shop") == first
    with pytest.raises(Refused, match="join token has been replaced"):
        await enrolled(token, "web", "shop", "till")


async def test_revoked_identity_is_never_replaced(fleet):
    token = fleet.token()
    first = await enrolled(token, "web", "shop")
    await fleet.push(fleet.realm.revoke(first.pair.public, now()))
    with pytest.raises((Refused, Unauthorized), match="revoked"):
        await Node(identity=Identity(await enrolled(token, "web", "shop"))).start(timeout_s=1)
    with pytest.raises(Refused, match="revoked"):
        await enrolled(token, "web", "shop", "till")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("options", [(), ("--heal",), ("--workers=2",)])
async def test_run_joins_and_keeps_the_token_to_itself(fleet, tmp_path, home, options):
    (tmp_path / "app.py").write_text(APP)
    text = fleet.token().encode()
    variables = environment(AGENTBUS_JOIN=text, AGENTBUS_HOME=str(home))
    words = ("run", "app:Shop", "app:Cab", "--node-name=web", "--json", "--log-level=debug", *options)
    if options == ("--workers=2",):  # Workers have names of their own, which an identity does not list.
        words = tuple(word for word in words if word != "app:Cab")
    async with running(*words, cwd=tmp_path, env=variables) as process:
        assert json.loads(await line(process.stdout))["node"] == "web"
        async with Node(identity=Identity(fleet.by_hand("admin", "operator"))) as admin:
            seen = (await admin.request(StringValue(), StringValue, to="shop")).value
        ended = await end(process, signal.SIGTERM)
    assert ended.status == 0, ended.err
    assert "AGENTBUS_HOME" in seen
    assert text[100:140] not in seen + ended.err + ended.out
    (stored,) = home.glob("identities/*/web.id")
    services = {"membership", "detection", "healer"} if options == ("--heal",) else set()
    assert {*Credentials.load(stored).enrolled.names} - {"web"} == {"shop", *services}


async def test_run_names_the_cause_for_a_token_that_does_not_work(fleet, tmp_path, home):
    (tmp_path / "app.py").write_text(APP)
    token = fleet.token("till")
    (tmp_path / "token").write_text(token.encode() + "\n")
    (tmp_path / "token").chmod(0o440)
    expired = replace(token, joiner=fleet.by_hand("joiner", "joiner", age_s=DAY_S))
    for value, cause in [
        ("token", "allows only the agents till, and not shop"),
        (token.encode()[8:], "neither a join token"),
        (token.encode()[:-9], "incomplete or mistyped"),
        (expired.encode(), "join token has expired"),
    ]:
        variables = environment(AGENTBUS_JOIN=value, AGENTBUS_HOME=str(home))
        ended = await agentbus("run", "app:Shop", cwd=tmp_path, env=variables)
        assert (ended.status, cause in ended.err, token.encode()[100:140] in ended.err) == (1, True, False), ended.err
