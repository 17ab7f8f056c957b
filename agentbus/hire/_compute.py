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

from .._lowlevel import caller_scope, port_of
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
        results: Each chunk's standard output, in order.
        runs: The number of delivered results, including checks and repeats.
        cheats: The providers that delivered a wrong result.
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
    check: Literal["all", "adaptive"] = "all",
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

    See docs/guides/payments.md#verified-computation-with-webassembly.

    `BudgetExceeded`, `AllFailed`, `EscrowRefused` and `ChainFailed` carry the checked results in `results`, and
    possibly wrong results from a single provider in `unchecked`. Both map chunk indexes to results, and omit known
    cheats.

    A provider that contradicts two agreeing providers is a cheat. Its count in `record` returns to 0, and all its
    unchecked chunks run again, which is why unchecked results are returned only at the end. Because its bill stays
    unpaid, it may refuse your jobs for ten minutes. With ``check="adaptive"``, a provider that lies very rarely may
    never be caught.

    A job with an `id` stores each result with its provider's name, and resumes even after a cancellation. A finished
    job returns its results again, and needs no provider. The buyer's name, `address`, `chunks`, `fuel`,
    `memory`, `payments`, `fixed_clock` and `seeded_random` must stay the same, and a job that was started with
    ``check="all"`` must keep it. The other arguments may change, and
    stored results count even if their provider is no longer in `providers`. If a provider's count in `record` is now 0,
    as after cheating in another job, all its stored results are checked. On a chain, a provider settles an idle tab
    after ten minutes. A later attempt cannot pay the debt on that tab, and logs an error.

    A chunk goes to another provider if its provider dies. A slow run gets one spare copy, which is paid if it finishes
    before the job ends. New providers join within a few seconds, at their listed price.

    An unavailable chain, or a provider that is restarting, unreachable or `crowded`, is retried for a minute. If only
    the last payment fails, an error is logged, and the results are returned.

    If the payment method locks funds, a dead provider's share of `limit` stays locked until its tab expires. The job
    can then end with `BudgetExceeded`, so leave room in `limit`.

    A trap is a result, and is paid. A run that times out, or fails through the provider's own fault, is not paid. Allow
    more fuel than the program needs, and avoid deep recursion. Versions of wasmtime reach these limits at different
    points, so an honest provider could otherwise be taken for a cheat.

    Args:
        speaker: The buyer.
        address: The content address of a WASI command module (a program with ``_start``) of at most 64 MiB. To compile
            C on Debian, install `clang`, `lld`, `wasi-libc` and `libclang-rt-dev-wasm32`.
        chunks: The standard input of each run, at most 32 MiB each. A run's output is limited to 1 MiB.
        limit: The spending limit in ticks, including checks, repeats and all attempts of an `id`. A later attempt may
            raise it.
        check: ``"all"`` runs every chunk on two providers. ``"adaptive"`` does so until a provider has ten correct
            results, and then checks a random sample that shrinks to one in twenty. That costs about half as much,
            but a wrong result can stay undetected.
        fuel: As for `run_wasm`.
        memory: As for `run_wasm`.
        record: Each provider's number of correct results, for ``"adaptive"``. It is updated in place, so pass it to the
            next job.
        providers: The providers to use, by default all that answer within a second.
        timeout_s: The time after which one run counts as failed.
        payments: As in `hire`. All tabs together lock at most `limit`.
        fixed_clock: As for `run_wasm`.
        seeded_random: See `run_wasm`. With this option or `fixed_clock`, only providers that list it are used.
        id: A name under which the job can be continued, of up to 128 letters, digits, ``-`` and ``_``. If `speaker`
            handles a message from a gateway's user or client, the name belongs to that caller.
        folder: The folder for ``ID.job``, by default ``$AGENTBUS_HOME/jobs/REALM``. The same id in another folder is
            another job. If you restore an older copy of the file, `limit` and `Job.paid` omit what was paid since the
            copy.
        on_checked: A function or coroutine function that receives a chunk's index and result as soon as two providers
            agree on it. A continued job first passes the stored checked
            results again, even if no provider is running.
            A chunk is also passed again if both providers turn out to cheat and its result changes.
            No run starts during the call, and an exception ends the job.

    Raises:
        BudgetExceeded: `limit` is too low to run each chunk once, or the job reached `limit` while it was running.
        AllFailed: Two providers report the same `Outcome.trap` for a chunk, or no two can agree on its result. The
            error is retryable if a provider's `new price` caused it.
        TooFewReplies: Fewer than two providers are running, or support the options.
        ContentNotFound: No node has the program.
        EscrowRefused, ChainFailed: The buyer's account cannot pay, or the buyer's chain is unavailable.
        ConfigurationError, PayloadTooLarge: An argument is invalid, no provider accepts `payments`, or `id` belongs to
            a job with other arguments.
        Busy: The job with this `id` is already running.
        StorageFailed: The job's file cannot be read or written.
    """
    # Scheduling: a run is slow if it takes three times the job's median and at least a second, and it is copied only
    # when no new chunk is waiting. A provider that joins at a price above the average gets work only while `limit`
    # covers two such runs of each remaining chunk, or if no cheaper provider can run a chunk. A provider whose price
    # for all chunks exceeds `limit` gets only the chunks that no cheaper provider can run.
    #
    # While a provider is retried, its interrupted runs do not count as failures, and the job waits if it needs that
    # provider. A provider gets no more work if it fails three chunks in a row that others complete. It joins again if
    # it was only unreachable, or if its listing changes.
    #
    # After the refusal `expired` (see `hire`), the run is repeated on a new tab. After `unpaid`, the chunk is tried up
    # to three times. `settled` is logged as an error, and `limit` ends the job. Any other refusal drops the provider.
    # If the job then fails because of a `new price`, its `AllFailed` error is retryable.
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
            _restore(speaker, job, journal, check_all=check == "all")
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
    label = caller_scope(speaker).label
    return parent / (f"{name}.{label}.job" if label else f"{name}.job")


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


def _restore(speaker: Node | Context, job: CheckedJob[Outcome], journal: JobJournal, *, check_all: bool) -> None:
    if journal.damaged:
        speaker.log.warning(
            "a job's file is damaged, so some chunks may run again", path=str(journal.path), lines=journal.damaged
        )
    runs = (
        (run.chunk, run.provider, run.outcome, check_all or run.check or bool(run.outcome.trap), run.duration_s)
        for run in journal.runs
    )
    job.restore(runs, sum(tab.bill for tab in journal.tabs.values()))
