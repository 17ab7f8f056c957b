"""A retry with the same ``Idempotency-Key`` reaches an agent again only if that agent recognizes the request."""

import asyncio
from dataclasses import replace

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Message, Node, rpc
from agentbus.agents import _agent_description
from agentbus.conversations import Ask, Part
from agentbus.entities import Entity
from agentbus.errors import Busy, ModelUnavailable, Refused, SchemaMismatch
from agentbus.gateways import _idempotency

from .desk import ROUTES, office

pytestmark = pytest.mark.slow
KEY = {"Idempotency-Key": "refund-7"}


class Refunds(Agent):
    reads_history = False

    def __init__(self, *failures):
        self.failures = list(failures)
        self.payments = 0
        self.paid = asyncio.Event()
        self.go = asyncio.Event()

    def pay(self):
        self.payments += 1
        self.paid.set()

    async def word(self):
        await self.go.wait()
        if self.failures:
            raise self.failures.pop()
        return "Refunded."

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        await ctx.step("pay", self.pay)
        yield Part(text=await ctx.step("word", self.word, patience_s=0))


@pytest.mark.parametrize("route", ["chat", "responses stream", "http stream", "mcp"])
async def test_retry_reopens_a_failed_turn_through_another_gateway(route):
    agent = Refunds(ModelUnavailable("overloaded"))
    agent.go.set()
    async with office(agents=["refunds"]) as (site, first), Node(site.url, agents=[agent]):
        second = await site.open_door(["refunds"])
        texts = [(await door.post(route, "7", KEY, agent="refunds")).text for door in (first, second, first)]
    assert ["Refunded." in text for text in texts] == [False, True, True]
    assert (texts[1], agent.payments) == (texts[2], 1)


class ReturnedRefunds(Refunds):
    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        await ctx.step("pay", self.pay)
        return Part(text=await ctx.step("word", self.word, patience_s=0))

    @rpc(StringValue, StringValue, durable=True)
    async def repeat(self, asked, ctx):
        await ctx.step("pay", self.pay)
        return StringValue(value=await ctx.step("word", self.word, patience_s=0))


@pytest.mark.parametrize("route", ROUTES)
async def test_returned_reply_is_served_and_replayed(route):
    agent = ReturnedRefunds()
    agent.go.set()
    async with office(agents=["returned-refunds"]) as (site, door), Node(site.url, agents=[agent]):
        for headers in (KEY, KEY, None):
            response = await door.post(route, "7", headers, agent="returned-refunds")
            assert "Refunded." in response.text
    assert agent.payments == 2
    if route == "http":
        assert response.json() == "Refunded."


async def test_refusal_is_replayed():
    agent = Refunds(Refused("too late"))
    agent.go.set()
    async with office(agents=["refunds"]) as (site, door), Node(site.url, agents=[agent]):
        assert [(await door.post("chat", "7", KEY, agent="refunds")).status_code for _ in range(2)] == [403, 403]


@pytest.mark.sampled
@pytest.mark.parametrize("route", ["chat", "mcp", "a2a"])
@pytest.mark.parametrize("end", ["stop", "abort"])
async def test_retry_joins_the_turn_after_its_gateway_has_ended(route, end, monkeypatch):
    monkeypatch.setattr(_idempotency, "LOST_S", 1)
    agent = Refunds()
    async with office(agents=["refunds"]) as (site, first), Node(site.url, agents=[agent]):
        second = await site.open_door(["refunds"])
        call = asyncio.create_task(first.post(route, "7", KEY, agent="refunds"))
        await agent.paid.wait()
        while route == "a2a" and not (await tasks_of(second)):
            pass
        await getattr(first.node, end)()
        await asyncio.gather(call, return_exceptions=True)
        agent.go.set()
        assert "Refunded." in (await second.post(route, "7", KEY, agent="refunds")).text
    assert agent.payments == 1


@pytest.mark.parametrize("route", ["chat", "chat stream", "responses", "http stream", "mcp", "a2a"])
async def test_retry_gets_the_answer_after_the_gateway_has_stopped_waiting_for_its_client(route, monkeypatch):
    finish = _idempotency._KeyedRequest._finish
    finished = asyncio.Event()

    async def finish_and_tell(*arguments):
        await finish(*arguments)
        finished.set()

    monkeypatch.setattr(_idempotency, "ABSENT_S", 0)
    monkeypatch.setattr(_idempotency._KeyedRequest, "_finish", finish_and_tell)
    agent = Refunds()
    async with office(agents=["refunds"]) as (site, door), Node(site.url, agents=[agent]):
        call = asyncio.create_task(door.post(route, "7", KEY, agent="refunds"))
        await agent.paid.wait()
        while route == "a2a" and not (await tasks_of(door)):
            pass
        call.cancel()
        await finished.wait()
        agent.go.set()
        assert "Refunded." in (await door.post(route, "7", KEY, agent="refunds")).text
    assert agent.payments == 1


async def tasks_of(door):
    return (await door.http.get("/a2a/refunds/tasks", headers={"A2A-Version": "1.0"})).json().get("tasks")


async def test_host_that_refuses_the_id_runs_the_request_once_without_it(monkeypatch):
    """While a release makes a handler durable, a new copy may describe it, and an old copy may get the request."""
    read = _agent_description._read_behavior
    monkeypatch.setattr(_agent_description, "_read_behavior", lambda *args: replace(read(*args), honors_ids=True))
    async with office() as (site, door):
        assert [(await door.post("http", "Busy", KEY)).status_code for _ in range(2)] == [424, 424]
    assert len(site.clerk.asks) == 1


class Deposit(Message, package="gateway_test"):
    account: str = ""
    cents: int = 0


class Wallet(Entity):
    state = Deposit

    def __init__(self):
        self.failures = [Busy("the bank is overloaded")]

    @rpc(Deposit, Deposit, key="account")
    async def deposit(self, deposit, ctx):
        ctx.state.cents += deposit.cents
        if self.failures:
            raise self.failures.pop()
        return ctx.state


async def test_entity_applies_a_request_once_although_the_gateway_has_not_stored_the_response(monkeypatch):
    async def lose(*_):
        pass

    monkeypatch.setattr(_idempotency, "LOST_S", 0)
    monkeypatch.setattr(_idempotency._KeyedRequest, "_finish", lose)
    body = {"account": "anna", "cents": 5}
    async with office(agents=["wallet"]) as (site, door), Node(site.url, agents=[Wallet()]):
        responses = [await door.http.post("/agents/wallet/deposit", json=body, headers=KEY) for _ in range(3)]
    assert [each.json().get("cents") for each in responses] == [None, "5", "5"]


@pytest.mark.parametrize(("bucket_bytes", "reply_bytes"), [(20 << 10, 1), (64 << 20, 600_000)])
async def test_entity_without_room_for_the_reply_runs_the_first_attempt_once(bucket_bytes, reply_bytes):
    calls = []

    class Cramped(Entity):
        state = Deposit
        max_bytes = bucket_bytes

        @rpc(Deposit, Deposit, key="account")
        async def deposit(self, deposit, ctx):
            calls.append(deposit)
            return Deposit(account="x" * reply_bytes)

    async with office(agents=["cramped"]) as (site, door), Node(site.url, agents=[Cramped()]):
        response = await door.http.post("/agents/cramped/deposit", json={"account": "anna"}, headers=KEY)
    assert (response.status_code, len(calls)) == (200, 1)


async def test_schema_mismatch_of_an_entity_handler_is_not_taken_for_a_refusal_of_the_id():
    wallet = Wallet()
    wallet.failures = [SchemaMismatch("the bank's reply cannot be parsed")]
    async with office(agents=["wallet"]) as (site, door), Node(site.url, agents=[wallet]):
        response = await door.http.post("/agents/wallet/deposit", json={"account": "anna"}, headers=KEY)
    assert (response.is_error, wallet.failures) == (True, [])


async def test_request_that_a_stop_interrupts_goes_to_another_copy_of_the_entity():
    started = asyncio.Event()

    class Vault(Entity):
        state = Deposit

        @rpc(Deposit, Deposit, key="account")
        async def deposit(self, deposit, ctx):
            ctx.state.cents += deposit.cents
            if ctx.node == "old":
                started.set()
                await asyncio.Event().wait()
            return ctx.state

    body = {"account": "anna", "cents": 5}
    async with (
        office(agents=["vault"]) as (site, door),
        Node(site.url, name="old", agents=[Vault()], drain_s=0.1) as old,
    ):
        call = asyncio.create_task(door.http.post("/agents/vault/deposit", json=body, headers=KEY))
        await started.wait()
        async with Node(site.url, agents=[Vault()]):
            await old.stop()
            assert (await call).json()["cents"] == "5"


@pytest.mark.parametrize(
    ("error", "headers", "advice"),
    [
        (ModelUnavailable("overloaded"), KEY, "true"),
        (ModelUnavailable("overloaded"), {}, "false"),
        (KeyError(), KEY, "false"),
    ],
)
async def test_client_should_retry_after_an_outage_if_its_key_reopens_the_turn(error, headers, advice):
    agent = Refunds(error)
    agent.go.set()
    async with office(agents=["refunds"]) as (site, door), Node(site.url, agents=[agent]):
        response = await door.post("chat", "7", headers, agent="refunds")
    assert (response.status_code, response.headers["x-should-retry"]) == (424, advice)


async def test_request_with_a_key_waits_while_the_only_copy_restarts(monkeypatch):
    monkeypatch.setattr("agentbus.gateways._catalog.FRESH_S", 0)
    monkeypatch.setattr("agentbus.gateways._catalog.RESTART_S", 60)

    class Safe(Entity):
        state = Deposit

        @rpc(Deposit, Deposit, key="account")
        async def deposit(self, deposit, ctx):
            ctx.state.cents += deposit.cents
            return ctx.state

    path = "/agents/safe/deposit"
    body = {"account": "anna", "cents": 5}
    async with office(agents=["safe"]) as (site, door):
        async with Node(site.url, agents=[Safe()]):
            await door.http.post(path, json=body)
        call = asyncio.create_task(door.http.post(path, json=body, headers=KEY))
        for _ in range(5):  # Requests without a key do not wait.
            assert (await door.http.post(path, json=body)).status_code == 503
        async with Node(site.url, agents=[Safe()]):
            assert (await call).json()["cents"] == "10"
