"""Clients of a gateway: their keys, names, limits and isolation, also behind a proxy and with identities.

These tests check a guarantee of SECURITY.md: a gateway with a clients file requires an API key, stores only its hash,
and refuses a withdrawn key.
"""

import asyncio
import json
import ssl

import httpx
import mcp_types as types
import pytest

from agentbus import Node
from agentbus.cli import main
from agentbus.errors import AgentBusError, ConfigurationError
from agentbus.gateways import Gateway, _clients
from agentbus.gateways._clients_file import add_client, hash_of, parse_clients, read_text
from agentbus.security.approvals import Approvals
from harness.realm_servers import World

from .shop import APPROVER, Shop, Stall, bearer, events, mcp_client, served

PATHS = ("/mcp", "/v1/models", "/openapi.json", "/agents/till/echo", "/a2a/shop/.well-known/agent-card.json", "/")


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(_clients, "POLL_S", 0.01)
    return tmp_path / "clients.toml"


@pytest.fixture
def world(tmp_path):
    world = World(tmp_path)
    world.start()
    yield world
    world.stop()


def append(path, text):
    path.write_text(f"{path.read_text()}{text}\n")


async def ask(http, key, agent, text, session=""):
    response = await http.post(f"/agents/{agent}/chat", json={"text": text, "session": session}, headers=bearer(key))
    return "".join(part.get("text", "") for part in events(response)) or response.status_code


async def until_status(http, key, status):
    while True:
        try:
            if (await http.get("/v1/models", headers=bearer(key))).status_code == status:
                return
        except httpx.TransportError:  # The key was withdrawn during this request.
            pass


async def test_every_path_needs_a_key_and_a_known_host(path):
    key = add_client(path, "anna", [])
    async with served(clients=path) as site:
        for each in PATHS:
            for headers, status in (
                ({}, 401),
                (bearer(hash_of(key)), 401),
                (bearer(key) | {"Host": "other.example"}, 421),
                (bearer(key) | {"Origin": "http://other.example"}, 403),
            ):
                assert (await site.http.get(each, headers=headers)).status_code == status


async def test_clients_have_their_own_names_sessions_and_agents(path):
    anna, bert = add_client(path, "anna", []), add_client(path, "bert", ["shop"])
    async with served(clients=path) as site:
        assert (await ask(site.http, anna, "stall", "who", "s")).startswith("anna anna anna/s ")
        for session in ("s", "s" * 200):
            await ask(site.http, anna, "shop", "secret", session)
            assert await ask(site.http, bert, "shop", "hello", session) == '["hello"]'
            assert await ask(site.http, bert, "shop", "hello", f"anna/{session}") == '["hello"]'
            assert await ask(site.http, anna, "shop", "more", session) == '["secret", "more"]'
        assert await ask(site.http, bert, "stall", "who") == 404
        assert "stall" not in (await site.http.get("/openapi.json", headers=bearer(bert))).text
        async with site.mcp("legacy", anna) as first, site.mcp("legacy", bert) as second:
            assert [len((await each.list_tools()).tools) for each in (first, second)] == [6, 3]


async def test_rate_and_budget_apply_to_one_client(path):
    anna = add_client(path, "anna", [])
    append(path, "rate = { per_s = 0.001, burst = 1 }")
    bert = add_client(path, "bert", [])
    append(path, "budget = { calls = 1 }")
    async with served(clients=path) as site:
        assert [await ask(site.http, anna, "shop", "a") for _ in range(2)] == ['["a"]', 429]
        assert [await ask(site.http, bert, "shop", "a") for _ in range(2)] == ['["a"]', 402]


async def test_changed_file_admits_and_withdraws_keys(path):
    anna = add_client(path, "anna", [])
    async with served(clients=path) as site:
        taken, bert = add_client(path, "approvals", []), add_client(path, "bert", [])
        await until_status(site.http, bert, 200)
        assert await ask(site.http, taken, "stall", "who") == 401
        stream = asyncio.create_task(ask(site.http, anna, "stall", "hang"))
        await site.stall.hanging.wait()
        path.write_text(path.read_text().replace(f'key_sha256 = "{hash_of(anna)}', f'mistake # "{hash_of(anna)}'))
        with pytest.raises(httpx.TransportError):
            await stream
        await site.stall.cancelled.wait()
        assert [await ask(site.http, key, "stall", "a") for key in (anna, bert)] == [401, "a "]
        path.unlink()
        await until_status(site.http, bert, 401)


async def test_client_that_loses_an_agent_is_disconnected(path):
    anna = add_client(path, "anna", [])
    async with served(clients=path) as site:
        stream = asyncio.create_task(ask(site.http, anna, "stall", "hang"))
        await site.stall.hanging.wait()
        append(path, 'agents = ["shop"]')
        with pytest.raises(httpx.TransportError):
            await stream
        await site.stall.cancelled.wait()
        assert await ask(site.http, anna, "stall", "a") == 404


async def test_withdrawn_key_ends_work_that_has_no_connection(path, tmp_path):
    async def unused(context, params):
        raise AssertionError("the test does not answer")

    anna = add_client(path, "anna", [])
    APPROVER.save(tmp_path / "anna.key")
    append(path, 'approver_key = "anna.key"')
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hang"}]}
    body = {"message": message, "configuration": {"returnImmediately": True}}
    async with served(clients=path) as site:
        await site.http.post("/a2a/stall/message:send", json=body, headers=bearer(anna) | {"A2A-Version": "1.0"})
        await site.stall.hanging.wait()
        async with site.mcp(key=anna, elicitation_callback=unused) as client:
            assert (await client.session.call_tool("order", {"item": "boat"}, allow_input_required=True)).request_state
        (held,) = (task for task in asyncio.all_tasks() if task.get_name() == "call that waits for input")
        path.write_text("")
        await site.stall.cancelled.wait()
        await held
        assert site.shop.orders == []


@pytest.mark.parametrize("name", ["stall", "approvals", "gateway", "laptop"])
async def test_client_may_not_have_the_name_of_an_agent_or_node(path, name, monkeypatch):
    monkeypatch.setattr("agentbus.gateways._name_conflicts.PROBE_S", 0.2)
    add_client(path, name, [])
    async with Node("memory://gateway", name="laptop"):
        with pytest.raises(AgentBusError, match="has the name of an agent or a node"):
            async with served(clients=path):
                pass


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("agent = []", "clients.anna.agent: Extra"),
        ('agents = "shop"', "clients.anna.agents"),
        ("rate = { per_s = 0 }", "above 0"),
        ("budget = {}", "exactly one limit"),
        ("[", "not valid"),
        (f'[clients.bert]\nkey_sha256 = "{"0" * 64}"', "the same key"),
        ('[clients.bert]\nkey_sha256 = "a key"', "clients.bert.key_sha256"),
    ],
)
def test_mistake_in_the_file_is_named(path, line, says):
    with pytest.raises(ConfigurationError, match=says):
        parse_clients(f'[clients.anna]\nkey_sha256 = "{"0" * 64}"\n{line}', path)


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 3), ("utf-16", 1)])
async def test_file_that_is_not_utf8_is_refused_and_left_unchanged(path, encoding, line):
    text = f'[clients.anna]\nkey_sha256 = "{"0" * 64}"\nusers = {{ field = "user", approver_keys."Zoë" = "a.key" }}\n'
    path.write_text(text, encoding)
    with pytest.raises(AgentBusError, match=f"line {line} of the clients file .* Save the file as UTF-8"):
        async with served(clients=path):
            pass
    with pytest.raises(ConfigurationError, match="is not UTF-8"):
        add_client(path, "bert", [])
    assert path.read_text(encoding) == text
    path.write_text(text, "utf-8-sig")
    assert list(parse_clients(read_text(path), path)[0].users.approver_keys) == ["Zoë"]


async def test_running_gateway_keeps_only_the_keys_of_a_file_that_is_not_utf8(path):
    anna, bert = add_client(path, "anna", []), add_client(path, "bert", [])
    async with served(clients=path) as site:
        path.write_text(f'# Zoë\n[clients.anna]\nkey_sha256 = "{hash_of(anna)}"\nagents = ["shop"]', "cp1252")
        await until_status(site.http, bert, 401)
        assert await ask(site.http, anna, "stall", "a") == "a "


def test_command_adds_a_client_once_and_stores_only_the_hash(path, capsys):
    words = ["gateway", "shop", "--new-client", "anna", "--clients", str(path)]
    assert main(words) == 0
    key = capsys.readouterr().out.strip()
    assert main(words) == 1
    (client,) = parse_clients(path.read_text(), path)
    assert (client.key_sha256, client.agents) == (hash_of(key), ["shop"])
    assert key not in path.read_text()
    assert main(["gateway", "--new-client", "bert"]) == main(["gateway"]) == 2


def test_other_address_needs_a_clients_file():
    with pytest.raises(ConfigurationError, match="--clients"):
        Gateway(["shop"], host="0.0.0.0")


async def test_port_in_use_is_reported():
    async with served() as site:
        with pytest.raises(AgentBusError, match="Choose another port"):
            await Node("memory://other", agents=[Gateway(["shop"], port=site.http.base_url.port)]).start()


async def test_gateway_behind_a_proxy():
    public = "https://bus.example/team"
    async with served(public_url=public) as site:
        headers = {"Host": "bus.example", "Origin": "https://bus.example"}
        assert (await site.http.get("/team/openapi.json", headers=headers)).json()["servers"] == [{"url": public}]
        ping = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
        assert events(await site.http.post("/team/mcp", json=ping, headers=headers))[0]["result"] == {}


@pytest.mark.slow
async def test_gateway_with_tls_in_a_realm_with_identities(path, tmp_path, world):
    def node(name, agents, *clients):
        return world.node(name, agents, names=(*agents, *clients))

    async def accept(context, params):
        return types.ElicitResult(action="accept", content={})

    key = add_client(path, "anna", [])
    APPROVER.save(tmp_path / "anna.key")
    append(path, 'budget = { calls = 2 }\napprover_key = "anna.key"')
    tls = {
        "tls_cert": world.realm.server(1).parent / "tls/server.pem",
        "tls_key": world.realm.server(1).parent / "tls/server.key",
    }
    plain, secure = Gateway(["shop"], port=0, clients=path), Gateway(["shop", "stall"], port=0, clients=path, **tls)
    trust = ssl.create_default_context(cadata=world.realm.public.ca)
    async with (
        world.enroller(),
        node("office", {"shop": Shop(), "stall": Stall(), "approvals": Approvals([APPROVER.public])}),
        node("door", {"gateway": secure}, "anna"),
        httpx.AsyncClient(base_url=secure.url, headers=bearer(key), timeout=60, verify=trust) as http,
    ):
        assert (await ask(http, key, "stall", "who")).startswith("anna anna")
        messages = []
        for text in ("one", "two"):
            messages.append({"role": "user", "content": text})
            response = await http.post("/v1/chat/completions", json={"model": "shop", "messages": messages})
            messages.append(response.json()["choices"][0]["message"])
        assert json.loads(messages[-1]["content"]) == ["one", "two"]
        assert await ask(http, key, "shop", "three") == 402
        async with mcp_client(secure.url, key=key, elicitation_callback=accept) as client:
            assert (await client.call_tool("order", {"item": "boat"})).content[0].text == "ordered a boat for anna"
        with pytest.raises(AgentBusError, match="anna"):
            await node("window", {"gateway": plain}).start()
        add_client(other := tmp_path / "other.toml", "office", [])
        with pytest.raises(AgentBusError, match="has the name of an agent or a node"):
            await node("hatch", {"gateway": Gateway(["shop"], port=0, clients=other)}, "office").start()
