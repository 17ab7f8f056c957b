"""The three endings of a request in each protocol, slow responses, idempotency keys, and stopping."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass

import httpx
import httpx2
import openai
import pytest
from a2a import types as a2a
from a2a.client import ClientConfig, create_client
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.exceptions import MCPError

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.errors import DeadlineExceeded, HandlerFailed
from agentbus.gateways import _catalog, _draining, _idempotency, _responses
from agentbus.gateways._calls import Call
from agentbus.gateways._clients_file import add_client
from agentbus.gateways._endings import Ending

from .desk import ROUTES, Clerk, office
from .shop import LEGACY, MODERN, bearer, events, mcp_client

KEY = {"Idempotency-Key": "order 1"}


def asked(text):
    return {"model": "clerk", "messages": [{"role": "user", "content": text}]}


async def test_started_request_invites_no_retry_and_keeps_its_text():
    async with office() as (site, door), door.openai() as client:
        for error in ("ModelUnavailable", "NoResponders", "Busy", "DeadlineExceeded"):
            site.clerk.asks.clear()
            with pytest.raises(openai.APIStatusError) as raised:
                await client.chat.completions.create(**asked(f"one {error}"))
            assert (len(site.clerk.asks), raised.value.body["text"]) == (1, "one ")
            assert raised.value.status_code == 424
        for route in ROUTES:
            assert "partly_done" in (await door.post(route, "NoResponders")).text, route
        async with mcp_client(door.url) as mcp:
            result = await mcp.call_tool("ask_clerk", {"text": "one Busy"})
        assert (result.is_error, result.content[1].text) == (True, "The answer so far:\none ")


async def test_request_that_no_agent_has_received_invites_a_retry(monkeypatch):
    monkeypatch.setattr(_catalog, "FRESH_S", 600)
    async with office() as (site, door):
        await door.post("mcp", "one")
        await site.node.remove("clerk")
        for route in ROUTES:
            assert "not_started" in (await door.post(route, "one")).text, route
        response = await door.post("chat", "one", KEY)
        assert (response.status_code, response.headers["x-should-retry"]) == (503, "true")
        await site.node.add(Clerk())
        assert (await door.post("chat", "one", KEY)).status_code == 200


@pytest.mark.parametrize(("error", "reason"), [("AnswerCutOff", "length"), ("AnswerFiltered", "content_filter")])
async def test_cut_answer_has_its_text_and_finish_reason(error, reason):
    async with office() as (_, door), door.openai() as client:
        (choice,) = (await client.chat.completions.create(**asked(f"one {error}"))).choices
        assert (choice.message.content, choice.finish_reason) == ("one ", reason)
        chunks = await client.chat.completions.create(**asked(f"one {error}"), stream=True)
        assert [chunk.choices[0].finish_reason async for chunk in chunks] == [None, reason]


@pytest.mark.parametrize("headers", [{}, {"Via": "1.1 proxy", "Agentbus-Read-Timeout": "300"}])
async def test_late_failure_raises_an_error_in_the_client_and_is_not_repeated(headers, monkeypatch):
    monkeypatch.setattr(_responses, "KEEPALIVE_S", 0.001)
    async with office() as (site, door), door.openai(default_headers=headers) as client:
        calls = [
            asyncio.create_task(client.chat.completions.create(**asked("wait ModelUnavailable"))),
            asyncio.create_task(client.responses.create(model="clerk", input="wait Busy")),
        ]
        async with door.http.stream("POST", "/agents/clerk/chat", json={"text": "wait"}) as witness:
            keepalives = witness.aiter_bytes()
            while len(site.clerk.asks) < 3:
                await anext(keepalives)
            for _ in range(3):
                await anext(keepalives)
            site.clerk.go.set()
            assert [chunk async for chunk in keepalives if b"error" in chunk] == []
        for call in calls:
            with pytest.raises(openai.APIStatusError, match="424"):
                await call
    assert len(site.clerk.asks) == 3


@pytest.mark.parametrize(
    "headers", [{"X-Forwarded-For": "192.0.2.1"}, {"Agentbus-Read-Timeout": "0.1"}, {"X-Stainless-Read-Timeout": "0.1"}]
)
async def test_slow_json_response_is_kept_alive(headers, monkeypatch):
    monkeypatch.setattr(_responses, "KEEPALIVE_S", 0.02)
    message = {"message": {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "wait one"}]}}
    async with office() as (site, door):
        for path, body, says in (
            ("/v1/chat/completions", asked("wait one"), '"content": "one "'),
            ("/agents/clerk/repeat", "wait one", '"one "'),
            ("/a2a/clerk/message:send", message, "TASK_STATE_COMPLETED"),
        ):
            site.clerk.go.clear()
            async with door.http.stream("POST", path, json=body, headers={"A2A-Version": "1.0", **headers}) as response:
                chunks = response.aiter_bytes()
                assert (await anext(chunks)).isspace()
                site.clerk.go.set()
                assert says in json.dumps(json.loads(b"".join([chunk async for chunk in chunks])))


@pytest.mark.parametrize(
    ("path", "body"), [("/v1/chat/completions", asked("wait Refused")), ("/agents/clerk/repeat", "wait Busy")]
)
@pytest.mark.parametrize("key", [{}, KEY])
async def test_error_after_the_keepalive_aborts_the_response(path, body, key, monkeypatch):
    monkeypatch.setattr(_responses, "KEEPALIVE_S", 0.02)
    async with office() as (site, door):
        async with door.http.stream("POST", path, json=body, headers={"Via": "proxy", **key}) as response:
            chunks = response.aiter_bytes()
            assert (await anext(chunks)).isspace()
            site.clerk.go.set()
            with pytest.raises(httpx.TransportError):
                _ = [chunk async for chunk in chunks]
        if key:
            assert (await door.http.post(path, json=body, headers=key)).status_code == 424
        assert len(site.clerk.asks) == 1


@pytest.mark.parametrize("route", ROUTES)
async def test_idempotency_key_runs_one_turn_in_two_processes(route):
    async with office() as (site, first):
        second = await site.open_door()
        calls = [asyncio.create_task(door.post(route, "one wait two", KEY)) for door in (first, second, second)]
        await site.clerk.waiting.wait()
        assert (await second.post(route, "other", KEY)).status_code == 422
        site.clerk.go.set()
        responses = [*await asyncio.gather(*calls), await first.post(route, "one wait two", KEY)]
    assert len(site.clerk.asks) == len({response.text for response in responses}) == 1
    assert "two" in responses[0].text
    assert sum("idempotent-replayed" in response.headers for response in responses) == 3


async def test_idempotency_key_belongs_to_one_client_and_agent_and_keeps_an_error(tmp_path):
    anna, bert = (bearer(add_client(tmp_path / "clients.toml", name, [])) | KEY for name in ("anna", "bert"))
    async with office(clients=tmp_path / "clients.toml") as (site, door):
        assert [(await door.post("chat", "Busy", anna)).status_code for _ in range(2)] == [424, 424]
        assert (await door.post("chat", "one", bert)).status_code == 200
        assert (await door.post("chat", "one", anna, agent="desk")).status_code == 200
        assert (await door.post("chat", "one", anna | {"Idempotency-Key": "k" * 300})).status_code == 400
    assert len(site.clerk.asks) == 2


async def test_request_with_a_key_continues_without_its_client():
    async with office() as (site, door):
        call = asyncio.create_task(door.post("chat", "wait one", KEY))
        await site.clerk.waiting.wait()
        call.cancel()
        await asyncio.wait([call])
        assert (await door.post("chat", "other", KEY)).status_code == 422
        site.clerk.go.set()
        assert (await door.post("chat", "wait one", KEY)).json()["choices"][0]["message"]["content"] == "one "
    assert len(site.clerk.asks) == 1


async def test_key_of_a_dead_gateway_is_not_run_again(monkeypatch):
    monkeypatch.setattr(_idempotency, "LOST_S", 0.2)
    async with office() as (site, first):
        second, call = await site.open_door(), asyncio.create_task(first.post("chat", "wait", KEY))
        await site.clerk.waiting.wait()
        await first.node.abort()
        await asyncio.gather(call, return_exceptions=True)
        response = await second.post("chat", "wait", KEY)
    assert (response.json()["error"]["ending"], response.headers["x-should-retry"]) == ("partly_done", "false")
    assert len(site.clerk.asks) == 1


async def start_all(site, door):
    calls = []
    for route in ROUTES:
        site.clerk.waiting.clear()
        calls.append(asyncio.create_task(door.post(route, "one wait two")))
        await site.clerk.waiting.wait()
    return asyncio.gather(*calls)


async def test_stopping_gateway_finishes_open_answers_and_starts_no_more(monkeypatch):
    monkeypatch.setattr(_draining, "ARRIVAL_S", 0)
    async with office(drain_s=60) as (site, door), httpx.AsyncClient(base_url=door.url, verify=False) as checker:
        calls = await start_all(site, door)
        await door.http.get("/healthz")  # This leaves an idle connection.
        assert (await checker.get("/healthz")).json() == {"status": "ok"}
        stop = asyncio.create_task(door.node.stop())
        with suppress(httpx.TransportError):  # The connection is closed if the stop starts during a request.
            while (await checker.get("/healthz")).is_success:
                pass
        late = await door.post("chat", "late")
        assert (late.status_code, late.headers["x-should-retry"]) == (503, "true")
        site.clerk.go.set()
        for response in await calls:
            assert "two" in response.text.replace("one wait two", "")
        await stop


async def test_stopped_gateway_ends_open_answers_with_the_error_of_each_protocol():
    async with office() as (site, door):
        calls = await start_all(site, door)
        await door.node.stop()
        responses = dict(zip(ROUTES, await calls, strict=True))
    for response in responses.values():
        assert "the gateway stopped before the answer was complete" in response.text
    assert [responses[route].status_code for route in ("chat", "http")] == [424, 424]
    assert [events(responses[route])[-1]["error"]["ending"] for route in ("chat stream", "http stream")] == [
        "partly_done"
    ] * 2
    assert events(responses["mcp"])[-1]["result"]["isError"]
    assert responses["a2a"].json()["task"]["status"]["state"] == "TASK_STATE_FAILED"
    assert events(responses["a2a stream"])[-1]["result"]["statusUpdate"]["status"]["state"] == "TASK_STATE_FAILED"


async def test_cut_response_in_http_1_0_does_not_look_complete():
    body = json.dumps({**asked("one wait"), "stream": True})
    async with office() as (_, door):
        reader, writer = await asyncio.open_connection("127.0.0.1", door.http.base_url.port)
        head = f"POST /v1/chat/completions HTTP/1.0\r\nHost: localhost\r\nContent-Length: {len(body)}"
        writer.write(f"{head}\r\n\r\n{body}".encode())
        await reader.readuntil(b"one ")
        await door.node.abort()
        rest = (await asyncio.gather(reader.read(), return_exceptions=True))[0]
        writer.close()
    assert isinstance(rest, ConnectionResetError) or b'"error"' in rest


async def test_request_that_a_stopping_agent_refuses_invites_a_retry():
    async with office() as (site, door):
        running = asyncio.create_task(door.post("http", "wait"))
        await site.clerk.waiting.wait()
        queued = asyncio.create_task(door.post("http", "one"))
        while not site.node.cells["clerk"].waiting:
            await door.http.get("/healthz")
        await site.node.remove("clerk")
        endings = [(each.status_code, each.headers["x-should-retry"]) for each in (await running, await queued)]
    assert endings == [(424, "false"), (429, "true")]


@pytest.mark.parametrize("mode", [MODERN, LEGACY])
async def test_official_mcp_client_repeats_a_call_with_a_key(mode):
    progress = []

    async def report(count, total, message):
        progress.append(message)

    async with (
        office() as (site, door),
        httpx2.AsyncClient(headers=KEY, verify=False) as http,
        Client(streamable_http_client(f"{door.url}/mcp", http_client=http), mode=mode) as client,
    ):
        for callback in (report, None, report):
            result = await client.call_tool("ask_clerk", {"text": "one"}, progress_callback=callback)
            assert result.content[0].text == "one "
        with pytest.raises(MCPError, match="used for a different request"):
            await client.call_tool("ask_clerk", {"text": "two"})
    assert (len(site.clerk.asks), progress) == (1, ["one "] * 2)


@pytest.mark.parametrize("streaming", [False, True])
async def test_official_a2a_client_repeats_a_message_with_a_key(streaming):
    request = a2a.SendMessageRequest(message=a2a.Message(message_id="1", role="ROLE_USER", parts=[{"text": "one"}]))
    async with office() as (site, door), httpx.AsyncClient(headers=KEY, verify=False) as http:
        client = await create_client(f"{door.url}/a2a/clerk", ClientConfig(httpx_client=http, streaming=streaming))
        first, second = [[event async for event in client.send_message(request)] for _ in range(2)]
    assert (len(site.clerk.asks), second) == (1, first)


async def test_text_of_a_model_server_does_not_reach_the_client():
    async with office() as (_, door):
        for route in ROUTES:
            for error in ("ModelRefused", "ModelUnavailable", "AnswerBroken"):
                text = (await door.post(route, error)).text
                assert (f"{error}: the " in text, "it has failed" in text) == (True, False), route


@dataclass
class Level:
    value: float


class Tank(Agent):
    @tool
    async def level(self, text: str) -> Level:
        """Reads a number."""
        return Level(float(text))


async def test_failed_tool_call_has_an_ending():
    async with office(agents=["tank"]) as (site, door):
        await site.node.add(Tank())
        async with mcp_client(door.url) as mcp:
            results = [await mcp.call_tool("level", each) for each in ({}, {"text": "x"}, {"text": "nan"})]
    assert [each.meta["agentbus/ending"] for each in results] == ["not_started", "partly_done", "partly_done"]
    assert '{"value":NaN}' in results[2].content[1].text


def test_warning_of_another_gateway_is_not_repeated():
    inner = Ending(HandlerFailed("it has failed"), started=True).message
    assert Ending(HandlerFailed(inner), started=True).message.count("may have done part of the work") == 1


async def test_durable_task_completes_although_its_request_has_timed_out(monkeypatch):
    class Notary(Clerk):
        @rpc(Ask, Part, durable=True)
        async def chat(self, ask, ctx):
            async for word in self.words(ask.text):
                yield Part(text=word)

    async def stalled(call):
        await notary.waiting.wait()
        notary.go.set()
        raise DeadlineExceeded("no heartbeat")
        yield

    notary = Notary()
    monkeypatch.setattr(Call, "__aiter__", stalled)
    async with office(agents=["notary"]) as (site, door):
        await site.node.add(notary)
        task = (await door.post("a2a", "wait one", agent="notary")).json()["task"]
    assert (task["status"]["state"], task["artifacts"][0]["parts"]) == ("TASK_STATE_COMPLETED", [{"text": "one "}])
