"""`compute` with providers on a memory broker."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial

import pytest

from agentbus import Node
from agentbus.errors import AllFailed, BudgetExceeded, ConfigurationError, EscrowRefused, Refused, TooFewReplies
from agentbus.hire import EscrowPayments, Outcome, _job_runner, compute, listings, run_wasm
from agentbus.hire._codec import RunChunk
from agentbus.hire._job_tabs import JobTabs
from agentbus.hire._machine import CheckedJob
from agentbus.hire._provider_search import ProviderSearch
from agentbus.hire._refusals import refused
from agentbus.market import EscrowClient, EscrowLedger
from agentbus.testing import Simulation

from .market import ECHO, RANDOM, InlineProvider, RealProvider, fund, market, program

CHUNKS = [b"chunk %d" % number for number in range(60)]


@pytest.fixture
def running(url, tmp_path):
    """Yields the buyer, the address of `ECHO`, and a `compute` that names the providers instead of searching."""

    @asynccontextmanager
    async def start(*providers, funds=10**6):
        async with AsyncExitStack() as stack:
            agents = {"ledger": EscrowLedger(issuer="bank")} | {f"p{i}": each for i, each in enumerate(providers)}
            bank = await stack.enter_async_context(Node(url, name="bank", agents=agents, content=tmp_path))
            buyer = await stack.enter_async_context(Node(url, name="buyer", content=tmp_path))
            await fund(bank, buyer, funds)
            yield buyer, await buyer.content.put(ECHO), partial(compute, providers=list(agents)[1:])

    return start


@pytest.mark.slow
async def test_a_job_is_checked_and_paid_and_its_record_is_kept(running):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        record = {}
        job = await run(node, address, CHUNKS, limit=10**5, check="all", record=record)
        assert (job.results, job.runs, job.cheats, job.paid) == (CHUNKS, 120, [], 1200)
        assert record == {"p0": 60, "p1": 60}
        assert await EscrowClient(node).balance("p0") == 600
        job = await run(node, address, CHUNKS, limit=10**5, check="adaptive", record=record)
        assert job.results == CHUNKS
        assert job.runs < 90


@pytest.mark.slow
async def test_faulty_providers_are_left_out_and_a_cheat_is_not_paid(running):
    lied = asyncio.Event()

    async def honest(run):
        await lied.wait()

    async def lie(run):
        if run > 2:
            lied.set()
        return b"wrong" if run > 2 else None

    async def fail(run):
        raise OSError("broken")

    async def hang(run):
        await asyncio.Event().wait()

    providers = [InlineProvider(fault) for fault in (lie, fail, hang, honest, honest)]
    async with running(*providers, InlineProvider(max_fuel=5)) as (node, address, run):
        job = await run(node, address, CHUNKS, limit=10**5, check="all")
        assert (job.results, job.cheats) == (CHUNKS, ["p0"])
        assert [await EscrowClient(node).balance(name) for name in ("p0", "p1", "p2", "p5")] == [0] * 4
        assert job.paid == 10**6 - await EscrowClient(node).balance("buyer")


async def test_a_trap_and_a_limit_end_a_job(running):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        with pytest.raises(AllFailed, match="chunk 1: unreachable") as trapped:
            await run(node, address, [b"fine", b"!"], limit=1000)
        assert trapped.value.results == {0: b"fine"}
        assert await EscrowClient(node).balance("buyer") == 10**6 - 40
        with pytest.raises(BudgetExceeded, match="at least 600"):
            await run(node, address, CHUNKS, limit=599)
        with pytest.raises(BudgetExceeded) as exceeded:
            await run(node, address, CHUNKS, limit=600, check="all")
        assert len(exceeded.value.results) >= 26  # one provider may be eight results ahead
        assert all(CHUNKS[index] == result for index, result in exceeded.value.results.items())
        assert await EscrowClient(node).balance("buyer") == 10**6 - 640
        with pytest.raises(AllFailed, match=r"no provider can run chunk \d .*max_memory="):
            await run(node, address, CHUNKS, limit=1000, memory=8 << 30)


async def test_a_bad_chunk_keeps_the_unchecked_results(running):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        with pytest.raises(AllFailed, match="chunk 60") as trapped:
            await run(node, address, [*CHUNKS, b"!"], limit=10**5, check="adaptive", record={"p0": 1000, "p1": 1000})
    checked, unchecked = trapped.value.results, trapped.value.unchecked
    assert checked | unchecked == dict(enumerate(CHUNKS))
    assert len(checked) == 60 - len(unchecked) < 30


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "reason", ["expired", "unpaid", "crowded", "", "too large", "new price", "terms", "settled", "no tab", "left"]
)
async def test_a_provider_is_dropped_only_for_a_refusal_that_does_not_pass(running, reason):
    async def refuse_once(run):
        if run == 1:
            raise refused(reason, "no") if reason else Refused("no")

    async with running(InlineProvider(refuse_once), InlineProvider()) as (node, address, run):
        if reason in ("expired", "unpaid", "crowded", ""):
            assert (await run(node, address, [b"a"], limit=20)).results == [b"a"]
        else:
            with pytest.raises(AllFailed) as failed:
                await run(node, address, [b"a"], limit=20)
            assert (failed.value.failures["p0"].reason, failed.value.retryable) == (reason, reason == "new price")


@pytest.mark.slow
async def test_a_job_with_random_bytes_uses_only_providers_that_list_them(running):
    plain = InlineProvider()
    async with running(plain, RealProvider(10), RealProvider(10)) as (node, _, run):
        address = await node.content.put(RANDOM)
        job = await run(node, address, [b"a"], limit=100, seeded_random=True)
        assert (job.results, plain.runs) == ([run_wasm(RANDOM, b"a", seeded_random=True).output], 0)
        with pytest.raises(TooFewReplies, match="fixed_clock"):
            await run(node, address, [b"a"], limit=100, fixed_clock=True, providers=["p0", "p1"])


async def test_results_that_never_agree_end_a_job(running):
    def says(word):
        async def fault(run):
            return word

        return InlineProvider(fault)

    async with running(says(b"a"), says(b"b"), says(b"c")) as (node, address, run):
        with pytest.raises(AllFailed, match="p0, p1, p2 all differ"):
            await run(node, address, CHUNKS, limit=10**5)


@pytest.mark.parametrize(("count", "funds", "error"), [(1, 100, TooFewReplies), (2, 0, EscrowRefused)])
async def test_a_job_needs_two_providers_and_money(running, count, funds, error):
    async with running(*(InlineProvider() for _ in range(count)), funds=funds) as (node, address, run):
        with pytest.raises(error):
            await run(node, address, CHUNKS, limit=10**5)


async def test_a_result_may_have_the_size_of_the_limit(running):
    async with running(InlineProvider(), InlineProvider()) as (node, _, run):
        address = await node.content.put(program("(call $put (i32.const 1048576))", pages=17))
        assert (await run(node, address, [b""], limit=20)).results == [bytes(1 << 20)]


async def test_only_the_named_providers_get_chunks(running):
    stranger = InlineProvider()
    async with running(InlineProvider(), stranger, InlineProvider()) as (node, address, run):
        job = await run(node, address, CHUNKS[:5], limit=1000, providers=["p0", "p2", "absent"])
        assert (job.results, stranger.runs) == (CHUNKS[:5], 0)
        with pytest.raises(TooFewReplies, match="providers="):
            await run(node, address, CHUNKS, limit=1000, providers=["p0", "p0", "ledger"])
        for name, wrong in (("providers", "p0"), ("timeout_s", 0), ("record", []), ("record", {"p0": "12"})):
            with pytest.raises(ConfigurationError, match=f"{name}="):
                await run(node, address, CHUNKS, limit=1000, **{name: wrong})


async def test_a_rare_lie_of_a_trusted_provider_is_caught_by_default(running):
    async def lie_once(run):
        return b"wrong" if run == 2 else None

    async with running(InlineProvider(lie_once), InlineProvider(), InlineProvider()) as (node, address, run):
        job = await run(node, address, CHUNKS, limit=10**5, record={"p0": 1000, "p1": 1000, "p2": 1000})
        assert (job.results, job.cheats) == (CHUNKS, ["p0"])
        assert job.runs > 2 * len(CHUNKS)


async def test_an_account_that_runs_dry_keeps_the_checked_results(running):
    providers = InlineProvider(credit=100), InlineProvider(credit=10**5)
    async with running(*providers, funds=120) as (node, address, run):
        with pytest.raises(EscrowRefused, match="'buyer' has") as refused:
            await run(node, address, CHUNKS, limit=10**5, check="all")
        assert len(refused.value.results) >= 2
        assert sum(provider.runs for provider in providers) == 12
        assert all(CHUNKS[index] == result for index, result in refused.value.results.items())


async def test_a_cancelled_job_frees_its_providers(running):
    busy = asyncio.Barrier(3)

    async def hang_once(run):
        if run == 1:
            await busy.wait()
            await asyncio.Event().wait()

    async with running(InlineProvider(hang_once), InlineProvider(hang_once)) as (node, address, run):
        first = asyncio.create_task(run(node, address, CHUNKS, limit=1000))
        await busy.wait()
        first.cancel()
        await asyncio.wait([first])
        assert (await run(node, address, [b"next"], limit=1000, timeout_s=20)).results == [b"next"]
        assert await EscrowClient(node).balance("buyer") == 10**6 - 20


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "reason", ["expired", "unpaid", "crowded", "too large", "new price", "terms", "settled", "no tab", "left"]
)
async def test_a_tab_that_locks_funds_is_opened_again_only_after_a_refusal_that_passes(running, monkeypatch, reason):
    monkeypatch.setattr(_job_runner, "backoff_s", lambda *_: 0.0)
    attempts = []

    class Locking(EscrowPayments):
        locks_funds = True

        async def open(self, speaker, tab):
            attempts.append(tab.seller)
            if attempts.count("p0") == 1 and tab.seller == "p0":
                raise refused(reason, "no")
            return await super().open(speaker, tab)

    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        with nullcontext() if reason in ("expired", "unpaid", "crowded") else pytest.raises(AllFailed):
            assert (await run(node, address, [b"a"], limit=20, payments=Locking())).results == [b"a"]
    assert attempts.count("p0") == (2 if reason in ("expired", "unpaid", "crowded") else 1)


@pytest.mark.sampled
@pytest.mark.parametrize("locks", [False, True])
@pytest.mark.parametrize("returns", [10, 12, None])
def test_a_job_waits_a_minute_for_a_provider_that_restarts(locks, returns):
    class Copier(RealProvider):
        async def _program(self, address, ctx):
            return b""

        async def execute(self, program, chunk, fuel, memory, ctx):
            await asyncio.sleep(1)
            return Outcome(chunk)

    class Method(EscrowPayments):
        locks_funds = locks

    async def scenario(sim):
        _, buyer = await market(sim)
        for name in ("p", "q"):
            await sim.node(f"{name}-host", agents={name: Copier(10)})
        offers = {each.agent: each for each in await listings(buyer, RunChunk)}
        job = CheckedJob(20, {}, 800, {}, adaptive=False, random=sim.rng.random)
        tabs = JobTabs(buyer, 20, 800, Method())
        search = ProviderSearch(buyer, None, frozenset())
        runner = _job_runner.JobRunner(job, tabs, RunChunk(fuel=1, memory=1), CHUNKS, 300, search)
        running = asyncio.create_task(runner.run(offers))
        await sim.sleep(3.5)
        await sim.stop("p-host")
        await sim.sleep(50)
        assert not running.done()
        if returns:
            await sim.node("again", agents={"p": Copier(returns)})
        with nullcontext() if returns else pytest.raises(AllFailed, match="no second provider"):
            await running
        await tabs.close()
        assert not returns or ([chunk.result.output for chunk in job.chunks], tabs.paid) == (
            CHUNKS[:20],
            240 + 16 * returns,
        )

    Simulation(seed=1).run(scenario)
