"""A request with an automatic id leaves a receipt only if it has an effect, and its caller can rely on the answer."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from agentbus import Agent, Backoff, Message, on, rpc
from agentbus._lowlevel import with_request_id
from agentbus.entities import Entity, reminder
from agentbus.errors import Busy, Refused
from agentbus.messaging._requests._sent_call import SENT_CALL, ReplyEffect, SentCall

from .journal import Lines, Noted, Ring, simulated
from .test_receipts import receipt_entries

KEYS = [str(number) for number in range(24)]


class Act(Message, package="effects"):
    key: str
    action: str
    error: str


class Peek(Message, package="effects"):
    key: str


class Debit(Message, package="effects"):
    key: str
    cents: int
    refuses: bool


class Wallet(Message, package="effects"):
    cents: int
    is_paid: bool


class Actor(Entity):
    state = Lines
    runs = 0

    @rpc(Act, Lines, key="key")
    async def act(self, act, ctx):
        self.runs += 1
        match act.action:
            case "state":
                ctx.state.lines.append("changed")
            case "reminder":
                ctx.remind("bell", Ring(), after_s=60)
            case "durable" | "live":
                await ctx.publish(Noted(), durable=act.action == "durable")
            case "key":
                assert ctx.idempotency_key
            case "nested change" | "nested read":
                await ctx.request(Act(key="other", action="state" if act.action == "nested change" else ""), Lines)
            case "fallback":
                try:
                    raise ConnectionError(ctx.idempotency_key)
                except ConnectionError:
                    await ctx.request(Act(key="other", action="state"), Lines)
        if act.error:
            raise {"refusal": Refused, "outage": Busy}[act.error]("no")
        return Lines(lines=[str(self.runs)])

    @rpc(Peek, Lines, key="key", read_only=True)
    async def peek(self, _, ctx):
        return ctx.state

    @reminder(Ring)
    async def ring(self, _, ctx):
        pass


class Wallets(Entity):
    state = Wallet

    def fill(self, debit, ctx):
        pass

    @rpc(Peek, Wallet, key="key")
    async def peek(self, _, ctx):
        return ctx.state

    @rpc(Debit, Wallet, key="key")
    async def debit(self, debit, ctx):
        self.fill(debit, ctx)
        if debit.cents > ctx.state.cents and debit.refuses:
            raise Refused("not enough money")
        is_paid = debit.cents <= ctx.state.cents
        ctx.state.cents -= debit.cents if is_paid else 0
        return Wallet(cents=ctx.state.cents, is_paid=is_paid)


async def ask(web, message):
    """Send a request with an automatic id, and return its reply or its error, and the reported effect."""
    call = SentCall(is_first=False, has_one_reply=True, failed_later=lambda: None)
    before = SENT_CALL.set(call)
    try:
        return await with_request_id(web, "id").request(message, Lines, to="journal"), call.effect
    except (Refused, Busy) as error:
        return error, call.effect
    finally:
        SENT_CALL.reset(before)


@pytest.mark.parametrize("action", ["state", "reminder", "durable", "live", "key", "nested change"])
@simulated
async def test_request_with_an_effect_runs_once(sim, action):
    node = await sim.node("a", agents={"journal": Actor()})
    first = await ask(node, Act(key="k", action=action))
    assert first[1] is ReplyEffect.POSSIBLE
    assert await ask(node, Act(key="k", action=action)) == first


@simulated
async def test_repetition_gets_the_reply_of_a_handler_that_has_fallen_back(sim):
    node = await sim.node("a", agents={"journal": Actor()})
    first = await ask(node, Act(key="k", action="fallback"))
    assert await ask(node, Act(key="k", action="fallback")) == first


@pytest.mark.parametrize("action", ["", "nested read"])
@simulated
async def test_request_without_an_effect_runs_again(sim, action):
    node = await sim.node("a", agents={"journal": Actor()})
    first, second = [await ask(node, Act(key="k", action=action)) for _ in range(2)]
    assert first[1] is second[1] is ReplyEffect.NONE
    assert first[0] != second[0]


@pytest.mark.parametrize("verb", ["stream", "gather"])
@simulated
async def test_reply_that_its_sender_does_not_record_is_stored_without_an_effect(sim, verb):
    replies = []

    class Asker(Agent):
        @on(Ring, durable="asker", max_deliver=2)
        async def ask(self, _, ctx):
            if verb == "stream":
                async with ctx.stream(Act(key="k"), Lines, to="journal") as answer:
                    replies.extend([chunk async for chunk in answer])
            else:
                replies.extend(each.message for each in await ctx.gather(Act(key="k"), Lines, at_most=1))
            raise KeyError

    node = await sim.node("a", agents={"journal": Actor(), "asker": Asker()})
    await node.publish(Ring(), durable=True)
    await sim.until(lambda: len(replies) == 2)
    assert replies[0] == replies[1]


@pytest.mark.parametrize("error", ["refusal", "outage"])
@simulated
async def test_error_reports_only_the_effects_that_are_not_rolled_back(sim, error):
    node = await sim.node("a", agents={"journal": Actor()})
    actions = ["state", "durable", "key", "nested change"]
    effects = [(await ask(node, Act(key="k", action=action, error=error)))[1] for action in actions]
    assert effects == [ReplyEffect.NONE] * 2 + [ReplyEffect.POSSIBLE] * 2


@simulated
async def test_read_only_method_is_reported(sim):
    node = await sim.node("a", agents={"journal": Actor()})
    assert await ask(node, Peek(key="k")) == (Lines(), ReplyEffect.READ_ONLY)


@pytest.mark.parametrize("polls_by", ["a loop", "raising", "a refusal"])
@simulated
async def test_polling_handler_sees_the_change_and_leaves_no_receipts(sim, polls_by):
    seen = []

    class Waiter(Agent):
        @on(Ring, durable="waiter", max_deliver=30, backoff=Backoff(first_s=1, factor=1))
        async def wait(self, _, ctx):
            while True:
                try:
                    wallet = await ctx.request(Debit(key="k", refuses=True), Wallet, to="journal")
                    if polls_by == "a refusal" and not wallet.cents:
                        await ctx.request(Debit(key="k", cents=1000, refuses=True), Wallet, to="journal")
                except Refused as error:
                    raise ConnectionError("not yet") from error
                if wallet.cents:
                    seen.append(wallet.cents)
                    return
                if polls_by == "raising":
                    raise ConnectionError("not yet")
                await asyncio.sleep(1)

    node = await sim.node("a", agents={"journal": Wallets(), "waiter": Waiter()})
    await node.publish(Ring(), durable=True)
    await sim.sleep(4)
    await node.request(Debit(key="k", cents=-5), Wallet)
    await sim.until(lambda: seen == [5])
    assert not await receipt_entries(node)


async def pay(web, key, refuses, timeout_s=30):
    """Return whether the wallet has paid. If not, the caller would charge a card."""
    try:
        debit = Debit(key=key, cents=9, refuses=refuses)
        return (await with_request_id(web, "order").request(debit, Wallet, to="journal", timeout_s=timeout_s)).is_paid
    except Refused:
        return False


async def balances(web):
    replies = await asyncio.gather(*(web.request(Debit(key=key), Wallet, timeout_s=30) for key in KEYS))
    return [each.cents for each in replies]


async def two_copies(sim, create=Wallets):
    for name in "ab":
        await sim.node(name, agents={"journal": create()})
    await sim.sleep(3)
    return await sim.node("web")


async def top_up_and_wake(sim, web):
    """Fill the wallets while a copy is frozen, and then let the requests in its socket reach the holder."""
    for key in KEYS:
        await web.request(Debit(key=key, cents=-10), Wallet, to="journal", id="top-up", timeout_s=30)
    sim.resume("a")
    await sim.sleep(5)


@pytest.mark.slow
@pytest.mark.parametrize("refuses", [False, True])
@simulated
async def test_frozen_first_attempt_does_not_pay_after_its_resend_was_declined(sim, refuses):
    declined = []

    class Billing(Agent):
        @on(Peek, durable="billing", concurrency=len(KEYS))
        async def bill(self, order, ctx):
            with suppress(Refused):
                debit = Debit(key=order.key, cents=9, refuses=refuses)
                assert not (await ctx.request(debit, Wallet, to="journal", timeout_s=120)).is_paid
            declined.append(order.key)

    web = await two_copies(sim)
    await sim.node("billing", agents=[Billing()])
    sim.pause("a")
    await asyncio.gather(*(web.publish(Peek(key=key), durable=True) for key in KEYS))
    await sim.until(lambda: len(declined) == len(KEYS))
    sim.crash("billing")  # Its cancellations are lost.
    await top_up_and_wake(sim, web)
    assert await balances(web) == [10] * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("refuses", [False, True])
@simulated
async def test_request_of_a_dead_sender_does_not_pay_after_its_repetition_was_declined(sim, refuses):
    web = await two_copies(sim)
    successor = await sim.node("successor")
    sim.pause("a")
    calls = asyncio.gather(*(pay(web, key, refuses, 120) for key in KEYS), return_exceptions=True)
    await sim.sleep(0.1)
    sim.crash("web")
    assert not any(await asyncio.gather(*(pay(successor, key, refuses) for key in KEYS)))
    await top_up_and_wake(sim, successor)
    assert await balances(successor) == [10] * len(KEYS)
    assert all(await asyncio.gather(*(pay(successor, key, refuses) for key in KEYS)))
    calls.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("refuses", [False, True])
@simulated
async def test_resend_does_not_pay_after_the_first_attempt_was_declined(sim, refuses):
    """The frozen copy has the first attempts, and their resends wait behind them. Only a second run finds money."""

    class Filling(Wallets):
        def fill(self, debit, ctx):
            if debit.cents:
                asked[ctx.key] += 1
                ctx.state.cents += 9 if asked[ctx.key] > 1 else 0
                ctx.state.is_paid = asked[ctx.key] > 1

    async def is_paid(key):
        return (await web.request(Peek(key=key), Wallet)).is_paid

    asked = Counter()
    web = await two_copies(sim, Filling)
    sim.pause("a")
    paying = asyncio.gather(*(pay(web, key, refuses) for key in KEYS))
    await sim.sleep(2.9)
    sim.resume("a")
    replies = await paying
    await sim.sleep(5)
    assert [await is_paid(key) for key in KEYS] == replies
    assert any(replies)
