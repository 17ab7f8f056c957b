"""`compute` with providers on a memory broker."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from agentbus import Node
from agentbus.errors import AllFailed, BudgetExceeded, EscrowRefused, TooFewReplies
from agentbus.hire import compute
from agentbus.market import EscrowClient, EscrowLedger

from .market import ECHO, InlineProvider, fund, program

CHUNKS = [b"chunk %d" % number for number in range(60)]


@pytest.fixture
def running(url, tmp_path, monkeypatch):
    monkeypatch.setattr("agentbus.hire._listings.SEARCH_S", 0.3)

    @asynccontextmanager
    async def start(*providers, funds=10**6):
        async with AsyncExitStack() as stack:
            agents = {"ledger": EscrowLedger(issuer="bank")} | {f"p{i}": each for i, each in enumerate(providers)}
            bank = await stack.enter_async_context(Node(url, name="bank", agents=agents, content=tmp_path))
            buyer = await stack.enter_async_context(Node(url, name="buyer", content=tmp_path))
            await fund(bank, buyer, funds)
            yield buyer, await buyer.content.put(ECHO)

    return start


async def test_a_job_is_checked_and_paid_and_its_record_is_kept(running):
    async with running(InlineProvider(), InlineProvider()) as (node, address):
        record = {}
        job = await compute(node, address, CHUNKS, limit=10**5, check="all", record=record)
        assert (job.results, job.runs, job.cheats, job.paid) == (CHUNKS, 120, [], 1200)
        assert record == {"p0": 60, "p1": 60}
        assert await EscrowClient(node).balance("p0") == 600
        job = await compute(node, address, CHUNKS, limit=10**5, record=record)
        assert job.results == CHUNKS
        assert job.runs < 90


async def test_faulty_providers_are_left_out_and_a_cheat_is_not_paid(running):
    async def lie(run):
        return b"wrong" if run > 2 else None

    async def fail(run):
        raise OSError("broken")

    async def hang(run):
        await asyncio.Event().wait()

    providers = [InlineProvider(fault) for fault in (lie, fail, hang, None, None)]
    async with running(*providers, InlineProvider(max_fuel=5)) as (node, address):
        job = await compute(node, address, CHUNKS, limit=10**5, check="all")
        assert (job.results, job.cheats) == (CHUNKS, ["p0"])
        assert [await EscrowClient(node).balance(name) for name in ("p0", "p1", "p2", "p5")] == [0] * 4
        assert job.paid == 10**6 - await EscrowClient(node).balance("buyer")


async def test_a_trap_and_a_limit_end_a_job(running):
    async with running(InlineProvider(), InlineProvider()) as (node, address):
        with pytest.raises(AllFailed, match="chunk 1: unreachable"):
            await compute(node, address, [b"fine", b"!"], limit=1000)
        assert await EscrowClient(node).balance("buyer") == 10**6 - 40
        with pytest.raises(BudgetExceeded, match="at least 600"):
            await compute(node, address, CHUNKS, limit=599)
        with pytest.raises(BudgetExceeded) as exceeded:
            await compute(node, address, CHUNKS, limit=600, check="all")
        assert len(exceeded.value.results) >= 29
        assert all(CHUNKS[index] == result for index, result in exceeded.value.results.items())
        assert await EscrowClient(node).balance("buyer") == 10**6 - 640
        with pytest.raises(AllFailed, match="max_memory="):
            await compute(node, address, CHUNKS, limit=1000, memory=8 << 30)


async def test_results_that_never_agree_end_a_job(running):
    def says(word):
        async def fault(run):
            return word

        return InlineProvider(fault)

    async with running(says(b"a"), says(b"b"), says(b"c")) as (node, address):
        with pytest.raises(AllFailed, match="p0, p1, p2 all differ"):
            await compute(node, address, CHUNKS, limit=10**5)


@pytest.mark.parametrize(("count", "funds", "error"), [(1, 100, TooFewReplies), (2, 0, EscrowRefused)])
async def test_a_job_needs_two_providers_and_money(running, count, funds, error):
    async with running(*(InlineProvider() for _ in range(count)), funds=funds) as (node, address):
        with pytest.raises(error):
            await compute(node, address, CHUNKS, limit=10**5)


async def test_a_result_may_have_the_size_of_the_limit(running):
    async with running(InlineProvider(), InlineProvider()) as (node, _):
        address = await node.content.put(program("(call $put (i32.const 1048576))", pages=17))
        assert (await compute(node, address, [b""], limit=20)).results == [bytes(1 << 20)]
