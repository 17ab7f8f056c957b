"""`compute`, which runs a job at several providers and checks their results."""

from __future__ import annotations

import asyncio
import hashlib
import os
import random
from collections.abc import Callable, Iterable, MutableMapping
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from .._lowlevel import port_of
from .._support._state_folders import state_home
from .._support._subjects import check_name
from .._support._validation import check_bytes, listed, number, shown
from ..agents._handler_context import Context
from ..errors import (
    AllFailed,
    BudgetExceeded,
    ChainFailed,
    ConfigurationError,
    EscrowRefused,
    PayloadTooLarge,
)
from ..runtime._node import Node
from ._codec import RunChunk
from ._job_journal import JobJournal, open_journal
from ._job_runner import JobRunner, checked_results, unchecked_results
from ._job_tabs import JobTabs, price_of
from ._machine import CheckedJob
from ._model import check_amount
from ._payments import Payments, method_name
from ._provider_search import ProviderSearch
from ._sandbox import FEATURES, FUEL, MEMORY, Outcome, feature_names

MAX_CHUNK = 32 << 20
MAX_ID = 128


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A finished computation. For a job with an id, the attributes cover all attempts.

    Attributes:
        results: The standard output for each chunk, in the order of the chunks.
        runs: The number of results that the providers delivered, including results of runs that checked or repeated a
            chunk.
        cheats: The names of the providers that delivered a wrong result.
        paid: The ticks that were paid to all providers.
    """

    results: list[bytes]
    runs: int
    cheats: list[str]
    paid: int


async def compute(
    speaker: Node | Context,
    address: str,
    chunks: Iterable[bytes],
    *,
    limit: int,
    check: Literal["all", "adaptive"] = "adaptive",
    fuel: int = FUEL,
    memory: int = MEMORY,
    record: MutableMapping[str, int] | None = None,
    providers: Iterable[str] | None = None,
    timeout_s: float = 300.0,
    payments: Payments | None = None,
    fixed_clock: bool = False,
    seeded_random: bool = False,
    id: str | None = None,  # noqa: A002
    folder: str | os.PathLike[str] | None = None,
    on_checked: Callable[[int, bytes], object] | None = None,
) -> Job:
    """Run a WebAssembly program on the realm's `Provider` agents, check the results, and pay the providers.

    The program runs once for each *chunk* of input. A result is checked by running the same chunk on a second provider.

    If the call raises `BudgetExceeded`, `AllFailed`, `EscrowRefused` or `ChainFailed`, the error's attribute `results`
    holds the results that had been checked by then. Its attribute `unchecked` holds the results that only one provider
    has delivered, which may be wrong. Both map a chunk's index to its result, and omit the results of known cheats.

    If two results differ, further providers run the chunk until two agree. A provider whose result differs from theirs
    is a cheat. It gets no more work or money in this job, its count in `record` returns to 0, and all its unchecked
    chunks run again, which is why unchecked results are returned only at the end. Because its bill stays unpaid, it may
    refuse your jobs for ten minutes. A provider that lies very rarely may never be caught by the random sample.

    A job with an `id` stores each result, with its provider's name, on the buyer's disk before it pays for the result.
    After a crash, a cancellation or an error, repeat the call. It pays what the earlier attempts still owe, and runs
    only what is missing. A finished job returns its results again, and needs no provider. The buyer's name, `address`,
    `chunks`, `check`, `fuel`, `memory`, `payments`, `fixed_clock` and `seeded_random` must stay the same. The other
    arguments may change, and stored results count even if their provider is no longer in `providers`. If a provider's
    count in `record` is now 0, as after cheating in another job, all its stored results are checked. On a chain, a
    provider settles an idle tab after ten minutes. A later attempt cannot pay the debt on that tab, and logs an error.

    A chunk goes to another provider if its provider dies. If its run takes three times the job's median and at least a
    second, it gets one spare copy, but only when no new chunk is waiting. A copy is paid for if it finishes before the
    job ends.
    The job searches for further providers every few seconds, and they join at their listed price. If that price is
    above the average, they get work only while `limit` covers two such runs of each remaining chunk, or if no cheaper
    provider can run a chunk.

    A provider that is restarting, unreachable or `crowded` is retried for a minute, during which interrupted runs do
    not count as failures, and the job waits if it needs that provider. A provider gets no more work if it fails three
    chunks in a row that others complete. It joins again if it was only unreachable, or if its listing changes. A
    provider whose price for all chunks exceeds `limit` gets only the chunks that no cheaper provider can run. An
    unavailable chain is retried for a minute. If only the last payment fails, an error is logged, and the results are
    returned.

    After the refusal `expired` (see `hire`), the run is repeated on a new tab. After `unpaid`, the chunk is tried up to
    three times. `settled` is logged as an error, and `limit` ends the job. Any other refusal drops the provider. If the
    job then fails because of a `new price`, its `AllFailed` error is retryable.

    If the payment method locks funds, a dead provider's share of `limit` stays locked until its tab expires. The job
    can then end with `BudgetExceeded`, so leave room in `limit`.

    A trap is a result, and is paid. A run that times out, or fails through the provider's own fault, is not paid. Allow
    more fuel than the program needs, and avoid deep recursion. Versions of wasmtime reach these limits at different
    points, so an honest provider could otherwise be taken for a cheat.

    Args:
        speaker: The buyer.
        address: The program's address in the content store, as `node.content.put` returns it. The program must be a
            WASI command module, which is a WebAssembly program with a ``_start`` function. It may have at most 64 MiB.
            To compile C on Debian, install `clang`, `lld`, `wasi-libc` and `libclang-rt-dev-wasm32`.
        chunks: The inputs. Each chunk is the standard input of one run, and may have at most 32 MiB. The output of a
            run may have at most 1 MiB.
        limit: The maximum number of ticks to pay for the whole job. Runs that check or repeat a chunk are paid too.
            With an `id`, the limit covers all attempts, and a later attempt may raise it.
        check: Which results are checked. ``"all"`` runs every chunk on two providers. ``"adaptive"`` checks every
            result of a provider until the provider has delivered ten correct results. After that it checks a random
            sample, which shrinks to one result in twenty as the provider delivers more correct results.
        fuel: The approximate maximum number of WebAssembly instructions for one chunk.
        memory: The maximum memory for one chunk, in bytes.
        record: A dictionary that maps each provider's name to its number of correct results, which ``check="adaptive"``
            uses. `compute` updates the dictionary in place, so pass the same dictionary to the next job.
        providers: The names of the providers to use. By default, `compute` uses all providers that answer its search
            within a second.
        timeout_s: The time after which one run counts as failed.
        payments: The payment method, as in `hire`. If it locks funds, all tabs together lock at most `limit`.
        fixed_clock: Give the program a frozen clock. See `run_wasm`.
        seeded_random: Give the program random bytes that depend only on the chunk, as Rust's ``HashMap`` needs. See
            `run_wasm`. With this option or `fixed_clock`, only the providers that list the option are used.
        id: A name under which the job can be continued, of up to 128 letters, digits, ``-`` and ``_``.
        folder: The folder for the file ``ID.job``, which stays until you delete it. The default is ``jobs/REALM`` in
            `AGENTBUS_HOME`. In a container, use a persistent volume. The same id in another folder is another job.
            If you restore an older copy of the file, `limit` and `Job.paid` omit what was paid since the copy.
        on_checked: A function or coroutine function that receives a chunk's index and result as soon as two providers
            agree on it. Use ``check="all"`` to receive every result. A continued job first passes the stored checked
            results again, even if no provider is running.
            A chunk is also passed again if both providers turn out to cheat and its result changes.
            No run starts during the call, and an exception ends the job.

    Raises:
        BudgetExceeded: `limit` is too low to run each chunk once, or the job reached `limit` while it was running.
        AllFailed: Two providers report that the program fails on a chunk with the same error (see `Outcome.trap`), or
            no two providers can deliver equal results for a chunk.
        TooFewReplies: Fewer than two providers are running, or support the options.
        ContentNotFound: No node has the program.
        EscrowRefused, ChainFailed: The buyer's account cannot pay, or the buyer's chain is unavailable.
        ConfigurationError, PayloadTooLarge: An argument is invalid, no provider accepts `payments`, or `id` belongs to
            a job with other arguments.
        Busy: The job with this `id` is already running.
        StorageFailed: The job's file cannot be read or written.
    """
    limit = check_amount("limit", limit, 1)
    if check not in ("all", "adaptive"):
        raise ConfigurationError(f"check={shown(check)} is invalid. Use 'all' or 'adaptive'")
    if not isinstance(address, str):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"{shown(address)} is not an address. Pass the result of `node.content.put(program)`")
    if not number("timeout_s", timeout_s) > 0:
        raise ConfigurationError(f"timeout_s={shown(timeout_s)} is invalid. Use seconds above 0")
    _check_record(record)
    names = None if providers is None else _names(providers)
    template = RunChunk(program=address, fuel=check_amount("fuel", fuel, 1), memory=check_amount("memory", memory, 1))
    template.features.extend(feature_names(fixed_clock=fixed_clock, seeded_random=seeded_random))
    if on_checked is not None and not callable(on_checked):
        raise ConfigurationError(f"on_checked={shown(on_checked)} is invalid. Use a function of an index and a result")
    inputs, path = _checked(chunks), _journal_path(speaker, id, folder)
    job = CheckedJob[Outcome](
        len(inputs), {}, limit, {} if record is None else record, adaptive=check == "adaptive", random=random.random
    )
    async with AsyncExitStack() as stack:
        journal = None
        if path is not None:
            description = await _describe(speaker, template, inputs, check, payments)
            journal = await stack.enter_async_context(open_journal(path, description))
            _restore(speaker, job, journal)
        tabs = JobTabs(speaker, len(inputs), limit, payments, journal)
        stack.push_async_callback(tabs.close)
        tabs.settle_earlier_attempts(job.cheats)
        search = ProviderSearch(speaker, names, frozenset(template.features))
        runner = JobRunner(job, tabs, template, inputs, timeout_s, search, on_checked)
        try:
            await runner.report_stored()
            if not job.done:
                async with speaker.content.open(address):
                    offers = await search.first()
                _check_limit(job, min(map(price_of, offers.values())), limit)
                await runner.run(offers)
        except (AllFailed, BudgetExceeded, ChainFailed, EscrowRefused) as error:
            error.results, error.unchecked = checked_results(job), unchecked_results(job)
            raise
    results = [chunk.result.output for chunk in job.chunks]
    return Job(results=results, runs=job.runs, cheats=job.cheats, paid=tabs.paid)


def _checked(chunks: Iterable[bytes]) -> list[bytes]:
    if isinstance(chunks, bytes | bytearray | str):
        raise ConfigurationError("chunks must be a list of bytes objects. For one chunk, write [chunk]")
    inputs = list(chunks)
    for index, chunk in enumerate(inputs):
        check_bytes(f"chunks[{index}]", chunk)
        if len(chunk) > MAX_CHUNK:
            raise PayloadTooLarge(f"chunk {index} has {len(chunk)} bytes. Use chunks of at most {MAX_CHUNK}")
    return [bytes(chunk) for chunk in inputs]


def _check_record(record: MutableMapping[str, int] | None) -> None:
    if record is None:
        return
    if not isinstance(record, MutableMapping) or not all(isinstance(each, int) for each in record.values()):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"record={shown(record)} is invalid. Use {{}}, or the dictionary of an earlier job")


def _names(providers: Iterable[str]) -> list[str]:
    given = None if isinstance(providers, str) else listed(providers)
    if given is None or not all(isinstance(name, str) for name in given):
        raise ConfigurationError(f"providers={shown(providers)} is invalid. Use a list of agent names")
    names = list(dict.fromkeys(map(str, given)))
    for name in names:
        check_name(name, "provider")
    return names


def _check_limit(job: CheckedJob[Outcome], price: int, limit: int) -> None:
    missing = sum(not chunk.done for chunk in job.chunks)
    if job.spent + missing * price > limit:
        earlier = f" minus the {job.spent} ticks of earlier attempts" if job.spent else ""
        raise BudgetExceeded(
            f"running {missing} chunks once costs at least {missing * price} ticks, which is more than limit={limit}"
            f"{earlier}. Raise the limit, and allow for checks"
        )


def _journal_path(speaker: Node | Context, name: str | None, folder: str | os.PathLike[str] | None) -> Path | None:
    if name is None:
        if folder is not None:
            raise ConfigurationError("only a job with an id is stored in folder=. Pass id= too")
        return None
    if len(check_name(name, "id")) > MAX_ID:
        raise ConfigurationError(f"id={shown(name)} is too long. Use at most {MAX_ID} characters")
    if not isinstance(folder, str | os.PathLike | None):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise ConfigurationError(f"folder={shown(folder)} is invalid. Use a path")
    parent = (
        state_home() / "jobs" / port_of(speaker).bus.subjects.realm
        if folder is None
        else Path(folder).expanduser().absolute()
    )
    return parent / f"{name}.job"


async def _describe(
    speaker: Node | Context, template: RunChunk, inputs: list[bytes], check: str, payments: Payments | None
) -> dict[str, object]:
    """Return the values that must be equal in all attempts of a job."""

    def digest() -> str:
        return hashlib.sha256(b"".join(hashlib.sha256(chunk).digest() for chunk in inputs)).hexdigest()

    return {
        "format": 1,
        "realm": port_of(speaker).bus.subjects.realm,
        "buyer": port_of(speaker).source,
        "program": template.program,
        "chunks": await asyncio.to_thread(digest),
        "check": check,
        "fuel": template.fuel,
        "memory": template.memory,
        "payments": method_name(payments),
        **{name: name in template.features for name in FEATURES},
    }


def _restore(speaker: Node | Context, job: CheckedJob[Outcome], journal: JobJournal) -> None:
    if journal.damaged:
        speaker.log.warning(
            "a job's file is damaged, so some chunks may run again", path=str(journal.path), lines=journal.damaged
        )
    runs = (
        (run.chunk, run.provider, run.outcome, run.check or bool(run.outcome.trap), run.duration_s)
        for run in journal.runs
    )
    job.restore(runs, sum(tab.bill for tab in journal.tabs.values()))
