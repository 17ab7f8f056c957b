"""A gateway with nginx, an OIDC provider, the AI SDK, MCP's conformance suite and schemathesis. Run `make gateways`."""

import asyncio
import json
import os
import shutil
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import httpx2
import openai
import pytest
from mcp import Client
from mcp.client.oauth import BrowserAuth
from mcp.client.streamable_http import streamable_http_client

from agentbus import Node
from agentbus.gateways import Gateway, _responses
from agentbus.gateways._clients_file import add_client
from harness.nats_server import free_port
from harness.nginx import nginx
from tests.gateways.desk import office
from tests.gateways.shop import bearer, mcp_client, served
from tests.gateways.test_responses_api import Reader
from tests.gateways.test_stop_and_retry import Yard

TOOLS = Path(__file__).parents[2] / ".venv-gateways"
IN_BOTH = ("tools-list", "tools-call-simple-text", "tools-call-error", "dns-rebinding-protection")
SCENARIOS = {
    "2025-11-25": (*IN_BOTH, "server-initialize", "ping"),
    "2026-07-28": (
        *IN_BOTH,
        "server-sse-multiple-streams",
        "http-header-validation",
        "input-required-result-unsupported-methods",
        "input-required-result-validate-input",
    ),
}
"""The other scenarios need resources, prompts, sampling or tools that return images."""


async def run(*words, folder, **environment):
    process = await asyncio.create_subprocess_exec(
        *words,
        cwd=folder,
        env=os.environ | environment,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        output = (await process.communicate())[0].decode()
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode == 0, output
    return output


@pytest.mark.parametrize(("version", "scenario"), [(each, name) for each in SCENARIOS for name in SCENARIOS[each]])
async def test_mcp_conformance(version, scenario, tmp_path):
    suite = TOOLS / "node/bin/node", TOOLS / "node_modules/.bin/conformance", "server"
    async with served() as site:
        words = "--url", f"{site.gateway.url}/mcp", "--spec-version", version, "--scenario", scenario
        output = await run(*suite, *words, folder=tmp_path)
    assert ", 0 failed" in output
    assert "Passed: 0/" not in output


@pytest.mark.timeout(900)
async def test_schemathesis_finds_no_failure(tmp_path):
    key = add_client(tmp_path / "clients.toml", "tester", [])
    async with served(clients=tmp_path / "clients.toml") as site:
        words = f"{site.gateway.url}/openapi.json", "--header", f"Authorization: Bearer {key}", "--seed", "1"
        program = sys.executable, "-S", "-m", "schemathesis.cli", "run", "--max-examples", "25"
        output = await run(*program, *words, folder=tmp_path, PYTHONPATH=str(TOOLS / "python"))
    assert "Tested: 3" in output


def asked(text):
    return {"model": "clerk", "messages": [{"role": "user", "content": text}]}


async def test_slow_answer_outlasts_the_timeout_of_nginx(tmp_path, monkeypatch):
    monkeypatch.setattr(_responses, "KEEPALIVE_S", 0.1)
    async with (
        office(public_url="https://bus.example.org") as (site, door),
        nginx(tmp_path, [door.http.base_url.port] * 2, "proxy_read_timeout 1s;") as url,
        httpx.AsyncClient(timeout=60) as http,
    ):
        await door.post("chat", "one")  # The first request imports modules, which can block the loop for a second.
        body, large_token = b"", bearer("t" * 30_000)
        async with http.stream(
            "POST", f"{url}/v1/chat/completions", json=asked("wait one"), headers=large_token
        ) as response:
            async for chunk in response.aiter_bytes():
                if len(body := body + chunk) >= 20:  # Twice the timeout has passed.
                    site.clerk.go.set()
    assert (b'"content":"one "' in body, len(site.clerk.asks)) == (True, 2)


async def test_crash_behind_nginx_does_not_make_the_client_repeat_its_request(tmp_path):
    received = []

    async def crash(reader, writer):
        received.append(await reader.readuntil(b"one"))
        writer.transport.abort()

    async with (
        await asyncio.start_server(crash, "127.0.0.1") as server,
        nginx(tmp_path, [server.sockets[0].getsockname()[1]] * 2) as url,
        openai.AsyncOpenAI(base_url=f"{url}/v1", api_key="unused") as client,
    ):
        with pytest.raises(openai.APIStatusError) as raised:
            await client.chat.completions.create(**asked("one"))
    assert (raised.value.status_code, raised.value.body["ending"], len(received)) == (424, "partly_done", 1)


async def test_nginx_invites_a_retry_if_no_gateway_has_received_the_request(tmp_path):
    async with nginx(tmp_path, [free_port(), free_port()]) as url, httpx.AsyncClient(timeout=60) as http:
        assert (await http.post(f"{url}/v1/chat/completions", json=asked("one"))).status_code == 502


@pytest.mark.parametrize("api", ["chat", "responses"])
async def test_ai_sdk_chats_stops_and_repeats_no_started_request(api, tmp_path):
    (tmp_path / "node_modules").symlink_to(TOOLS / "node_modules")
    script, reader, yard = shutil.copy(Path(__file__).with_name("ai_sdk.mjs"), tmp_path), Reader(), Yard()
    async with office(agents=["reader", "clerk", "yard"]) as (site, door), Node(site.url, agents=[reader, yard]):
        output = await run(TOOLS / "node/bin/node", script, door.url, api, folder=tmp_path)
        await asyncio.wait_for(yard.ended.wait(), 60)
    seen, history = json.loads(output.splitlines()[-1]), reader.ask.history.messages
    assert (seen["texts"], seen["usage"]) == (["re: one", "re: two"], [[7, 3], [7, 3]])
    assert [each.text for each in history] == ["one", "re: one", "two", "re: two"]
    assert (len(history[0].images), reader.ask.system_messages) == (1, ["Be brief."])
    assert ["part of the work" in error for error in seen["errors"]] == [True] * 3
    assert [ask.text for ask in site.clerk.asks] == ["Busy", "Busy", "half Busy"]


async def test_nginx_sends_the_mcp_requests_of_one_key_to_one_process(tmp_path):
    listing = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
    async with office(agents=["desk"]) as (site, first):
        ports = [door.http.base_url.port for door in (first, await site.open_door(["clerk"]))]
        async with nginx(tmp_path, ports) as url, httpx.AsyncClient(base_url=url, headers=bearer("key")) as http:
            tools = {"ask_desk" in (await http.post("/mcp", json=listing)).raise_for_status().text for _ in range(4)}
            models = {(await http.get("/v1/models")).json()["data"][0]["id"] for _ in range(4)}
    assert (len(tools), models) == (1, {"desk", "clerk"})


async def test_rolling_restart_behind_nginx_loses_no_answer(tmp_path):
    ports, key = [free_port(), free_port()], add_client(tmp_path / "clients.toml", "anna", [])

    async def start(port):
        gateway = Gateway(["clerk"], port=port, clients=tmp_path / "clients.toml")
        return await site.stack.enter_async_context(Node(site.url, agents=[gateway], drain_s=60))

    async with office() as (site, _), nginx(tmp_path, ports) as url:
        nodes = [await start(port) for port in ports]
        async with openai.AsyncOpenAI(base_url=f"{url}/v1", api_key=key, max_retries=0) as client:
            for node, port in zip(nodes, ports, strict=True):
                site.clerk.go.clear()
                streams = [await client.chat.completions.create(**asked("a wait b"), stream=True) for _ in range(4)]
                stop = asyncio.create_task(node.stop())
                site.clerk.go.set()
                for stream in streams:
                    assert [chunk.choices[0].delta.content async for chunk in stream] == ["a ", "b ", None]
                await stop
                for _ in range(2):
                    assert (await client.chat.completions.create(**asked("c " * 1_000_000))).choices
                await start(port)
        async with mcp_client(url, key=key) as mcp:
            assert (await mcp.call_tool("ask_clerk", {"text": "d"})).content[0].text == "d "
    assert len(site.clerk.asks) == 13


@asynccontextmanager
async def oidc_provider():
    script, environment = Path(__file__).with_name("oidc_provider.py"), {"PYTHONPATH": str(TOOLS / "oidc")}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-S", "-P", script, env=os.environ | environment, stdout=asyncio.subprocess.PIPE
    )
    try:
        yield (await process.stdout.readline()).decode().strip()
    finally:
        process.kill()
        await process.wait()


async def sign_in(url, user):
    """Connect the official client, and fill in the provider's form. Return the answer of `who`, and the token."""
    browsers, tokens = [], []

    async def browse(address):
        async with httpx.AsyncClient(follow_redirects=True, timeout=60) as browser:
            form = (await browser.get(address)).raise_for_status()
            await browser.post(form.url, data={"sub": user})

    async def open_url(address):
        browsers.append(asyncio.create_task(browse(address)))

    async def note_token(request):
        tokens.append(request.headers.get("authorization", "").removeprefix("Bearer "))

    auth = BrowserAuth(
        "test", open_url=open_url, registration_params={"token_endpoint_auth_method": "client_secret_post"}
    )
    async with (
        httpx2.AsyncClient(
            auth=auth.for_server(f"{url}/mcp"), timeout=60, event_hooks={"request": [note_token]}
        ) as http,
        Client(streamable_http_client(f"{url}/mcp", http_client=http), cache=None) as mcp,
    ):
        answer = (await mcp.call_tool("who")).content[0].text
    await asyncio.gather(*browsers)
    return answer, tokens[-1]


async def test_official_client_signs_in_at_an_oidc_provider_through_nginx(tmp_path):
    ports, path = [free_port()] * 2, tmp_path / "clients.toml"
    async with oidc_provider() as issuer, office() as (site, _), nginx(tmp_path, ports) as url:
        oauth = f'[oauth]\nissuer = "{issuer}"\naudience = "{url}/mcp"\nscopes = ["email"]\n'
        path.write_text(f'{oauth}[clients.staff]\nclaims = {{ scope = "email" }}\n')
        gateway = Gateway(["desk"], port=ports[0], clients=path, public_url=url)
        await site.stack.enter_async_context(Node(site.url, agents=[gateway], drain_s=0.1))
        for user in ("anna", "bert"):
            answer, token = await sign_in(url, user)
            assert answer == f"staff {issuer} {user}"
        path.write_text(path.read_text().replace(f"{url}/mcp", "https://other.example/mcp"))
        other = await site.open_door(clients=path)
        assert (await other.http.get("/v1/models", headers=bearer(token))).status_code == 401
