"""A tool that stored work calls has each effect once, whether the model or the handler repeats the call."""

import asyncio
from math import inf

import pytest

from agentbus import Agent, Context, Refused, cooperative, on_start, rpc
from agentbus._support._variable_block import VariableBlock
from agentbus.agents._repetition._running import RUNNING
from agentbus.conversations import Model, tool
from agentbus.conversations.tools._argument_equality import canonical_arguments
from agentbus.conversations.tools._decorator import tools_of
from agentbus.entities import Entity
from tests.agents.wallets import Order, Wallets, balance, checkout, publish, request
from tests.entities.journal import simulated

pytestmark = pytest.mark.slow

ANN = {"payee": "ann", "amount": 5}
BOB = {"payee": "bob", "amount": 5}
RESPELLED = {"currency": "EUR", "amount": 5.0, "payee": "ann"}


class Cashier(Agent):
    def __init__(self, timeouts=0):
        self.timeouts = timeouts
        self.calls = []
        self.cards = []

    @tool
    async def refund(self, payee: str, amount: float, ctx: Context, currency: str = "EUR") -> str:
        """Refunds an order."""
        await request(ctx)
        await publish(ctx)
        self.calls.append((payee, ctx.idempotency_key))
        await asyncio.sleep(1)
        if len(self.calls) <= self.timeouts:
            raise TimeoutError
        return "done"

    @tool(annotations={"readOnlyHint": True})
    async def look(self) -> str:
        """Finds an order."""
        return "found"

    @tool
    async def think(self) -> str:
        """Has no effect, and does not declare that."""
        return "thought"

    @tool
    async def card(self, ctx: Context) -> str:
        """Refunds to a card, which is declined once."""
        self.cards.append(ctx.idempotency_key)
        if len(self.cards) == 1:
            raise Refused("declined")
        return "done"


async def make_calls(ctx, calls, local=None, session=""):
    def script(messages, tools):
        question = max(at for at, message in enumerate(messages) if message["role"] == "user")
        left = calls[sum(message["role"] == "assistant" for message in messages[question:]) :]
        if not left:
            yield "Done."
        elif isinstance(left[0], str):
            yield {"name": left[0], "arguments": {}}
        else:
            yield {"name": "refund", "arguments": left[0]}

    tools = list(tools_of(local)) if local else ctx.tools(agent="cashier")
    async with ctx.session(session) as opened:
        await Model(script).ask(opened, "Refund.", tools=tools)


async def retried(sim, attempts, *, is_local=True, base=Agent, session="", timeouts=0):
    """Make one list of calls in each attempt at an event. Return the cashier, the debits, and why the work stopped.

    A debit is a request and an event, of which a failed entity sends only the request.
    """

    async def act(ctx):
        await make_calls(ctx, attempts[ctx.delivery.attempt - 1], cashier if is_local else None, session)
        if ctx.delivery.attempt < len(attempts):
            raise ConnectionError

    cashier = Cashier(timeouts)
    node = await sim.node("bank", agents=[Wallets(), cashier, checkout(act, base=base)])
    await node.publish(Order(wallet="ann"), durable=True)
    await sim.sleep(40)
    return cashier, (await balance(node) + 1) // 2, "".join(letter.reason for letter in await node.dead_letters.ls())


@simulated
async def test_call_that_the_next_attempt_spells_differently_has_the_same_key(sim):
    async def act(ctx):
        await make_calls(ctx, [ANN if ctx.delivery.attempt == 1 else {"amount": 5.0, "payee": "ann"}])
        raise ConnectionError

    cashier = Cashier()
    node = await sim.node("bank", agents=[Wallets(), cashier, checkout(act)])
    await node.publish(Order(), durable=True)
    await sim.until(lambda: len(cashier.calls) == 2)
    assert cashier.calls[0] == cashier.calls[1]


@pytest.mark.parametrize(("base", "is_local"), [(Agent, True), (Agent, False), (Entity, False)])
@pytest.mark.parametrize(
    ("attempts", "timeouts"),
    [([[ANN, BOB], [BOB, RESPELLED]], 0), ([[ANN, RESPELLED, BOB]], 1)],
    ids=["handler", "model"],
)
@simulated
async def test_repeated_call_has_the_same_key_and_ids(sim, base, is_local, attempts, timeouts):
    async def act(ctx):
        await make_calls(ctx, attempts[ctx.delivery.attempt - 1], cashier if is_local else None)
        if ctx.delivery.attempt < len(attempts):
            raise ConnectionError

    cashier = Cashier(timeouts)
    node = await sim.node("bank", agents=[Wallets(), cashier, checkout(act, base=base)])
    await node.publish(Order(wallet="ann"), durable=True)
    await sim.sleep(15)
    assert len(cashier.calls) == sum(map(len, attempts))
    assert len(set(cashier.calls)) == len({key for _, key in cashier.calls}) == 2
    assert await balance(node) == 4


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize(("second", "runs"), [(RESPELLED, 2), ({"payee": "ann", "amount": "5"}, 1)])
@simulated
async def test_respelled_call_of_a_repeated_request_never_runs_under_a_new_key(sim, is_local, second, runs):
    class Assistant(Agent):
        @rpc(Order, Order)
        async def chat(self, order, ctx):
            await make_calls(ctx, [spellings.pop(0)], cashier if is_local else None)
            if spellings:
                raise ConnectionError
            return order

    async def act(ctx):
        await ctx.request(Order(), Order, to="assistant", timeout_s=100)

    spellings = [ANN, second]
    cashier = Cashier()
    node = await sim.node("bank", agents=[Wallets(), cashier, Assistant(), checkout(act)])
    await node.publish(Order(), durable=True)
    await sim.sleep(15)
    assert spellings == []
    assert cashier.calls == cashier.calls[:1] * runs


@simulated
async def test_respelled_call_keeps_its_key_in_a_takeover(sim):
    class Assistant(Agent):
        @rpc(Order, Order, durable=True, join=lambda chunks: chunks[-1])
        async def chat(self, order, ctx):
            await make_calls(ctx, [ANN, RESPELLED])
            yield order

    cashier = Cashier(timeouts=1)
    bank = await sim.node("bank", agents=[Wallets(), cashier])
    await sim.node("old", agents=[Assistant()])
    reply = asyncio.create_task(bank.request(Order(), Order, to="assistant", id="one", timeout_s=100))
    await sim.until(lambda: len(cashier.calls) == 2)
    sim.crash("old")
    await sim.node("new", agents=[Assistant()])
    await reply
    assert cashier.calls == cashier.calls[:1] * 3


@simulated
async def test_repeated_call_delegates_its_job_with_the_same_key(sim):
    class Worker(Agent):
        @cooperative(Order, Order)
        async def do(self, order, ctx):
            keys.append(ctx.idempotency_key)
            return order

        @do.cost
        def cost(self, order):
            return 1

    class Buyer(Agent):
        @tool
        async def refund(self, ctx: Context) -> str:
            """Refunds an order."""
            await ctx.delegate(Order(), Order)
            raise TimeoutError

    keys = []
    caller = checkout(lambda ctx: make_calls(ctx, [{}, {}], Buyer()))
    await (await sim.node("bank", agents=[Worker(), caller])).publish(Order(), durable=True)
    await sim.until(lambda: len(keys) == 2)
    assert keys[0] == keys[1]


@pytest.mark.parametrize(("base", "is_local"), [(Agent, True), (Agent, False), (Entity, True)])
@simulated
async def test_model_that_decides_differently_in_a_retry_stops_the_work(sim, base, is_local):
    cashier, debits, error = await retried(sim, [[ANN], [BOB]], is_local=is_local, base=base)
    assert (len(cashier.calls), debits) == (1, 1)
    assert "ann" in error.partition("New:")[0]
    assert "bob" in error.partition("New:")[2]


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize(
    ("attempts", "refunds"),
    [
        ([[ANN], ["look", ANN]], 1),
        ([["think"], [BOB]], 1),
        ([["think", ANN], ["think", ANN, BOB]], 2),
        ([[ANN], [RESPELLED, RESPELLED]], 2),
        ([[ANN, RESPELLED], [RESPELLED, RESPELLED]], 2),
    ],
)
@simulated
async def test_retry_that_repeats_the_calls_with_effects_may_add_others(sim, attempts, refunds, is_local):
    cashier, debits, error = await retried(sim, attempts, is_local=is_local)
    assert (len({key for _, key in cashier.calls}), debits, error) == (refunds, refunds, "")


@pytest.mark.parametrize("is_local", [True, False])
@simulated
async def test_refusal_that_an_effect_has_followed_is_repeated_from_the_record(sim, is_local):
    cashier, debits, error = await retried(sim, [["card", ANN], ["card", ANN]], is_local=is_local)
    assert (len(cashier.cards), debits, error) == (1, 1, "")


@pytest.mark.parametrize(
    ("attempts", "base", "refunds", "reason"),
    [
        ([[ANN], [BOB]], Agent, 2, ""),
        ([[ANN, BOB], [ANN, BOB]], Agent, 2, ""),
        ([[ANN], [BOB, ANN]], Agent, 2, "may have undone it"),
        ([[ANN, BOB], [ANN]], Agent, 2, "ended without repeating"),
        ([[ANN], [BOB]], Entity, 1, "makes a new call"),
    ],
)
@simulated
async def test_model_need_not_repeat_a_call_whose_result_is_in_its_session(sim, attempts, base, refunds, reason):
    _, debits, error = await retried(sim, attempts, base=base, session="ann")
    assert (debits, bool(error)) == (refunds, bool(reason))
    assert reason in error


@simulated
async def test_error_in_the_session_does_not_excuse_a_call(sim):
    _, debits, error = await retried(sim, [[ANN], [BOB]], session="ann", timeouts=1)
    assert debits == 1
    assert "makes a new call" in error


@pytest.mark.extended
@simulated
async def test_repeated_call_without_a_message_has_the_same_ids(sim):
    class Night(Agent):
        @on_start
        async def keep(self, ctx):
            self.ctx = ctx

    night = Night()
    node = await sim.node("bank", agents=[Wallets(), night])
    await make_calls(night.ctx, [ANN, ANN], Cashier(timeouts=1))
    await sim.sleep(1)
    assert await balance(node) == 2


@simulated
async def test_tool_of_an_event_from_before_the_migration_keeps_the_ids_of_its_handler(sim, monkeypatch):
    monkeypatch.setattr("agentbus.agents._context_ids.migration_time_s", lambda _: inf)

    async def act(ctx):
        if ctx.delivery.attempt > 1:
            return await make_calls(ctx, [ANN], Cashier())
        with VariableBlock(RUNNING, None):  # An earlier format has no record, and gives a tool its handler's ids.
            await request(ctx)
            await publish(ctx)
        raise ConnectionError

    node = await sim.node("bank", agents=[Wallets(), checkout(act)])
    await node.publish(Order(), durable=True)
    await sim.sleep(15)
    assert (await balance(node), await node.dead_letters.ls()) == (2, [])


def test_arguments_with_other_values_differ():
    schema = {"properties": {"a": {"default": 1}, "b": True}}
    texts = ["{}", '{"a": true}', '{"a": "1"}', '{"a": 1.5}', '{"a": null}', '{"a": 1e999}', '{"b": 1}', "[]", "{"]
    assert len({canonical_arguments(text, schema) for text in texts}) == len(texts)
