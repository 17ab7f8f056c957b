"""A model's equal call after an unknown outcome has the key and the request ids of the first call."""

import asyncio

import pytest

from agentbus import Agent, AgentBusError, Context, Refused, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.testing import Simulation
from tests.storage.turns.banking import Bank, Wallets, credit
from tests.support.failure_kinds import http_error


class Cashier(Agent):
    def __init__(self, bank, in_step):
        self.bank = bank
        self.in_step = in_step

    @tool
    async def refund(self, payee: str, ctx: Context) -> str:
        """Refunds an order."""
        await credit(ctx, 1)
        if self.in_step:
            return await ctx.step("pay", self.bank.pay, ctx, payee, patience_s=0)
        return await self.bank.pay(ctx, payee)

    @tool
    async def void(self, payee: str) -> str:
        """Cancels a refund."""
        await asyncio.sleep(5)
        return "voided"

    @tool
    async def fee(self, payee: str, ctx: Context) -> str:
        """Charges a fee."""
        return await self.bank.pay(ctx, payee)

    @tool(annotations={"readOnlyHint": True})
    async def look(self, payee: str) -> str:
        """Finds a refund."""
        return "unknown"

    @tool
    async def reserve(self, payee: str, ctx: Context) -> str:
        """Credits a wallet, and takes the credit back if the bank fails."""
        await credit(ctx, 1)
        try:
            return await self.bank.pay(ctx, "a")
        except TimeoutError:
            await credit(ctx, -1)
            raise

    @tool
    async def vary(self, payee: str, ctx: Context) -> str:
        """Credits another amount in each attempt."""
        await credit(ctx, 1 + len(self.bank.calls))
        return await self.bank.pay(ctx, "a")

    @tool
    async def check(self, payee: str) -> str:
        """Fails without using its key."""
        raise ValueError("no such order")


TOOLS = {"-": "void", "+": "fee", "?": "look", "r": "reserve", "v": "vary", "c": "check"}


def refund(bank, rounds, *, form="local", crash_at_call=0):
    """Let the model refund each letter of each round, unless it is in `TOOLS`.

    Return the number of credits, or that number and the error that has ended the turn.
    """

    async def script(messages, tools):
        number = sum(message["role"] == "assistant" for message in messages)
        yield "Well."
        for payee in [*rounds, ""][number]:
            yield {"name": TOOLS.get(payee, "refund"), "arguments": {"payee": payee}}

    class Assistant(Cashier):
        model = Model(script)

        @rpc(Ask, Part, durable=not form.startswith("live"))
        async def chat(self, ask, ctx):
            own = [getattr(self, name) for name in ("refund", *TOOLS.values())]
            tools = ctx.tools(agent="cashier") if form.endswith("remote") else own
            async with ctx.session("one") as session:
                async for part in self.model.talk(session, ask.text, tools=tools):
                    yield part

    async def scenario(sim):
        web = await sim.node("web", agents=[Wallets(), Cashier(bank, False)])
        await sim.node("old", agents=[Assistant(bank, form == "step")])
        async with web.stream(Ask(text="Refund."), Part, to="assistant") as parts:
            if crash_at_call:
                await sim.until(lambda: len(bank.calls) >= crash_at_call)
                await asyncio.sleep(0.5)
                sim.crash("old")
                await sim.node("new", agents=[Assistant(bank, form == "step")])
            try:
                async for _ in parts:
                    pass
            except AgentBusError as error:
                return await credit(web, 0), str(error)
        return await credit(web, 0)

    return Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("form", ["local", "remote", "step"])
@pytest.mark.parametrize("crash_at_call", [0, 3, 4])
def test_only_equal_calls_after_an_unknown_outcome_share_a_key(form, crash_at_call):
    bank = Bank(a=[TimeoutError, ConnectionError])
    assert refund(bank, "aaaba", form=form, crash_at_call=crash_at_call) == 3
    assert bank.paid == list("aab")


FORMS = ["local", "remote", "live", "live remote"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("error", "paid"), [(TimeoutError, "a"), (KeyError, "a"), (Refused, "aa"), (http_error(402), "aa")]
)
def test_only_a_refusal_or_a_4xx_status_makes_the_next_call_new_work(form, error, paid):
    bank = Bank(a=[error])
    assert refund(bank, "aa", form=form) == len(paid)
    assert bank.paid == list(paid)


@pytest.mark.parametrize("form", ["local", "remote"])
def test_conflict_in_a_retry_leaves_the_outcome_unknown(form):
    bank = Bank(a=[TimeoutError, http_error(409)])
    refund(bank, "aaa", form=form)
    assert bank.paid == ["a"]


def test_concurrent_equal_call_does_not_become_the_retry_after_a_takeover():
    bank = Bank(a=[TimeoutError])
    bank.on_call = lambda: setattr(bank, "takes_s", 0.1 if len(bank.calls) == 1 else 2)
    assert refund(bank, ["aa", "a"], crash_at_call=2) == 2
    assert bank.paid == ["a", "a"]


@pytest.mark.parametrize(("form", "crash_at_call"), [*((form, 0) for form in FORMS), ("local", 2), ("remote", 2)])
def test_retry_after_another_call_stops_the_turn(form, crash_at_call):
    bank = Bank(a=[TimeoutError])
    credited, error = refund(bank, "a+a" if crash_at_call else "a-a", form=form, crash_at_call=crash_at_call)
    assert "may have undone it" in error
    assert (credited, bank.calls.count("a")) == (1, 1)


@pytest.mark.parametrize("form", FORMS)
def test_tool_does_not_run_with_other_arguments_until_its_failed_call_has_a_result(form):
    bank = Bank(a=[TimeoutError])
    assert refund(bank, "abab", form=form) == 2
    assert bank.calls == list("aab")


@pytest.mark.parametrize("form", ["local", "remote"])
@pytest.mark.parametrize(("rounds", "credited"), [("a?a", 1), ("c-c", 0), (["ab", "ba"], 2)])
def test_read_unused_key_and_other_retry_do_not_stop_a_retry(form, rounds, credited):
    assert refund(Bank(a=[TimeoutError], b=[TimeoutError]), rounds, form=form) == credited


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("rounds", "credited", "reason"), [("rr", 0, "may have undone"), ("vv", 1, "makes a new call")]
)
def test_retry_is_compared_with_the_record_of_the_first_call(form, rounds, credited, reason):
    found, error = refund(Bank(a=[TimeoutError]), rounds, form=form)
    assert found == credited
    assert reason in error


@pytest.mark.parametrize("takes_s", [0, 0.1])
def test_concurrent_call_of_another_tool_is_not_a_compensation_after_a_takeover(takes_s):
    bank = Bank(takes_s, a=[TimeoutError])
    refund(bank, ["a-", "a"], crash_at_call=1)
    assert bank.paid == ["a"]
