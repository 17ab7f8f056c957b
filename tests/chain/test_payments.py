"""The contract `tabs`, `ChainPayments`, and `agentbus chain reclaim`."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from agentbus import Agent, Message, Node, Refused, rpc
from agentbus.chain import Chain, ChainPayments, _client, _payments, _settlement, _signed_totals, reclaim
from agentbus.chain._payment_channels import TabsContract, _id, _release
from agentbus.cli import main
from agentbus.errors import AgentBusError, Busy, ChainFailed, ChainUnavailable, ConfigurationError, DeadlineExceeded
from agentbus.hire import Outcome, Payment, Provider, _job_runner, _seller, _tab, compute, hire, listings, priced
from harness.folders import copy_folder
from harness.waiting import until


class Echo(Message, package="tests.chain"):
    text: str = ""


class Shop(Agent):
    def __init__(self, payments):
        self.payments, self.calls = payments, 0

    @rpc(Echo, Echo)
    @priced(call=10, credit=20)
    async def echo(self, asked, ctx):
        self.calls += 1
        return asked


class Lender(Shop):
    @rpc(Echo, Echo)
    @priced(call=10, credit=10_000)
    async def echo(self, asked, ctx):
        return asked


class Copier(Provider):
    async def execute(self, program, chunk, fuel, memory, ctx):
        return Outcome(chunk)


@dataclass
class Market:
    buyer: Chain
    seller: Chain
    address: str
    folder: Path

    @asynccontextmanager
    async def open(self, **options):
        shop = Shop(ChainPayments(self.seller, self.address, folder=self.folder, **options))
        async with Node("memory://", agents=[shop]) as node:
            yield shop, node, (await listings(node, Echo, to="shop"))[0]

    def lender(self, url, chain=None):
        shop = Lender(ChainPayments(chain or self.seller, self.address, folder=self.folder))
        return Node(url, agents={"shop": shop}, drain_s=60)

    @asynccontextmanager
    async def tab(self, url, calls):
        async with Node(url, name="anna") as node:
            [listing] = await listings(node, Echo, to="shop")
            async with hire(node, listing, limit=1000, payments=ChainPayments(self.buyer, self.address)) as tab:
                for _ in range(calls):
                    await tab.request(Echo(), Echo)
                yield tab

    def files(self):
        return sorted(path.suffix for path in self.folder.glob("*/[0-9a-f]*"))

    async def tabs(self):
        """Return the amount and the collected total of each tab."""
        contract = TabsContract(self.buyer, self.address)
        states = [await contract.state(name) for name in await contract.names(self.buyer.address)]
        return [(state.amount, state.collected) for state in states]


@pytest.fixture
async def market(evm, tmp_path, monkeypatch):
    monkeypatch.setattr(_seller, "STOP_WAIT_S", 30.0)
    monkeypatch.setattr(_settlement, "STOP_S", 30.0)
    monkeypatch.setattr(_settlement, "FINAL_S", 0.0)
    buyer, seller = evm.client(tmp_path / "buyer"), evm.client(tmp_path / "seller")
    address = await seller.deploy("tabs")
    evm.sent.clear()
    return Market(buyer, seller, address, tmp_path / "totals")


async def settled(evm, market, transactions):
    await until(lambda: len(set(evm.sent)) == transactions and not market.files())
    assert await market.buyer.balance(market.address) == 0


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("calls", "transactions"), [(20, 3), (0, 2), (100, 2)])
async def test_the_seller_collects_the_total_and_releases_the_rest(evm, market, calls, transactions):
    async with market.open(tick_wei=7) as (_, node, listing):
        payments = ChainPayments(market.buyer, market.address, tick_wei=7)
        async with hire(node, listing, limit=1000, payments=payments) as tab:
            for _ in range(calls):
                await tab.request(Echo(), Echo)
            assert await market.buyer.balance(market.address) == 7000
        await settled(evm, market, transactions)
    assert await market.tabs() == [(70 * calls, 70 * calls)]
    assert sum(evm.gas()) <= 300_000


async def test_the_seller_collects_from_a_buyer_that_has_vanished(evm, market, monkeypatch):
    async with (
        market.open() as (shop, node, listing),
        hire(node, listing, limit=1000, payments=ChainPayments(market.buyer, market.address)) as tab,
    ):
        await tab.request(Echo(), Echo)
        await until(lambda: ".json" in market.files())
        replica = ChainPayments(market.seller, market.address, folder=market.folder)
        await replica.payee(shop.__seller__._ctx)
        await replica.recover(shop.__seller__._ctx)
        assert len(evm.sent) == 1, "another process of the seller must not settle a tab that is in use"
        monkeypatch.setattr(_seller, "LAPSE_S", 0.0)
        await shop.__seller__.sweep()
        await settled(evm, market, 3)
    assert await market.tabs() == [(10, 10)]


async def test_the_seller_releases_the_tab_of_a_buyer_that_vanished_before_its_first_call(evm, market, monkeypatch):
    payments = ChainPayments(market.buyer, market.address)
    async with market.open() as (shop, node, listing), hire(node, listing, limit=1000, payments=payments):
        await until(lambda: shop.payments._tabs.served)
        monkeypatch.setattr(_seller, "LAPSE_S", 0.0)
        await shop.__seller__.sweep()
        await settled(evm, market, 2)


@pytest.mark.slow
async def test_a_total_survives_a_full_disk_and_an_unavailable_chain(evm, market, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    payments = ChainPayments(market.buyer, market.address)
    async with market.open() as (shop, node, listing), hire(node, listing, limit=1000, payments=payments) as tab:
        await until(lambda: shop.payments._tabs.served)
        monkeypatch.setattr(_signed_totals, "replace_file", full)
        await tab.request(Echo(), Echo)
        seller, terms = shop.__seller__, tab._current.terms
        await until(lambda: seller.find(terms.buyer, terms.id).counted.total == 10)
        await until(lambda: tab._current.failure)
        assert (tab.paid, tab.unconfirmed) == (0, 10)
        evm.away = True
        await seller.stop()
        evm.away = False
        await seller.recover()
        await settled(evm, market, 3)
    assert await market.tabs() == [(10, 10)]


@pytest.mark.slow
async def test_a_settlement_that_a_reorganization_undoes_is_repeated(evm, market, url, monkeypatch):
    monkeypatch.setattr(_settlement, "FINAL_S", 900.0)
    async with market.lender(url), market.tab(url, 4):
        before = evm.tester.take_snapshot()
    assert await market.tabs() == [(40, 40)]
    evm.tester.revert_to_snapshot(before)
    assert await market.tabs() == [(1000, 0)]
    async with market.lender(url):
        await until(lambda: len(evm.sent) == 5)
    assert (await market.tabs(), market.files()) == ([(40, 40)], [".json", ".lock", ".tab"])
    monkeypatch.setattr(_settlement, "FINAL_S", 0.0)
    async with market.lender(url):
        await until(lambda: not market.files())


@pytest.mark.slow
async def test_a_transaction_that_an_earlier_process_has_sent_is_no_failure(evm, market, url, monkeypatch):
    send, errors = TabsContract.send, []

    async def twice(*arguments, **options):
        await send(*arguments, **options)
        await send(*arguments, **options)

    monkeypatch.setattr(_settlement, "error_text", errors.append)
    async with market.lender(url):
        async with market.tab(url, 4):
            monkeypatch.setattr(TabsContract, "send", twice)
        await settled(evm, market, 3)
    assert (await market.tabs(), errors) == ([(40, 40)], [])


async def test_the_seller_needs_time_and_coins_to_settle_all_its_tabs(evm, market, monkeypatch):
    with pytest.raises(ConfigurationError, match="too short"):
        ChainPayments(market.buyer, market.address, lasts_s=120)
    monkeypatch.setattr(_payments, "SETTLE_S", 100_000)
    payments = ChainPayments(market.buyer, market.address)
    async with market.open() as (shop, node, listing), hire(node, listing, limit=1000, payments=payments) as first:
        await first.request(Echo(), Echo)
        with pytest.raises(Refused, match="needs 100135 s") as raised:
            async with hire(node, listing, limit=1000, payments=payments):
                pass
        assert (raised.value.reason, len(evm.sent)) == ("crowded", 1), "nothing is locked for a refused tab"
        monkeypatch.setattr(_payments, "SETTLE_GAS", 10**20)
        with pytest.raises(Busy, match="cannot use the chain"):
            await shop.payments.accept(shop.__seller__._ctx, first._current.terms)
    assert shop.calls == 1


async def test_tabs_that_are_opened_at_once_are_refused_before_they_lock_coins(evm, market):
    async def buy(lasts_s):
        payments = ChainPayments(market.buyer, market.address, lasts_s=lasts_s)
        try:
            async with hire(node, listing, limit=1000, payments=payments) as tab:
                await tab.request(Echo(), Echo)
        except Refused as error:
            return error.reason, error.retryable

    async with market.open(reserve_s=1000) as (_, node, listing):
        outcomes = await asyncio.gather(buy(1001), buy(1040), buy(1040))
    assert set(outcomes) == {("terms", False), None, ("crowded", True)}
    assert await market.tabs() == [(10, 10)]


@pytest.mark.slow
async def test_a_seller_that_has_missed_the_expiry_acknowledges_nothing(evm, market, url, monkeypatch):
    monkeypatch.setattr(_settlement, "CLOCK_S", 0.0)
    async with market.lender(url) as store, AsyncExitStack() as block:
        tab = await block.enter_async_context(market.tab(url, 4))
        evm.mine(later_s=90_000)
        await reclaim(market.buyer, market.address)
        await store.cells["shop"].agent.__seller__.recover()
        with pytest.raises(Refused, match="40 ticks") as raised:
            await block.aclose()
    assert (raised.value.reason, tab.paid, await market.tabs()) == ("settled", 0, [(0, 0)])


async def test_a_job_names_the_buyers_own_failure(evm, market, url, tmp_path, monkeypatch):
    monkeypatch.setattr(_job_runner, "ABSENT_S", 0.0)
    monkeypatch.setattr(_job_runner, "STRIKES", 0)
    providers = {name: Copier(10, payments=ChainPayments(market.seller, market.address)) for name in ("ada", "bob")}
    poor = evm.client(tmp_path / "poor", coins=0)
    async with Node(url, agents=providers, content=tmp_path / "content") as node:
        run = partial(compute, node, await node.content.put(b"a program"), [b"a"], limit=100, providers=providers)
        with pytest.raises(ChainFailed, match="no coins") as raised:
            await run(payments=ChainPayments(poor, market.address))
        assert (raised.value.results, raised.value.unchecked) == ({}, {})
        with pytest.raises(ConfigurationError, match="tick_wei"):
            await run(payments=ChainPayments(market.buyer, market.address, tick_wei=2))
        evm.away = True
        with pytest.raises(ChainUnavailable):
            await run(payments=ChainPayments(market.buyer, market.address))


async def test_a_buyer_that_burns_gas_costs_the_seller_one_cheap_transaction(evm, market):
    contract = TabsContract(market.buyer, market.address)
    call = contract._contract.encode_abi("open", (_id("tab"), market.seller.address, 3600))
    # The constructor makes this call with its coins. The account's code is then one invalid instruction.
    code = f"0x6064602c5f395f5f60645f3473{market.address[2:]}5af15060fe5f5360015ff3{call[2:]}"
    buyer = (await market.buyer._send({"data": code, "value": 100}))["contractAddress"]
    assert await market.buyer.balance(market.address) == 100
    async with market.open():
        [folder] = market.folder.iterdir()
    (folder / f"{contract.name(buyer, 'tab').hex()}.lock").touch()
    async with market.open():
        await until(lambda: not market.files())
    assert evm.gas()[1:] == [pytest.approx(100_000, abs=5000)]


@pytest.mark.slow
async def test_a_restarted_seller_collects_the_totals_in_its_folder(evm, market, monkeypatch):
    monkeypatch.setattr(_settlement, "ORPHAN_S", 0.0)
    payments = ChainPayments(market.buyer, market.address)
    async with market.open() as (_, node, listing), hire(node, listing, limit=1000, payments=payments) as tab:
        await tab.request(Echo(), Echo)
        await until(lambda: ".json" in market.files())
        crashed = copy_folder(market.folder, market.folder.with_name("crashed"))
        evm.away = True
    assert market.files() == [".json", ".lock", ".tab"]
    evm.away, market.folder = False, crashed
    async with market.open():
        await settled(evm, market, 3)
    assert await market.tabs() == [(10, 10)]


@pytest.mark.slow
async def test_a_stopping_seller_is_paid_and_settles_all_tabs(evm, market, url):
    async with market.lender(url) as store, market.tab(url, 4) as first, market.tab(url, 2) as second:
        await store.stop()
        assert await market.tabs() == [(40, 40), (20, 20)]
    assert (first.paid, second.paid, market.files()) == (40, 20, [])


@pytest.mark.slow
async def test_a_stopping_seller_releases_nothing_if_its_collect_is_lost(evm, market, url, monkeypatch):
    async with market.lender(url) as old, market.tab(url, 4) as tab:
        with monkeypatch.context() as patch:
            patch.setattr(_settlement, "STOP_S", 0.3)
            patch.setattr(_settlement.TabsContract, "collect", lambda *_, **__: asyncio.sleep(0))  # It never runs.
            await old.stop()
        assert await market.tabs() == [(1000, 0)]
        async with market.lender(url):
            await tab._close()
            await settled(evm, market, 3)
    assert (tab.paid, await market.tabs()) == (40, [(40, 40)])


@pytest.mark.slow
async def test_a_restarted_seller_acknowledges_a_tab_from_its_folder(evm, market, url, monkeypatch):
    monkeypatch.setattr(_seller.Seller, "_receive_last_payments", lambda *_: asyncio.sleep(0))  # The buyer is away.
    async with market.lender(url) as old, market.tab(url, 4) as tab:
        await old.stop()
        assert (tab.paid, await market.tabs()) == (0, [(1000, 0)])
        async with market.lender(url):
            await tab.request(Echo(), Echo)
            await until(lambda: tab.paid == 40)
            await tab._close()
            await settled(evm, market, 6)
    assert (tab.paid, await market.tabs()) == (50, [(40, 40), (10, 10)])


async def test_a_total_that_is_not_acknowledged_is_not_paid(market, url, monkeypatch):
    monkeypatch.setattr(_seller.Seller, "_receive_last_payments", lambda *_: asyncio.sleep(0))
    monkeypatch.setattr(_tab, "RELEASE_S", 0.1)
    monkeypatch.setattr(_tab, "CLOSE_S", 0.2)
    with pytest.raises(DeadlineExceeded, match="a payment of 40 ticks"):
        async with market.lender(url) as store, market.tab(url, 4) as tab:
            await store.stop()
    assert (tab.paid, tab.unconfirmed) == (0, 40)


@pytest.mark.slow
async def test_the_last_total_is_repeated_until_the_seller_is_back(evm, market, url, monkeypatch):
    monkeypatch.setattr(_seller.Seller, "_receive_last_payments", lambda *_: asyncio.sleep(0))
    async with market.lender(url) as old, market.tab(url, 4) as tab:
        await old.stop()
        closing = asyncio.create_task(tab._close())
        await until(lambda: tab._current.failure)
        async with market.lender(url):
            await closing
    assert (tab.paid, await market.tabs()) == (40, [(40, 40)])


@pytest.mark.slow
async def test_each_machine_of_a_seller_is_paid_to_its_own_key(evm, market, url, tmp_path):
    other = evm.client(tmp_path / "other")
    async with market.lender(url), market.lender(url, other), market.tab(url, 10) as tab:
        pass
    assert tab.paid == 100 == sum(collected for _, collected in await market.tabs())
    assert await market.buyer.balance(market.address) == 0


async def test_coins_that_are_locked_after_a_cancellation_are_released(evm, market, url):
    async def buy():
        async with market.tab(url, 0):
            pass

    evm.faults["eth_sendRawTransaction"] = ["forgotten"]
    async with market.lender(url) as store:
        buying = asyncio.create_task(buy())
        await until(lambda: evm.sent)
        buying.cancel()
        await asyncio.wait([buying])
        evm.answer("eth_sendRawTransaction", evm.sent[:1])
        assert await market.buyer.balance(market.address) == 1000
        await store.stop()
    async with market.lender(url):
        await settled(evm, market, 2)


@pytest.mark.extended
async def test_a_job_that_costs_its_whole_limit_never_locks_more(evm, market, url, tmp_path):
    chains = {name: evm.client(tmp_path / name) for name in ("ada", "bob", "cleo")}
    providers = {name: Copier(10, payments=ChainPayments(own, market.address)) for name, own in chains.items()}
    chunks, contract = [b"%d" % number for number in range(6)], TabsContract(market.buyer, market.address)

    class Watched(ChainPayments):
        async def open(self, speaker, tab):
            payer = await super().open(speaker, tab)
            assert sum(amount for amount, _ in await market.tabs()) <= 120
            return payer

    async with Node(url, agents=providers, content=tmp_path / "content") as node:
        program, payments = await node.content.put(b"a program"), Watched(market.buyer, market.address)
        job = await compute(node, program, chunks, limit=120, check="all", providers=providers, payments=payments)
    assert (job.results, job.paid, await market.buyer.balance(market.address)) == (chunks, 120, 0)
    assert len(await contract.names(market.buyer.address)) > len(providers)


@pytest.mark.parametrize("fault", ["no such tab for the seller", "Lock the whole limit", "expires in", "does not show"])
async def test_the_seller_checks_the_tab_before_any_work(market, monkeypatch, fault):
    monkeypatch.setattr(_payments, "LAG_S", 0.0)
    monkeypatch.setattr(_settlement, "STOP_S", 0.0)

    class Cheating(ChainPayments):
        async def _propose(self, listing, limit):
            return market.buyer.address, 86_400

        async def open(self, speaker, tab):
            changes = {
                "no such tab for the seller": {"payee": replace(tab.payee, account=market.buyer.address)},
                "Lock the whole limit": {"limit": 999},
                "does not show": {"id": "another"},
            }
            return await super().open(speaker, replace(tab, **changes.get(fault, {})))

    payments = Cheating(market.buyer, market.address, lasts_s=3000 if fault == "expires in" else 86_400)
    async with (
        market.open(reserve_s=40_000) as (shop, node, listing),
        hire(node, listing, limit=1000, payments=payments) as tab,
    ):
        with pytest.raises(Busy if fault == "does not show" else Refused, match=fault):
            await tab.request(Echo(), Echo)
    assert shop.calls == 0


async def test_a_tab_works_when_the_lagging_endpoint_of_the_seller_has_caught_up(evm, market, monkeypatch):
    monkeypatch.setattr(_payments, "LAG_S", 0.0)
    payments = ChainPayments(market.buyer, market.address)
    async with market.open() as (_, node, listing):
        evm.patch["eth_call"] = lambda result: "0x" + "0" * (len(result) - 2)
        async with hire(node, listing, limit=1000, payments=payments) as tab:
            with pytest.raises(Busy, match="seller's endpoint"):
                await tab.request(Echo(), Echo)
            evm.patch.clear()
            await tab.request(Echo(), Echo)
    assert tab.paid == 10


async def test_the_opening_of_an_abandoned_tab_is_cancelled_instead_of_sent_again(evm, market):
    contract = TabsContract(market.buyer, market.address)
    market.buyer.timeout_s, evm.faults["eth_sendRawTransaction"] = 0.001, ["request lost"]
    with pytest.raises(ChainUnavailable, match=r"503.* is cancelled before the next"):
        await contract.open("abandoned", market.seller.address, 1000, 86_400)
    market.buyer.timeout_s = 60
    await contract.open("wanted", market.seller.address, 7, 86_400)
    assert await market.buyer.balance(market.address) == 7


async def test_the_seller_stops_early_and_counts_only_totals_that_it_can_collect(market):
    payments = ChainPayments(market.buyer, market.address, lasts_s=4000)
    async with market.open() as (shop, node, listing), hire(node, listing, limit=1000, payments=payments) as tab:
        await tab.request(Echo(), Echo)
        terms, ctx, counted = tab._current.terms, shop.__seller__._ctx, Payment(1, 10)
        assert shop.__seller__.find(terms.buyer, terms.id).expires_s - asyncio.get_running_loop().time() <= 3000
        good = await payments.pay(node, terms, counted, 20)
        for bad in (
            replace(good, total=30),
            replace(good, proof=b"short"),
            replace(good, proof=bytes(65)),
            await payments.pay(node, terms, counted, 1001),
            await payments.pay(node, terms, counted, 5),
            await payments.pay(node, replace(terms, id="another"), counted, 20),
            await shop.payments.pay(node, terms, counted, 20),
        ):
            assert await shop.payments.verify(ctx, terms, counted, bad) == counted
        assert await shop.payments.verify(ctx, terms, counted, good) == good


async def test_both_sides_must_agree_and_have_coins(evm, market, tmp_path):
    poor = evm.client(tmp_path / "poor", coins=0)
    async with market.open() as (_, node, listing):
        for payments, error, text in [
            (ChainPayments(market.buyer, market.address, tick_wei=2), ConfigurationError, "tick_wei"),
            (ChainPayments(market.buyer, market.buyer.address), ConfigurationError, "no contract"),
            (ChainPayments(poor, market.address), ChainFailed, "no coins"),
            (None, ConfigurationError, "is paid on ledger 'chain-"),
        ]:
            with pytest.raises(error, match=text):
                async with hire(node, listing, limit=1000, payments=payments):
                    pass
    with pytest.raises(AgentBusError, match="no coins"):
        async with replace(market, seller=poor).open():
            pass
    assert not evm.sent


async def test_the_contract_pays_each_total_once_and_only_to_the_seller(market):
    buyer, seller = TabsContract(market.buyer, market.address), TabsContract(market.seller, market.address)
    await seller.open("tab", market.buyer.address, 1, 3600)  # A stranger cannot take the name first.
    await buyer.open("tab", market.seller.address, 100, 3600)
    name, chain_id = buyer.name(market.buyer.address, "tab"), await market.buyer.id()

    def signed(total, chain_id=chain_id, by=market.buyer):
        return name, total, by._key.sign(buyer.digest(chain_id, name, total))

    await seller.collect(*signed(30))
    for reason, attempt in [
        ("cannot be collected", lambda: seller.collect(*signed(30))),
        ("cannot be collected", lambda: seller.collect(*signed(101))),
        ("has not signed", lambda: seller.collect(*signed(40, chain_id=1))),
        ("has not signed", lambda: seller.collect(*signed(40, by=market.seller))),
        ("only the seller", lambda: buyer.collect(*signed(40))),
        ("before its expiry", lambda: buyer.send("release", name)),
        ("exists", lambda: buyer.open("tab", market.seller.address, 100, 3600)),
    ]:
        with pytest.raises(ChainFailed, match=reason):
            await attempt()
    await seller.collect(*signed(50))
    assert await market.buyer.balance(market.address) == 51


@pytest.mark.slow
async def test_reclaim_takes_back_only_expired_tabs(evm, market, tmp_path, capsys):
    contract = TabsContract(market.buyer, market.address)
    await contract.open("short", market.seller.address, 100, 3600)
    await contract.open("long", market.seller.address, 7, 86_400)
    assert [(tab.wei, tab.returned) for tab in await reclaim(market.buyer, market.address)] == [
        (100, False),
        (7, False),
    ]
    assert await reclaim(market.seller, market.address) == []
    evm.mine(later_s=3600)
    evm.log_span, evm.faults = 2, {"eth_getLogs": ["rate limit", None, "request lost"], "eth_call": ["rate limit"]}
    words = ["chain", "reclaim", "--rpc", evm.url, "--key", str(tmp_path / "buyer"), market.address]
    assert await asyncio.to_thread(main, words) == 0
    first, second = capsys.readouterr().out.splitlines()
    assert (first.startswith("took back 100 wei"), "locked until" in second) == (True, True)
    assert await market.buyer.balance(market.address) == 7


@pytest.mark.slow
async def test_reclaim_succeeds_if_another_process_was_faster(evm, market):
    contract = TabsContract(market.buyer, market.address)
    await contract.open("tab", market.seller.address, 100, 3600)
    [name] = await contract.names(market.buyer.address)
    evm.mine(later_s=3600)
    seen = await contract.state(name)
    assert [await _release(contract, name, seen) for _ in range(2)] == [True, True]
    assert await market.buyer.balance(market.address) == 0


async def test_reclaim_does_not_depend_on_the_latest_block_of_an_idle_chain(evm, market, monkeypatch):
    await TabsContract(market.buyer, market.address).open("tab", market.seller.address, 100, 3600)
    later = SimpleNamespace(time=lambda: 2**40)
    monkeypatch.setattr(_client, "time", later)
    assert [tab.returned for tab in await reclaim(market.buyer, market.address)] == [False]  # The clock is wrong.
    evm.next_block_in(3600)
    assert [tab.returned for tab in await reclaim(market.buyer, market.address)] == [True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("busy", "widest", "most"), [([1000], 10**6, 80), ([5, 90_000, 150_000], 10**6, 200), ([], 10_000, 50)]
)
async def test_a_refused_search_narrows_only_the_next_searches(evm, market, monkeypatch, busy, widest, most):
    answer, searches, events = evm.answer, [], [0, 999, 1000, 1001, 123_456, 200_000]

    def long_chain(method, params):
        if method != "eth_getLogs":
            return {"result": hex(200_000)} if method == "eth_blockNumber" else answer(method, params)
        searches.append(blocks := range(int(params[0]["fromBlock"], 16), int(params[0]["toBlock"], 16) + 1))
        assert len(searches) <= most
        if len(blocks) > (20 if any(block in blocks for block in busy) else widest):
            return {"error": {"code": -32000, "message": "use a smaller range"}}
        return {"result": [{"data": f"0x{block:08x}"} for block in events if block in blocks]}

    monkeypatch.setattr(evm, "answer", long_chain)
    assert list(map(int.from_bytes, await TabsContract(market.buyer, market.address).events([], 0))) == events


@pytest.mark.slow
async def test_commands_list_and_collect_the_tabs_of_a_stopped_seller(evm, market, tmp_path, capsys):
    async def command(name, folder, *options):
        capsys.readouterr()
        words = ["chain", name, market.address, "--rpc", evm.url, "--key", str(tmp_path / "seller")]
        return await asyncio.to_thread(main, [*words, "--folder", str(folder), *options]), capsys.readouterr()

    left = tmp_path / "left-by-a-crash"
    status, printed = await command("tabs", left)
    assert (bool(status), "has never used" in printed.err, left.exists()) == (True, True, False)
    async with (
        market.open() as (_, node, listing),
        hire(node, listing, limit=1000, payments=ChainPayments(market.buyer, market.address)) as tab,
    ):
        await tab.request(Echo(), Echo)
        await until(lambda: tab.paid == 10)
        assert "stays open" in (await command("collect", market.folder))[1].out
        copy_folder(market.folder, left)
        listed = json.loads((await command("tabs", left, "--json"))[1].out)
        state = await TabsContract(market.buyer, market.address).state(bytes.fromhex(listed["tab"][2:]))
        assert (listed["due"], listed["locked"], listed["expiry"]) == (10, 1000, state.expiry)
        assert (await command("tabs", left))[1].out.splitlines()[1].split()[1:4] == [node.name, "10", "1000"]
        (damaged := next(left.iterdir()) / f"{0:064}.json").write_text("{")
        status, printed = await command("collect", left)
        assert (status, "collected 10 wei" in printed.out, "is damaged" in printed.err) == (1, True, True)
        assert await market.tabs() == [(10, 10)]
        damaged.unlink()
        status, printed = await command("collect", left)
        assert (status, "no open tabs" in printed.err) == (0, True)


@pytest.mark.slow
async def test_a_continued_job_pays_and_releases_the_tabs_of_a_killed_buyer(evm, market, tmp_path, monkeypatch):
    def crash(index, result):
        raise RuntimeError("killed")

    async def abandon(tabs):
        pass

    providers = {name: Copier(10, payments=ChainPayments(evm.client(tmp_path / name), market.address)) for name in "pq"}
    async with Node("memory://", name="anna", agents=providers, content=tmp_path / "content", drain_s=60) as node:
        chunks, address = [b"a", b"b", b"c"], await node.content.put(b"program")
        run = partial(compute, node, address, chunks, limit=120, providers=providers, id="job", folder=tmp_path)
        with monkeypatch.context() as patch:
            patch.setattr("agentbus.hire._job_tabs.JobTabs.close", abandon)
            patch.setattr("agentbus.hire._job_tabs.JobTabs._close", lambda *_: None)
            with pytest.raises(RuntimeError, match="killed"):
                await run(payments=ChainPayments(market.buyer, market.address), on_checked=crash)
        assert await market.tabs() == [(30, 0), (30, 0)]
        job = await run(payments=ChainPayments(market.buyer, market.address))
        await until(lambda: not list(tmp_path.glob("*.tabs/*/*.tab")))
    assert (job.results, job.paid, sum(collected for _, collected in await market.tabs())) == (chunks, 60, 60)
    assert await market.buyer.balance(market.address) == 0
