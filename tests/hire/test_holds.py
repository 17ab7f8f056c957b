"""A hold backs each tab, so a seller is paid although its buyer has other tabs, or dies."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from agentbus.errors import AgentBusError, EscrowRefused
from agentbus.hire import hire, listings
from agentbus.market import EscrowClient, audit
from agentbus.market.escrow._statement import read_statement
from agentbus.testing import Simulation

from .market import Word, Words, cost, market, read, shop
from .test_tabs import earned, offer, simulated


def flat(credit=20_000):
    return shop(call=7, part=0, byte=0, credit=credit)


async def buy_all(tab):
    calls = 0
    with suppress(EscrowRefused):
        while True:
            await tab.request(Word(), Word)
            calls += 1
    return calls


async def abandoned_tab(sim, buyer, kind, work):
    """Run `work` on a tab, and kill the buyer while the tab is open."""
    done = asyncio.Event()

    async def buy():
        with suppress(AgentBusError):
            async with hire(buyer, await offer(buyer, kind), limit=10**6) as tab:
                await work(tab)
                done.set()
                await asyncio.Event().wait()

    task = asyncio.create_task(buy())
    await done.wait()
    await sim.sleep(0.01)
    sim.crash("buyer")
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("at_once", [False, True], ids=["one after the other", "at once"])
def test_tabs_that_share_an_account_spend_all_of_it_and_pay_for_all_work(at_once):
    async def scenario(sim):
        bank, buyer = await market(sim, flat(), funds=700)
        await sim.node("other", agents={"rival": flat()})
        async with AsyncExitStack() as stack:
            tabs = []
            for name in ("shop", "rival"):
                (listing,) = await listings(buyer, Word, to=name)
                tabs.append(await stack.enter_async_context(hire(buyer, listing, limit=700)))
                await tabs[-1].request(Word(), Word)
            calls = await asyncio.gather(*map(buy_all, tabs)) if at_once else [await buy_all(tab) for tab in tabs]
        assert [await EscrowClient(bank).balance(name) for name in ("shop", "rival")] == [7 + 7 * n for n in calls]
        assert sum(calls) == 98
        assert at_once or calls == [98, 0]  # The idle tab gives up its slice.
        assert (await audit(bank)).sound

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("ending", ["idle tab", "seller stops", "ledger is down"])
def test_seller_collects_the_bill_of_a_killed_buyer_and_releases_the_rest(ending):
    async def scenario(sim):
        bank, buyer = await market(sim, shop(credit=20_000), funds=10_000)
        await abandoned_tab(sim, buyer, Words, lambda tab: read(tab, Words(count=200)))
        assert await earned(bank) == 0
        if ending == "seller stops":
            await sim.stop("store")
        elif ending == "ledger is down":
            await sim.stop("bank")
            await sim.sleep(700)
            bank = await sim.restart("bank")
            await sim.sleep(60)
        else:
            await sim.sleep(610)
        got = await earned(bank)
        assert 0.99 * cost(200) <= got <= cost(200)
        statement = await read_statement(bank, "escrow", "buyer")
        assert (statement.balance, statement.held) == (10_000 - got, 0)
        assert (await audit(bank)).sound

    Simulation(seed=1).run(scenario)


@simulated
async def test_debt_of_a_killed_buyer_does_not_block_its_next_start(sim):
    bank, buyer = await market(sim, shop(credit=200))
    await abandoned_tab(sim, buyer, Words, lambda tab: read(tab, Words(count=7)))
    buyer = await sim.restart("buyer")
    async with hire(buyer, await offer(buyer), limit=1000) as tab:
        assert await read(tab, Words(count=1, size=90)) == 1
    assert await earned(bank) == cost(7) + tab.paid


@simulated
async def test_buyer_refunds_the_hold_that_its_statement_names_after_both_sides_were_killed(sim):
    bank, buyer = await market(sim, funds=1000)
    await abandoned_tab(sim, buyer, Word, lambda tab: tab.request(Word(), Word))
    sim.crash("store")
    buyer = await sim.restart("buyer")
    line = (await read_statement(buyer, "escrow", "buyer")).statement[-1]
    await EscrowClient(buyer).refund("back", line.transaction)
    assert (line.kind, await EscrowClient(bank).balance("buyer")) == ("reserve", 1000)


@simulated
async def test_paused_reader_extends_the_hold_for_the_parts_that_wait(sim):
    _, buyer = await market(sim, shop(credit=100), funds=cost(20))
    async with hire(buyer, await offer(buyer), limit=10**6) as tab, tab.stream(Words(count=20), Word) as answer:
        await sim.sleep(90)
        assert len([part async for part in answer]) == 20
