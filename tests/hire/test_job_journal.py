"""Jobs with an id, early results, and providers that join a running job."""

import asyncio
import errno
import os
import shutil

import pytest

from agentbus import Node
from agentbus.errors import AllFailed, BudgetExceeded, Busy, ConfigurationError, EscrowRefused, StorageFailed
from agentbus.hire import EscrowPayments, _job_runner, compute
from agentbus.market import EscrowClient

from .market import RANDOM, InlineProvider
from .test_compute import running  # noqa: F401

# ruff: noqa: F811

CHUNKS = [b"chunk %d" % number for number in range(8)]


@pytest.fixture
def options(tmp_path):
    return {"id": "job", "folder": tmp_path / "jobs", "check": "all", "limit": 160}


async def spent(node):
    return 10**6 - await EscrowClient(node).balance("buyer")


async def test_a_limit_covers_all_attempts_and_a_finished_job_needs_no_provider(running, options):
    providers, record, early = [InlineProvider(), InlineProvider()], {}, {}
    async with running(*providers) as (node, address, run):
        for _ in range(2):
            with pytest.raises(BudgetExceeded) as exceeded:
                await run(node, address, CHUNKS, **options | {"limit": 100}, record=record)
            assert 2 * len(exceeded.value.results) + len(exceeded.value.unchecked) == 10
            assert await spent(node) == 100
        job = await run(node, address, CHUNKS, **options, record=record, on_checked=early.__setitem__)
        assert (job.results, job.runs, job.paid, early) == (CHUNKS, 16, 160, dict(enumerate(CHUNKS)))
        assert await run(node, address, CHUNKS, **options, providers=[]) == job
        assert (await spent(node), [each.runs for each in providers], record) == (160, [8, 8], {"p0": 8, "p1": 8})


async def test_an_id_is_refused_for_another_job(running, options):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        same = {"address": address, "chunks": [b"ab", b"c"], **options}
        with pytest.raises(AllFailed, match="max_fuel"):  # An attempt that has cost nothing leaves the id free.
            await run(node, **same, fuel=10**12)
        job = await run(node, **same)
        for change in (
            {"address": await node.content.put(RANDOM)},
            *({"chunks": chunks} for chunks in ([b"a", b"bc"], [b"c", b"ab"], [])),
            {"check": "adaptive"},
            {"fuel": 10**6},
            {"memory": 1 << 20},
            {"fixed_clock": True},
            {"seeded_random": True},
            {"payments": EscrowPayments(ledger="other")},
        ):
            with pytest.raises(ConfigurationError, match="'job' was started with"):
                await run(node, **same | change)
        for change in ({"id": "../job"}, {"id": "x" * 129}, {"id": None}, {"folder": 1}, {"on_checked": []}):
            with pytest.raises(ConfigurationError, match=next(iter(change))):
                await run(node, **same | change)
        assert await run(node, **same) == job


async def test_a_job_that_checked_samples_continues_with_all_checks(running, options):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        await run(node, address, CHUNKS, **options | {"check": "adaptive"}, record={"p0": 1000, "p1": 1000})
        checked = {}
        job = await run(node, address, CHUNKS, **options, on_checked=checked.__setitem__)
        assert (job.runs, checked) == (16, dict(enumerate(CHUNKS)))


async def test_a_result_is_read_early_and_a_job_runs_only_once_at_a_time(running, options):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):

        async def start_again(index, result):
            assert CHUNKS[index] == result
            await run(node, address, CHUNKS, **options)

        with pytest.raises(Busy, match="already running"):
            await run(node, address, CHUNKS, **options, on_checked=start_again)
        assert 20 <= await spent(node) < 160
        assert (await run(node, address, CHUNKS, **options)).paid == await spent(node) == 160


@pytest.mark.parametrize("made", [False, True])
@pytest.mark.parametrize("locks", [False, True])
async def test_a_payment_that_a_crash_has_interrupted_is_made_once(running, options, tmp_path, made, locks):
    survivor = tmp_path / "at-the-crash"

    class Method(EscrowPayments):
        locks_funds = locks

    class Crashing(Method):
        async def pay(self, speaker, tab, previous, total):
            if not survivor.exists():
                shutil.copytree(options["folder"], survivor)
                if made:
                    await super().pay(speaker, tab, previous, total)
                first.cancel()
            raise EscrowRefused("the process is gone", reason="")

    async def slow(run):
        if survivor.exists():
            await asyncio.wait([first])

    async with running(*(InlineProvider(slow, credit=60) for _ in range(2))) as (node, address, run):
        first = asyncio.create_task(run(node, address, CHUNKS, **options, payments=Crashing()))
        await asyncio.gather(first, return_exceptions=True)
        assert bool(await spent(node)) == made
        job = await run(node, address, CHUNKS, **options | {"folder": survivor}, payments=Method())
        assert (job.results, job.runs, job.paid, await spent(node)) == (CHUNKS, 16, 160, 160)


async def test_a_full_disk_ends_a_job_and_no_lost_result_is_paid(running, options, monkeypatch):
    write = os.pwrite

    def limited(descriptor, data, offset):
        if offset >= 3000:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(descriptor, data[: 3000 - offset], offset)

    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", limited)
            with pytest.raises(StorageFailed, match="No space"):
                await run(node, address, CHUNKS, **options)
        for _ in range(2):
            job = await run(node, address, CHUNKS, **options)
            assert (job.results, job.paid, await spent(node)) == (CHUNKS, 160, 160)


async def test_a_damaged_result_runs_again(running, options):
    path = options["folder"] / "job.job"
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        await run(node, address, CHUNKS, **options)
        path.write_bytes(path.read_bytes().replace(b'"output": "Y', b'"output": "Z', 1))
        with pytest.raises(BudgetExceeded, match="160 ticks of earlier"):
            await run(node, address, CHUNKS, **options)
        job = await run(node, address, CHUNKS, **options | {"limit": 170})
        assert (job.results, job.cheats, job.paid) == (CHUNKS, [], 170)
        path.write_bytes(path.read_bytes()[1:])
        with pytest.raises(StorageFailed, match="damaged"):
            await run(node, address, CHUNKS, **options)


async def test_a_stored_trap_is_not_paid_again(running, options):
    async with running(InlineProvider(), InlineProvider()) as (node, address, run):
        for _ in range(2):
            with pytest.raises(AllFailed, match=r"chunk 0: unreachable.*new id"):
                await run(node, address, [b"!"], **options)
            assert await spent(node) == 20


async def test_a_provider_joins_a_running_job(running, url, tmp_path, monkeypatch):
    monkeypatch.setattr(_job_runner, "SEARCH_PAUSE_S", 0.01)
    started, joined = asyncio.Event(), asyncio.Event()

    async def wait(run):
        started.set()
        await joined.wait()

    async def arrive(run):
        joined.set()

    async with running(InlineProvider(wait), InlineProvider(wait)) as (node, address, _), asyncio.timeout(60):
        job = asyncio.create_task(compute(node, address, CHUNKS, limit=1000, providers=["p0", "p1", "late"]))
        await started.wait()
        async with Node(url, name="late", agents=[InlineProvider(arrive)], content=tmp_path):
            assert (await job).results == CHUNKS
        assert await EscrowClient(node).balance("late") > 0


async def test_a_dearer_provider_does_not_use_up_the_limit_of_a_continued_job(running, options, monkeypatch):
    monkeypatch.setattr("agentbus.hire._machine.MIN_STRAGGLER_S", 600.0)
    async with running(InlineProvider(price=20), InlineProvider(), InlineProvider()) as (node, address, run):
        with pytest.raises(BudgetExceeded):
            await run(node, address, CHUNKS, **options | {"limit": 80}, providers=["p1", "p2"])
        assert (await run(node, address, CHUNKS, **options)).paid == 160
