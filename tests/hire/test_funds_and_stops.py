"""A seller is paid when the buyer's money runs out, when a node stops, and on a slow line."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Node, rpc
from agentbus.errors import AgentBusError, DeadlineExceeded, EscrowRefused
from agentbus.hire import EscrowPayments, hire, listings, priced
from agentbus.market import EscrowClient, EscrowLedger, Reason
from agentbus.testing import Simulation

from .market import WithAccount, Word, Words, cost, fund, market, read, shop
from .test_tabs import Slow, earned, offer, simulated


@pytest.mark.parametrize(("callers", "credit"), [(1, 20_000), (5, 20_000), (5, 30)])
def test_tab_stops_at_the_balance_and_continues_after_a_deposit(callers, credit):
    async def buy_all(tab):
        for count in range(100):
            try:
                await tab.request(Word(), Word)
            except EscrowRefused:
                return count
        return 100

    async def scenario(sim):
        bank, buyer = await market(sim, shop(call=7, part=0, byte=0, credit=credit), funds=100)
        async with hire(buyer, await offer(buyer, Word), limit=50_000) as tab:
            assert sum(await asyncio.gather(*(buy_all(tab) for _ in range(callers)))) == 14
            await EscrowClient(bank).transfer("deposit", "bank", "buyer", 19)
            assert await buy_all(tab) == 3
        assert tab.paid == 119 == await earned(bank)

    Simulation(seed=1).run(scenario)


@simulated
async def test_calls_beyond_the_balance_cause_no_work(sim):
    seller = Slow()
    _, buyer = await market(sim, seller, funds=120)
    async with hire(buyer, await offer(buyer, Word), limit=10**6) as tab:
        ends = await asyncio.gather(*(tab.request(Word(), Word) for _ in range(6)), return_exceptions=True)
    assert [end.reason for end in ends[2:]] == [Reason.OVERDRAFT] * 4
    assert (tab.paid, seller.started) == (100, 2)


@simulated
async def test_stream_ends_with_the_last_part_that_the_balance_covers(sim):
    bank, buyer = await market(sim, funds=cost(3) + 1)
    async with hire(buyer, await offer(buyer), limit=10**6) as tab:
        with pytest.raises(EscrowRefused, match=f"costs {cost(4) - cost(3)} ticks, but .* has only 1 left"):
            await read(tab, Words(count=9))
    assert await earned(bank) == cost(3)


@simulated
async def test_reply_that_exceeds_the_balance_stops_further_work_until_a_deposit(sim):
    started = []

    class Writer(WithAccount):
        @rpc(Word, Word)
        @priced(byte=10)
        async def echo(self, word, ctx):
            started.append(word)
            return word

    bank, buyer = await market(sim, Writer(), funds=30)
    async with hire(buyer, await offer(buyer, Word), limit=1000) as tab:
        for _ in range(3):
            with pytest.raises(EscrowRefused):
                await tab.request(Word(text="long"), Word)
        assert len(started) == 1
        await EscrowClient(bank).transfer("deposit", "bank", "buyer", 100)
        assert (await tab.request(Word(text="long"), Word)).text == "long"


@pytest.mark.parametrize("left", [0, 10], ids=["before the call", "before the part"])
def test_wait_for_the_balance_ends_with_the_timeout_of_the_call(left):
    async def scenario(sim):
        bank, buyer = await market(sim, funds=cost(1) + left)
        async with hire(buyer, await offer(buyer, Word), limit=1000) as tab:
            await tab.request(Word(text="xxxx"), Word)
            sim.freeze("bank")
            with pytest.raises(DeadlineExceeded, match="Check the ledger"):
                await asyncio.wait_for(tab.request(Word(text="xxxx"), Word, timeout_s=2), 2.5)
            sim.thaw("bank")
        assert await earned(bank) == cost(1)

    Simulation(seed=1).run(scenario)


@simulated
async def test_payment_method_that_makes_its_own_deposits_may_exceed_the_balance(sim):
    class Depositing(EscrowPayments):
        async def pay(self, speaker, tab, previous, total):
            await EscrowClient(bank).transfer(f"deposit-{total}", "bank", "buyer", total - previous.total)
            return await super().pay(speaker, tab, previous, total)

    bank, buyer = await market(sim, funds=1)
    async with hire(buyer, await offer(buyer), limit=1000, payments=Depositing()) as tab:
        await read(tab, Words(count=3))
    assert await earned(bank) == cost(3)


@simulated
async def test_stream_uses_a_deposit_and_loses_no_part_to_a_cancelled_read(sim):
    bank, buyer = await market(sim, funds=cost(1))
    async with hire(buyer, await offer(buyer), limit=10**6) as tab, tab.stream(Words(count=4), Word) as answer:
        await anext(answer)
        await EscrowClient(bank).transfer("deposit", "bank", "buyer", 1000)
        sim.uplink("buyer", delay_s=(0.2, 0.2))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(answer), 0.1)
        assert len([part async for part in answer]) == 3
    assert await earned(bank) == cost(4)


@simulated
async def test_money_that_backs_a_tab_cannot_be_spent_elsewhere(sim):
    bank, buyer = await market(sim, funds=100)
    async with hire(buyer, await offer(buyer), limit=1000) as tab:
        await read(tab, Words(count=5))
        with pytest.raises(EscrowRefused, match="has 10 of 40"):
            await EscrowClient(buyer).transfer("rent", "buyer", "bank", 40)
    assert await earned(bank) == cost(5)


@simulated
async def test_issuer_needs_no_balance(sim):
    bank, _ = await market(sim)
    async with hire(bank, await offer(bank), limit=1000) as tab:
        await read(tab, Words(count=2))
    assert await earned(bank) == cost(2)


@pytest.mark.parametrize("round_trip_s", [0.0, 0.6, 1.2])
@pytest.mark.parametrize("stopped", ["store", "buyer"])
def test_small_debt_is_paid_at_a_graceful_stop(stopped, round_trip_s):
    async def scenario(sim):
        bank, buyer = await market(sim)
        async with hire(buyer, await offer(buyer), limit=1000) as tab:
            await read(tab, Words(count=2))
            sim.uplink("buyer", delay_s=(round_trip_s, round_trip_s))
            assert await earned(bank) == 0
            await sim.stop(stopped)
            await sim.sleep(8)
            assert tab.paid == cost(2) == await earned(bank)

    Simulation(seed=1).run(scenario)


@simulated
async def test_handler_that_a_stop_cancels_pays_its_debt(sim):
    class Reseller(WithAccount):
        @rpc(Word, Words)
        async def resell(self, word, ctx):
            async with hire(ctx, await offer(ctx), limit=1000) as tab:
                await read(tab, Words(count=2))
                await asyncio.Event().wait()

    bank, buyer = await market(sim)
    await sim.node("middle", agents=[Reseller()])
    await EscrowClient(bank).transfer("stock", "bank", "reseller", 1000)
    call = asyncio.create_task(buyer.request(Word(), Words, to="reseller", timeout_s=60))
    await sim.sleep(2)
    await sim.stop("middle")
    with suppress(AgentBusError):
        await call
    assert await earned(bank) == cost(2)


async def test_stop_pays_a_tab_of_another_event_loop():
    async def buy():
        (listing,) = await listings(buyer, Words, to="shop")
        async with hire(buyer, listing, limit=1000) as tab:
            await read(tab, Words(count=2))
            await buyer.stop()

    async with (
        Node("memory://stop", name="bank", agents=[EscrowLedger(issuer="bank")]) as bank,
        Node("memory://stop", agents={"shop": shop()}),
        Node("memory://stop", name="buyer") as buyer,
    ):
        await fund(bank, buyer)
        await asyncio.to_thread(asyncio.run, buy())
        assert await earned(bank) == cost(2)


@pytest.mark.slow
@pytest.mark.parametrize(("distant", "round_trip_s"), [("buyer", 0.6), ("buyer", 1.2), ("store", 0.6), ("bank", 0.6)])
def test_payments_work_on_a_slow_line(distant, round_trip_s):
    async def scenario(sim):
        bank, buyer = await market(sim, shop(credit=60))
        listing = await offer(buyer)
        sim.uplink(distant, delay_s=(round_trip_s, round_trip_s))
        async with hire(buyer, listing, limit=1000) as tab:
            assert await read(tab, Words(count=8)) == 8
        assert await earned(bank) == cost(8)

    Simulation(seed=1).run(scenario)
