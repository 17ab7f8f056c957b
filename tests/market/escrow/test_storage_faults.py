"""The escrow ledger keeps its promises when writes are late or undecided, and when reads are stale."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pytest

from agentbus import Agent, Context, rpc
from agentbus.errors import AgentBusError, DeadlineExceeded, EscrowRefused
from agentbus.market import EscrowClient, EscrowConfig, EscrowLedger, Reason, audit
from agentbus.market.escrow import HoldState, Receipt, _service
from agentbus.market.escrow._codec import (
    EscrowAgain,
    EscrowReply,
    EscrowRequest,
    EscrowWriterReply,
    EscrowWriterRequest,
)
from agentbus.market.escrow._writer import fetch, open_ledger
from agentbus.storage.leases import LeaseConfig
from agentbus.testing import Simulation
from tests.storage.fault_seeds import SEEDS


async def host(sim: Simulation, name: str, config: EscrowConfig | None = None) -> EscrowLedger:
    ledger = EscrowLedger(issuer="bank", config=config, clock=sim.now)
    await sim.node(name, agents={f"escrow-{name}": ledger})
    return ledger


async def clients(sim: Simulation) -> tuple[EscrowClient, EscrowClient]:
    bank, bob = EscrowClient(await sim.node("bank")), EscrowClient(await sim.node("bob"))
    await bob.open("open", "bob")
    return bank, bob


async def answered[T](call: Callable[[], Awaitable[T]]) -> T:
    while True:
        with suppress(DeadlineExceeded):
            return await call()


@pytest.mark.parametrize("seed", SEEDS)
def test_each_transaction_counts_once_and_no_answer_is_out_of_date(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # Rarer polls make the long outages cheap to simulate.
    monkeypatch.setattr("agentbus.market.escrow._client.LONGEST_PAUSE_S", 4.0)

    async def scenario(sim: Simulation) -> None:
        rng, receipts = sim.rng, dict[str, Receipt]()
        config = EscrowConfig(remember=rng.choice([3, 1000]), leases=LeaseConfig(poll_s=2.0))
        await host(sim, "one", config)
        bank, bob = await clients(sim)

        async def do(call: Callable[..., Awaitable[Receipt]], transaction: str, *arguments: object) -> None:
            receipt = await answered(partial(call, transaction, *arguments))
            assert receipts.setdefault(transaction, receipt) == receipt
            assert await answered(partial(bob.receipt, transaction)) == receipt

        async def job(name: str) -> None:
            """No command may be refused, because each has the money that the one before it has moved."""
            await do(bob.open, f"open-{name}", name)
            await do(partial(bank.hold, for_s=1e6), name, "bank", name, 10)
            await do(bank.settle, f"settle-{name}", name, 7)
            held = await answered(partial(bob.held, name))
            assert held is not None
            assert held.state is HoldState.SETTLED
            for _ in range(2):
                await do(bob.transfer, f"spend-{name}", name, "bob", 7)
            assert await answered(partial(bob.balance, name)) == 0

        async def replace_hosts() -> None:
            """Start a standby, and then kill or pause the host that ran before it."""
            running = "one"
            for name in ("two", "three", "four"):
                await sim.sleep(rng.choice([0.01, 0.5, 6.0]))
                with suppress(AgentBusError):
                    await host(sim, name, config)
                    if rng.random() < 0.3:
                        sim.freeze(running)
                        await sim.sleep(6.0)
                        sim.thaw(running)
                        await sim.sleep(1.0)
                    sim.crash(running)
                    running = name

        delay_s = (1.0, rng.choice([8.0, 8.0, 20.0, 140.0]))
        late = 0.15 if delay_s[1] < 100 else 0.04
        sim.storage_faults(late_write=late, undecided=late / 3, stale_read=0.5, delay_s=delay_s)
        work = asyncio.gather(replace_hosts(), job("a"), job("b"), job("c"))
        await asyncio.wait([work], timeout=40)
        sim.storage_faults(stale_read=0.5)
        await asyncio.wait_for(work, delay_s[1] + 90)

        found = await audit((await sim.node("auditor")).transport)
        assert found.sound, found.problems
        assert found.transactions == {"open", *receipts}
        sums = Counter[str]()
        for entry in (entry for receipt in receipts.values() for entry in receipt.entries):
            sums[entry.account] += entry.amount
        assert {name: account.balance for name, account in found.accounts.items()} == {
            name: sums[name] for name in ("bank", "bob", "a", "b", "c")
        }
        assert sums["bob"] == 21

    Simulation(seed).run(scenario)


def test_queries_and_audits_are_current_although_reads_are_stale() -> None:
    async def scenario(sim: Simulation) -> None:
        await host(sim, "one")
        bank, bob = await clients(sim)
        await bank.hold("job", "bank", "bob", 500, for_s=3600)
        sim.storage_faults(stale_read=1.0)
        await sim.sleep(20)
        receipt = await bank.settle("pay", "job", 1)
        held = await bob.held("job")
        assert held is not None
        assert (held.balance, await bob.balance("bob"), await bob.receipt("pay")) == (0, 1, receipt)
        assert "pay" in (await audit((await sim.node("auditor")).transport)).transactions

    Simulation(1).run(scenario)


def test_a_command_is_not_refused_because_of_a_stale_read() -> None:
    async def scenario(sim: Simulation) -> None:
        await host(sim, "one", EscrowConfig(remember=1))
        bank, bob = await clients(sim)
        sim.storage_faults(stale_read=1.0)
        await sim.sleep(20)
        await bank.transfer("fund", "bank", "bob", 5)
        receipt = await bob.transfer("spend", "bob", "bank", 5)
        assert await bob.transfer("spend", "bob", "bank", 5) == receipt
        with pytest.raises(EscrowRefused) as refused:
            await bob.transfer("again", "bob", "bank", 5)
        assert refused.value.reason is Reason.OVERDRAFT

    Simulation(1).run(scenario)


def test_a_fetched_record_belongs_to_its_revision() -> None:
    async def scenario(sim: Simulation) -> None:
        bucket = await open_ledger((await sim.node("n")).transport, "escrow", realm="default", config=EscrowConfig())
        sim.storage_faults(stale_read=0.5)
        revision = await bucket.put("account.bob", b"")
        found = [await fetch(bucket, "account.bob") for _ in range(20)]
        assert {(at, record is None) for at, record in found} == {(0, True), (revision, False)}

    Simulation(1).run(scenario)


class CutOff(Agent):
    """A former writer that cannot reach a majority of the servers, and still names itself."""

    @rpc(EscrowWriterRequest, EscrowWriterReply)
    async def writer(self, request: EscrowWriterRequest, ctx: Context) -> EscrowWriterReply:
        return EscrowWriterReply(writer=ctx.me)

    @rpc(EscrowRequest, EscrowReply)
    async def transact(self, request: EscrowRequest, ctx: Context) -> EscrowReply:
        return EscrowReply(again=EscrowAgain(writer=ctx.me, why="no majority"))


def test_a_command_goes_to_the_new_writer_although_the_former_one_answers_first() -> None:
    async def scenario(sim: Simulation) -> None:
        await host(sim, "one")
        sim.link("one", delay_s=(0.02, 0.02))
        bob = EscrowClient(await sim.node("bob", agents=[CutOff()]))
        assert (await bob.open("open", "bob")).transaction == "open"

    Simulation(1).run(scenario)


def test_a_call_outlasts_two_elections() -> None:
    async def scenario(sim: Simulation) -> None:
        await host(sim, "one")
        bank, bob = await clients(sim)
        sim.storage_faults(late_write=1.0, delay_s=(22.0, 22.0))
        paying = asyncio.create_task(bank.transfer("pay", "bank", "bob", 5))
        await sim.sleep(0.1)
        sim.storage_faults()
        assert (await paying).transaction == "pay"
        assert await bob.balance("bob") == 5

    Simulation(1).run(scenario)


def test_an_outage_of_the_store_is_not_reported_as_a_missing_ledger() -> None:
    async def scenario(sim: Simulation) -> None:
        await host(sim, "one")
        bank, _ = await clients(sim)
        sim.storage_faults(undecided=1.0, delay_s=(100.0, 100.0))
        with pytest.raises(DeadlineExceeded, match="majority of servers") as late:
            await bank.transfer("pay", "bank", "bob", 5)
        assert "is hosted" not in str(late.value)

    Simulation(1).run(scenario)


def test_a_query_goes_to_another_host_if_the_writer_cannot_confirm_a_read(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(sim: Simulation) -> None:
        writer = await host(sim, "one")
        bank, bob = await clients(sim)
        await host(sim, "two")
        await bank.transfer("pay", "bank", "bob", 5)

        async def cut_off(bucket, key, **options):
            await asyncio.sleep(100 if bucket is writer._bucket else 0)
            return await fetch(bucket, key, **options)

        monkeypatch.setattr(_service, "fetch", cut_off)
        assert await bob.balance("bob") == 5
        assert writer.writing

    Simulation(1).run(scenario)
