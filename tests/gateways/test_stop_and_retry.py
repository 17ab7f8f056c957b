"""No action happens twice after a client's retry, or at all after a client's Stop."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from agentbus import Agent, Node, rpc
from agentbus._lowlevel import bus_of
from agentbus._turns import _durable_rpc, _journal_writer
from agentbus._turns._journal_store import JournalStore
from agentbus.conversations import Ask, Part
from agentbus.gateways._clients_file import add_client
from agentbus.storage.turns import TurnNotFound
from harness.waiting import until

from .desk import Clerk, office
from .shop import bearer


async def test_partly_done_request_changes_only_the_statuses_that_clients_retry():
    statuses = {"Conflict": 424, "Busy": 424, "HandlerFailed": 424, "Refused": 403, "BudgetExceeded": 402}
    async with office() as (_, door):
        for route in ("chat", "chat stream", "responses", "responses stream", "http", "http stream"):
            assert {error: (await door.post(route, error)).status_code for error in statuses} == statuses


async def test_request_that_waits_at_a_stopping_copy_is_answered_by_another_copy():
    async with office() as (site, door):
        running = asyncio.ensure_future(door.post("http", "wait"))
        await site.clerk.waiting.wait()
        queued = asyncio.ensure_future(door.post("http", "hello"))
        await until(lambda: site.node.agent_statistics("clerk").queued)
        successor = Clerk()
        async with Node(site.url, agents=[successor]):
            await site.node.stop()
            assert (await queued).json() == "hello "
            assert (await running).is_error
        assert [each.value for each in successor.asks] == ["hello"]


class Yard(Agent):
    reads_history = False

    def __init__(self):
        self.waiting, self.go, self.ended, self.orders = asyncio.Event(), asyncio.Event(), asyncio.Event(), 0

    def order(self):
        self.orders += 1

    @rpc(Ask, Part, durable=lambda ask: "boat-1" if ask.text == "chosen id" else "")
    async def chat(self, ask, ctx):
        try:
            yield Part(text="Checking. ")
            self.waiting.set()
            await self.go.wait()
            await ctx.step("order", self.order)
            yield Part(text="Ordered.")
        finally:
            self.ended.set()


@asynccontextmanager
async def boatyard(**options):
    yard = Yard()
    async with office(agents=["yard"], **options) as (site, door), Node(site.url, agents=[yard], drain_s=0.01):
        yield yard, site, door


async def open_request(door, text, api="chat/completions", stream=True, headers=None):
    """Send a question, and return the reader and the writer of its connection."""
    body = json.dumps(
        {"model": "yard", "stream": stream, "input": text, "messages": [{"role": "user", "content": text}]}
    )
    headers = {"Host": "localhost", "Connection": "close", "Content-Length": len(body), **(headers or {})}
    lines = [f"POST /v1/{api} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", body]
    reader, writer = await asyncio.open_connection("127.0.0.1", door.http.base_url.port)
    writer.write("\r\n".join(lines).encode())
    return reader, writer


@pytest.mark.parametrize("api", ["chat/completions", "responses"])
@pytest.mark.parametrize(("stream", "text"), [(False, "boat"), (True, "chosen id")])
async def test_disconnect_cancels_a_durable_turn(api, stream, text, monkeypatch):
    monkeypatch.setattr(_journal_writer, "LOOK_S", 600)  # The handler must not have to wait for the next poll.
    async with boatyard() as (yard, _, door):
        _, connection = await open_request(door, text, api, stream)
        await yard.waiting.wait()
        connection.close()
        await asyncio.wait_for(yard.ended.wait(), 30)
        assert yard.orders == 0


async def test_no_step_starts_after_another_host_has_cancelled_the_turn(monkeypatch):
    monkeypatch.setattr(_journal_writer, "CONFIRMED_S", -1)
    async with boatyard() as (yard, site, _), site.node.stream(Ask(), Part, to="yard") as answer:
        await anext(answer)
        await (await bus_of(site.node).shared(JournalStore).journal("yard", answer.id)).cancel()
        yard.go.set()
        await yard.ended.wait()
        assert yard.orders == 0


@pytest.mark.slow
async def test_disconnect_cancels_a_turn_that_is_not_yet_announced(monkeypatch):
    original, ended = _durable_rpc._asked, asyncio.Event()

    async def late(*arguments):
        connection.close()
        await connection.wait_closed()
        await door.http.get("/healthz")
        try:
            return await original(*arguments)
        finally:  # The gateway can end the request as soon as it has the turn's id, even before the turn is stored.
            ended.set()

    monkeypatch.setattr(_durable_rpc, "_asked", late)
    monkeypatch.setattr("agentbus.gateways._openai_turn.ANNOUNCE_S", 60)
    async with boatyard(drain_s=60) as (_, site, door):
        _, connection = await open_request(door, "chosen id")
        await ended.wait()
        await door.node.stop()  # It waits for the cancellation.
        try:
            status = (await site.node.turn_state("boat-1", Part)).status
        except TurnNotFound:
            status = "never stored"
        assert status in ("cancelled", "never stored")


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["idempotency key", "gateway stops", "key is revoked"])
async def test_durable_turn_continues(cause, tmp_path):
    path = tmp_path / "clients.toml"
    headers = bearer(add_client(path, "anna", [])) | ({"Idempotency-Key": "1"} if cause == "idempotency key" else {})
    async with boatyard(clients=path) as (yard, site, door):
        response, connection = await open_request(door, "chosen id", headers=headers)
        await yard.waiting.wait()
        if cause == "idempotency key":
            connection.close()
        elif cause == "key is revoked":
            path.write_text("")
        else:
            await door.node.stop()
        await asyncio.gather(response.read(), return_exceptions=True)
        connection.close()
        await door.node.stop()
        yard.go.set()
        async with site.node.follow("boat-1", Part) as parts:
            assert [part.text async for part in parts] == ["Checking. ", "Ordered."]


async def send(door, text, headers=None, agent="clerk", **fields):
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": text}], **fields}
    headers = {"A2A-Version": "1.0", **(headers or {})}
    return (await door.http.post(f"/a2a/{agent}/message:send", json={"message": message}, headers=headers)).json()


async def test_a2a_message_runs_again_only_if_something_differs(tmp_path):
    anna, bert = (bearer(add_client(tmp_path / "clients.toml", name, [])) for name in ("anna", "bert"))
    async with office(clients=tmp_path / "clients.toml") as (site, door):
        first, failed = await send(door, "one", anna), await send(door, "Busy", anna)
        assert await send(door, "one", anna) == first
        assert await send(door, "one", anna, contextId=first["task"]["contextId"]) == first
        assert first["task"]["id"] in (await door.post("a2a stream", "one", anna, message_id="1")).text
        assert await send(door, "Busy", anna) == failed
        assert len(site.clerk.asks) == 2
        others = [
            await send(door, "two", anna),
            await send(door, "one", bert),
            await send(door, "one", anna, "desk"),
            await send(door, "one", anna, messageId="2"),
            await send(door, "one", anna, contextId="other"),
        ]
        assert len({each["task"]["id"] for each in (first, *others)}) == 6


@pytest.mark.slow
@pytest.mark.parametrize("name", ["clerk", "yard"])
async def test_a2a_message_runs_once_if_two_gateways_receive_it_together(name):
    async with boatyard() as (yard, site, _):
        doors, agent = [await site.open_door([name]) for _ in range(2)], yard if name == "yard" else site.clerk
        sending = asyncio.gather(*(send(door, "wait one", agent=name) for door in doors * 3))
        await agent.waiting.wait()
        agent.go.set()
        [(_, state)] = {(each["task"]["id"], each["task"]["status"]["state"]) for each in await sending}
        assert (state, yard.orders + len(site.clerk.asks)) == ("TASK_STATE_COMPLETED", 1)


async def test_a2a_message_that_was_not_started_runs_when_it_is_repeated():
    class Late(Clerk):
        pass

    async with office(agents=["late"]) as (site, first):
        door = first
        for text in ("never ran", "has stopped"):
            assert "not_started" in str(await send(door, text, agent="late"))
            async with Node(site.url, agents=[Late()]):
                door = await site.open_door(["late"])
                assert (await send(door, text, agent="late"))["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
