"""`Node` and `run` with AGENTBUS_JOIN and AGENTBUS_IDENTITY."""

import asyncio
import json
import re
import signal
from contextlib import AsyncExitStack
from functools import partial

import httpx
import pytest
from google.protobuf.wrappers_pb2 import BytesValue
from structlog.testing import capture_logs

from agentbus import Agent, Node, rpc, run
from agentbus.errors import ConfigurationError, Refused
from agentbus.gateways import Gateway
from agentbus.gateways._clients_file import add_client
from agentbus.security import Identity
from agentbus.security._token_enrolment import claimed_file
from harness.machine_fleet import now
from harness.nats_server import free_port
from tests.cli.commands import agentbus, end, environment, line, start

pytestmark = pytest.mark.slow

PROGRAM = """
from agentbus import Agent, Node, on_start, run, run

class Shop(Agent):
    @on_start
    async def report(self, ctx):
        async with Node() as second:
            print(ctx.realm, second.subjects.realm, second.name != ctx.node, flush=True)

if __name__ == "__main__":
    run(Shop(), healing=True)
"""


class Shop(Agent):
    @rpc(BytesValue, BytesValue)
    async def key(self, request, ctx):
        return BytesValue(value=ctx.sender_key)


async def key_of(node, to="shop"):
    return (await node.request(BytesValue(), BytesValue, to=to)).value


@pytest.fixture(autouse=True)
def without_url(monkeypatch):
    monkeypatch.delenv("AGENTBUS_URL", raising=False)


async def test_token_gives_each_node_its_own_lasting_key(fleet, monkeypatch, tmp_path):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token("shop", "till").encode())
    async with Node(agents=[Shop()]) as shop:
        async with Node(name="web") as first, Node(name="web") as second:
            keys = [await key_of(node) for node in (first, second, shop)]
            assert (len({*keys}), first.name, second.name) == (3, "web", "web-2")
        async with Node(name="web") as restarted:
            assert await key_of(restarted) == keys[0]
            await restarted.add(Shop(), name="till")
            assert await key_of(shop, "till") == keys[2]
            with pytest.raises(Refused, match="allows only the agents"):
                await restarted.add(Shop(), name="bank")
            monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "another-container"))
            async with Node(name="web") as replica:
                assert replica.name.startswith("web-")
                assert await key_of(replica) not in keys
    with pytest.raises(ConfigurationError, match="AGENTBUS_JOIN is for the realm"):
        Node(realm="other")


async def test_node_restarts_without_its_token_file(fleet, monkeypatch, tmp_path, home):
    (token := tmp_path / "token").touch(0o600)
    token.write_text(fleet.token().encode())
    monkeypatch.setenv("AGENTBUS_JOIN", str(token))
    async with Node(agents=[Shop()]) as node:
        key = await key_of(node)
    for remove in (partial(token.write_text, ""), partial(token.write_text, " \r\n"), token.unlink):
        remove()
        async with Node(agents=[Shop()]) as node:
            assert await key_of(node) == key
            with pytest.raises(ConfigurationError, match="does not include the agent 'till'"):
                await node.add(Shop(), name="till")
    with pytest.raises(ConfigurationError, match="'other' has no stored identity"):
        await Node(name="other").start()
    monkeypatch.setenv("AGENTBUS_JOIN", str(tmp_path / "mistyped"))
    with pytest.raises(ConfigurationError, match="neither a join token"):
        Node(agents=[Shop()])
    next(home.rglob("joined-*")).unlink()  # An earlier release leaves no marker.
    async with Node(agents=[Shop()]) as node:
        assert await key_of(node) == key


async def test_token_is_used_only_with_a_tls_url_in_the_environment(fleet, monkeypatch):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token().encode())
    monkeypatch.setenv("AGENTBUS_URL", url := fleet.realm.public.url)
    async with Node(agents=[Shop()]) as node:
        assert await key_of(node)
    monkeypatch.setenv("AGENTBUS_URL", alias := url.replace("127.0.0.1", "localhost"))
    async with Node(agents=[Shop()]) as node:
        assert node.transport.url == alias != url
    assert Node(url).subjects.realm == "default"


@pytest.mark.parametrize("variable", ["AGENTBUS_JOIN", "AGENTBUS_IDENTITY"])
@pytest.mark.parametrize("url", ["nats://ada:secret@127.0.0.1:1", "embedded://"])
async def test_credentials_conflict_with_a_url_without_identities_in_the_environment(monkeypatch, variable, url):
    monkeypatch.setenv(variable, "credentials")
    monkeypatch.setenv("AGENTBUS_URL", url)
    with pytest.raises(ConfigurationError, match=f"{variable} .* AGENTBUS_URL .* Unset one") as raised:
        Node()
    assert "secret" not in str(raised.value)
    with pytest.raises(ConfigurationError, match="Unset one"):
        await asyncio.to_thread(run, Shop())
    assert Node("nats://127.0.0.1:1").subjects.realm == "default"


async def test_identity_file_serves_one_node_at_a_time_and_only_as_an_agent(fleet, monkeypatch, tmp_path):
    held, file = fleet.by_hand("web", "agent", "shop"), tmp_path / "web.id"
    held.save(file)
    monkeypatch.setenv("AGENTBUS_IDENTITY", str(file))
    async with Node(identity=Identity(held)):
        with pytest.raises(ConfigurationError, match="already uses the identity"):
            await Node().start()
    first = Node(agents=[Shop()])
    started, refused = await asyncio.gather(first.start(), Node().start(), return_exceptions=True)
    assert (started, type(refused), await key_of(first)) == (None, ConfigurationError, held.pair.key)
    await first.stop()
    fleet.by_hand("admin", "operator").save(file)
    assert Node().transport.url.startswith("embedded:")


@pytest.mark.parametrize("variable", ["AGENTBUS_JOIN", "AGENTBUS_IDENTITY"])
async def test_invalid_variable_is_an_error_unless_a_broker_is_given(monkeypatch, variable):
    monkeypatch.setenv(variable, "missing")
    with pytest.raises(ConfigurationError, match=variable):
        Node()
    assert Node(transport=Node("memory://given").transport).transport.url == "memory://given"
    monkeypatch.setenv("AGENTBUS_URL", "memory://set")
    assert Node().transport.url == "memory://set"


@pytest.mark.extended
@pytest.mark.parametrize("words", [("app.py",), ("-m", "agentbus", "run", "app:Shop")])
async def test_program_and_its_second_node_join(fleet, tmp_path, home, words):
    (tmp_path / "app.py").write_text(PROGRAM)
    token = fleet.token()
    process = await start(*words, cwd=tmp_path, env=environment(AGENTBUS_JOIN=token.encode(), AGENTBUS_HOME=str(home)))
    try:
        printed = await line(process.stdout)
    finally:
        ended = await end(process, signal.SIGTERM)
    assert printed.split() == [token.joiner.realm.realm] * 2 + ["True"], ended.err


@pytest.fixture
async def gateway_token(fleet, tmp_path):
    """A token for a gateway, and the header of the gateway's client."""
    await fleet.admitted("first")
    options = ("--agent=gateway", "--agent=staff", "--gateway", "--json")
    ended = await agentbus("realm", "join-token", "realm", *options, cwd=tmp_path)
    key = add_client(tmp_path / "clients.toml", "staff", [])
    return json.loads(ended.out)["join_token"], {"Authorization": f"Bearer {key}"}


@pytest.mark.extended
async def test_gateway_enrolls_for_its_clients(fleet, gateway_token, monkeypatch, tmp_path, home):
    (token, headers), port = gateway_token, free_port()
    make = partial(Gateway, ["shop"], clients=tmp_path / "clients.toml", port=port)
    (tmp_path / "app.py").write_text(
        f"from agentbus.gateways import Gateway\ngateway = Gateway(['shop'], clients='clients.toml', port={port})"
    )

    async def status():
        async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
            return (await http.post(f"http://127.0.0.1:{port}/agents/shop/key", json="", headers=headers)).status_code

    async with Node(identity=Identity(fleet.by_hand("back", "agent", "shop")), agents=[Shop()]):
        for command in ("run app:gateway", f"gateway shop --clients clients.toml --port {port}"):
            variables = environment(AGENTBUS_JOIN=token, AGENTBUS_HOME=str(home))
            process = await start("-m", "agentbus", *command.split(), "--json", cwd=tmp_path, env=variables)
            try:
                await line(process.stdout)
                assert await status() == 200, command
            finally:
                await end(process, signal.SIGTERM)
        monkeypatch.setenv("AGENTBUS_JOIN", token)
        async with Node() as node:
            await node.add(make())
            assert (await status(), node.bus.users.can_issue) == (200, True)


async def test_removed_agent_leaves_the_enrolment(fleet, monkeypatch, home):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token().encode())
    async with Node(name="web", agents={"a": Shop(), "b": Shop()}) as node:
        for name in "ab":
            await node.remove(name)
        for name in "bc":
            await node.add(Shop(), name=name)
        (file,) = home.glob("identities/*/web.id")
        assert Identity.load(file).credentials.enrolled.names == ("b", "c")


RESTARTING = """
from agentbus import Agent, run, run
from agentbus.runtime import _run_entry_point
from agentbus.runtime._process_restart import RestartRequested

async def host(node, ready):
    async with node:
        print(node.name, flush=True)
    raise RestartRequested("a fault")

_run_entry_point.host = host
run(Agent(), name="web", healing=True)
"""


@pytest.mark.extended
async def test_restarted_program_keeps_its_numbered_identity(fleet, tmp_path, home):
    (tmp_path / "app.py").write_text(RESTARTING)
    token = fleet.token()
    variables = environment(AGENTBUS_JOIN=token.encode(), AGENTBUS_HOME=str(home))
    async with AsyncExitStack() as stack:
        with claimed_file(token, "web"):
            process = await start("app.py", cwd=tmp_path, env=variables)
            stack.push_async_callback(end, process, signal.SIGKILL)
            first = await line(process.stdout)
        assert [first.strip(), (await line(process.stdout)).strip()] == ["web-2"] * 2


async def test_url_of_a_realm_reports_the_ignored_token(monkeypatch):
    monkeypatch.setenv("AGENTBUS_JOIN", "token")
    with capture_logs() as events:
        Node("memory://given")
        Node("tls://127.0.0.1:1")
    assert [each["event"].partition(",")[0] for each in events] == ["AGENTBUS_JOIN is ignored"]


async def test_only_the_joined_node_logs_its_start(fleet, monkeypatch):
    await fleet.admitted("first")
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token().encode())
    with capture_logs() as events:
        async with Node(name="web"):
            pass
    assert {each["node"] for each in events if each["event"] == "node started"} & {"joiner", "web"} == {"web"}


async def test_revoked_node_is_told_how_to_join_again(fleet, monkeypatch, home):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token("shop").encode())
    async with Node(name="web"):
        (file,) = home.glob("identities/*/web.id")
    await fleet.push(fleet.realm.revoke(Identity.load(file).credentials.pair.public, now()))
    for agents in ([], [Shop()]):
        with pytest.raises(Refused, match=f"{re.escape(str(file))}.*another name"):
            await Node(name="web", agents=agents).start()
    async with Node(name="new") as node:
        assert node.name == "new"


async def test_limited_token_cannot_name_its_node_after_a_service(fleet, monkeypatch):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token("shop", "healer").encode())
    for name in ("membership", "detection", "healer"):
        with pytest.raises(Refused, match="service of self-healing"):
            await Node(name=name).start()


async def test_other_commands_do_not_join(fleet, home):
    ended = await agentbus("dead", "ls", env=environment(AGENTBUS_JOIN=fleet.token().encode(), AGENTBUS_HOME=str(home)))
    assert (ended.status, list(home.glob("identities/*/cli-*"))) == (1, []), ended.err
    assert "AGENTBUS_JOIN names a realm" in ended.err
