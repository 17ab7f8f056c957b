"""Runs the chunks of a job at its providers, and explains why a job cannot be completed."""

from __future__ import annotations

import asyncio
import inspect
from collections import Counter
from collections.abc import Callable

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import cancel_and_wait, spawn
from .._text._strings import clip
from ..errors import (
    AgentBusError,
    AllFailed,
    BudgetExceeded,
    Busy,
    ChainFailed,
    ChainUnavailable,
    ConfigurationError,
    EscrowRefused,
    HandlerFailed,
    NoResponders,
    NotConnected,
    Refused,
    SchemaMismatch,
)
from ..market._model import Reason
from ._codec import ChunkResult, RunChunk
from ._job_journal import JournalFailed, StoredRun
from ._job_tabs import JobTabs, price_of
from ._machine import STRIKES, CheckedJob
from ._model import Listing
from ._provider_search import ProviderSearch
from ._sandbox import Outcome

# pyright: reportPrivateUsage=false

SEARCH_PAUSE_S = 2.0
"""Seconds between two searches for further providers."""
ABSENT_S = 60.0
"""Seconds for which a provider that is restarting or unreachable is tried again, before its failures count."""


def checked_results(job: CheckedJob[Outcome]) -> dict[int, bytes]:
    agreed = ((index, chunk.result) for index, chunk in enumerate(job.chunks) if chunk.witnesses)
    return {index: result.output for index, result in agreed if not result.trap}


def unchecked_results(job: CheckedJob[Outcome]) -> dict[int, bytes]:
    """Return the results of single providers. The results of cheats, and results that differ, are left out."""
    single = ((index, chunk) for index, chunk in enumerate(job.chunks) if len(chunk.results) == 1)
    return {index: chunk.result.output for index, chunk in single if not chunk.witnesses and not chunk.result.trap}


def _outcome(reply: ChunkResult) -> Outcome:
    return Outcome(trap=clip(reply.trap, 300)) if reply.trap else Outcome(reply.output)


def _is_final(error: AgentBusError) -> bool:
    """Whether a provider will fail again in the same way. A refusal without a reason may be temporary."""
    if error.retryable:
        return False
    if isinstance(error, Refused):
        return bool(error.reason)
    return isinstance(error, ConfigurationError | ChainFailed)


def _is_interruption(error: AgentBusError) -> bool:
    """Whether an error may come from a restart or overload, a lost connection or the end of a tab."""
    stopped = isinstance(error, HandlerFailed) and error.error_type == "Cancelled"
    passes = isinstance(error, Refused) and error.reason in ("expired", "crowded")
    return stopped or passes or isinstance(error, NoResponders | NotConnected | Busy | ChainUnavailable)


class JobRunner:
    """Carries out the decisions of a `CheckedJob`, with one task for each run."""

    def __init__(
        self,
        job: CheckedJob[Outcome],
        tabs: JobTabs,
        template: RunChunk,
        inputs: list[bytes],
        timeout_s: float,
        search: ProviderSearch,
        on_checked: Callable[[int, bytes], object] | None = None,
    ) -> None:
        self._job = job
        self._tabs = tabs
        self._template = template
        self._inputs = inputs
        self._timeout_s = timeout_s
        self._search = search
        self._on_checked = on_checked
        self._reported: dict[int, bytes] = {}
        self._searching: asyncio.Task[dict[str, Listing]] | None = None
        self._stuck_at = -1  # the number of results when the job last found no provider for a chunk
        self._loop = asyncio.get_running_loop()
        self._runs: dict[asyncio.Task[Outcome], str] = {}
        self._funding: dict[asyncio.Task[None], str] = {}
        self._unfunded = Counter[str]()  # the failures in a row to open a provider's tab
        self._paused: dict[str, float] = {}  # until when a provider that has failed gets no work
        self._errors: dict[str, AgentBusError] = {}
        self._absent: dict[str, float] = {}  # the first interruption since a provider's last result

    async def report_stored(self) -> None:
        """Report the checked results of earlier attempts. Raises `AllFailed` if one of them is a trap."""
        for index in range(len(self._job.chunks)):
            await self._report(index)

    async def run(self, offers: dict[str, Listing]) -> None:
        if self._tabs.journal is not None:  # Providers that have appeared since the earlier attempts count as late.
            earlier = {run.provider for run in self._tabs.journal.runs}
            self._join({name: listing for name, listing in offers.items() if name in earlier})
        self._join(offers)
        try:
            while not self._job.done:
                try:
                    wait_s = self._start_runs()
                except AllFailed:
                    if not await self._search_once_more():
                        raise
                    continue
                if self._runs or self._funding or self._paused:
                    await self._wait(wait_s)
                elif not await self._tabs.take_back():
                    raise self._exceeded()
        finally:
            await cancel_and_wait(*self._runs, *self._funding, self._searching)

    async def _wait(self, wait_s: float | None) -> None:
        """Wait for a task or the next timer, and handle the tasks that have ended."""
        searching = self._searching = self._searching or spawn(self._find(SEARCH_PAUSE_S), "search for providers")
        tasks = [*self._runs, *self._funding, searching]
        ended, _ = await asyncio.wait(tasks, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
        for task in [task for task in self._runs if task in ended]:
            if (index := self._ended(self._runs.pop(task), task)) is not None:
                await self._report(index)
        for funding in [task for task in self._funding if task in ended]:
            self._funded(self._funding.pop(funding), funding)
        if searching.done():
            self._searching = None
            self._join(searching.result())

    async def _find(self, pause_s: float) -> dict[str, Listing]:
        await asyncio.sleep(pause_s)
        return await self._search.others({*self._job.active, *self._job.cheats})

    async def _search_once_more(self) -> bool:
        """Return whether a provider has joined a job that is about to fail."""
        stuck_before, self._stuck_at = self._stuck_at == self._job.runs, self._job.runs
        return not stuck_before and self._join(await self._find(0.0))

    def _join(self, offers: dict[str, Listing]) -> bool:
        """Add the providers that may get work, and return whether there were any."""
        joining = [listing for listing in offers.values() if self._may_join(listing)]
        late = bool(self._tabs.offers)
        for listing in joining:
            self._tabs.join(listing)
            self._job.join(listing.agent, price_of(listing), late=late)
        return bool(joining)

    def _may_join(self, listing: Listing) -> bool:
        """A provider that was dropped returns only if it was unreachable, or if its listing has changed."""
        name = listing.agent
        if name in self._job.active or name in self._job.cheats or name in self._runs.values():
            return False
        return listing != self._tabs.offers.get(name) or isinstance(self._errors.get(name), NoResponders | NotConnected)

    def _start_runs(self) -> float | None:
        """Give work to the idle providers, and return the seconds until the next timer. Raises if the job is stuck."""
        job, now = self._job, self._loop.time()
        if (index := job.hopeless()) is not None:
            raise self._unsolved(index)
        self._paused = {name: until for name, until in self._paused.items() if until > now and name in job.active}
        job.tick(now)
        for name in job.active:
            if name in self._paused:
                continue
            if not self._tabs.ready(name):
                self._fund(name)
            elif (index := job.assign(name, now)) is not None:
                self._runs[spawn(self._run(name, index), f"chunk {index} at {name}", expected=AgentBusError)] = name
        if not self._runs and not self._funding and not self._paused:
            if not (wanted := [name for name in job.active if job.work_for(name) is not None]):
                raise self._unsolved(next(iter(job.pending), sum(chunk.done for chunk in job.chunks)))
            if not any(map(job.affordable, wanted)):
                raise self._exceeded()
        timers = [each for each in (job.tick(now), *self._paused.values()) if each is not None]
        return min(timers) - now if timers else None

    def _fund(self, name: str) -> None:
        """Open a tab apart from any run, so that the wait for a block does not make the run a straggler."""
        needed = name not in self._funding.values() and self._job.affordable(name)
        if needed and self._job.work_for(name) is not None and (tab := self._tabs.allocate(name)) is not None:
            self._funding[spawn(self._tabs.fund(tab), f"open a tab with {name}", expected=AgentBusError)] = name

    def _funded(self, name: str, task: asyncio.Task[None]) -> None:
        try:
            task.result()
        except JournalFailed:
            raise
        except AgentBusError as error:
            self._errors[name] = error
            if self._wait_for_return(name, error):
                return
            self._unfunded[name] += 1
            self._paused[name] = self._loop.time() + backoff_s(self._unfunded[name] - 1, 1.0, 5.0)
            if _is_final(error) or self._unfunded[name] > STRIKES:
                self._job.active.pop(name, None)
        else:
            del self._unfunded[name]

    def _wait_for_return(self, name: str, error: AgentBusError) -> bool:
        """Pause a provider after an interruption. Returns False for other errors, and when the absence is too long."""
        now = self._loop.time()
        if not _is_interruption(error) or (absent_s := now - self._absent.setdefault(name, now)) >= ABSENT_S:
            return False
        self._paused[name] = now + min(max(0.2, absent_s), 5.0)
        return True

    async def _run(self, name: str, index: int) -> Outcome:
        began = self._loop.time()
        tab = await self._tabs.tab(name)
        asked = RunChunk(input=self._inputs[index])
        asked.MergeFrom(self._template)

        def store(reply: ChunkResult, tab_id: str) -> None:
            if self._tabs.journal is not None and set(reply.features) == set(asked.features):
                run = StoredRun(index, name, _outcome(reply), self._job.checks(name), self._loop.time() - began)
                self._tabs.journal.delivered(tab_id, price_of(tab.listing), run)

        reply = await tab._single(tab.stream(asked, ChunkResult, timeout_s=self._timeout_s), store)
        if set(reply.features) != set(asked.features):
            raise SchemaMismatch(f"{name!r} has ignored the job's options. Remove this provider from providers=")
        return _outcome(reply)

    def _ended(self, name: str, task: asyncio.Task[Outcome]) -> int | None:
        """Return the index of the chunk, if the run has delivered a result."""
        job, now = self._job, self._loop.time()
        try:
            outcome = task.result()
        except JournalFailed:
            raise
        except AgentBusError as error:
            self._errors[name] = error
            if self._wait_for_return(name, error):
                job.interrupted(name)
            else:
                self._paused[name] = now + backoff_s(job.failed(name, final=_is_final(error)) - 1, 0.2, 5.0)
            expired = isinstance(error, Refused) and error.reason == "expired"
            self._tabs.run_ended(name, retire=expired or name not in job.active)
            return None
        self._absent.pop(name, None)
        self._errors.pop(name, None)
        index = job.finished(name, outcome, now, doubtful=bool(outcome.trap))
        for cheat in job.cheats:
            self._tabs.stop_paying(cheat)
        self._tabs.run_ended(name, retire=name not in job.active)
        return index

    async def _report(self, index: int) -> None:
        """Pass a checked result to the caller, or end the job if it is a trap."""
        chunk = self._job.chunks[index]
        if not chunk.witnesses:
            return
        if trap := chunk.result.trap:
            new_id = ". Such a change needs a new id, so leave out the chunks in this error's `results` and `unchecked`"
            error = AllFailed(
                f"the program fails on chunk {index}: {trap}. Two providers report this trap. Correct the program or "
                "the chunk, raise fuel or memory, or allow a refused call with fixed_clock or seeded_random"
                + (new_id if self._tabs.journal else ""),
                failures={witness: HandlerFailed(trap, error_type="Trap") for witness in sorted(chunk.witnesses)},
            )
            error.retryable = False
            raise error
        if self._on_checked is not None and self._reported.get(index) != chunk.result.output:
            self._reported[index] = chunk.result.output
            if inspect.isawaitable(returned := self._on_checked(index, chunk.result.output)):
                await returned

    def _own_failure(self) -> AgentBusError | None:
        """Return the error that shows that the buyer is at fault. Providers never reply with errors of a chain."""
        errors = self._errors
        refusals = [error for error in errors.values() if isinstance(error, EscrowRefused)]
        if overdraft := next((error for error in refusals if error.reason == Reason.OVERDRAFT), None):
            return overdraft
        if refusals and not self._job.active and len(refusals) == len(errors):
            return refusals[0]
        unused = not self._job.active and not self._job.runs
        if unused and all(isinstance(error, ConfigurationError) for error in errors.values()):
            return next(iter(errors.values()), None)
        return next((error for error in errors.values() if isinstance(error, ChainFailed)), None)

    def _unsolved(self, index: int) -> AgentBusError:
        if (own := self._own_failure()) is not None:
            return own
        errors, results = self._errors, self._job.chunks[index].results
        reasons = [f"{name}: {clip(str(error), 300)}" for name, error in list(errors.items())[:5]]
        problem = "no second provider can confirm the result of" if results else "no provider can run"
        if len(results) > 1:
            problem = "no two providers deliver the same result for"
            reasons.insert(0, f"the results of {', '.join(sorted(results))} all differ")
        if self._job.cheats:
            reasons.append(f"{', '.join(self._job.cheats)} cheated")
        failure = AllFailed(
            f"{problem} chunk {index} ({'; '.join(reasons)}). Fix the cause, or start more providers",
            failures=errors,
        )
        repriced = any(isinstance(error, Refused) and error.reason == "new price" for error in errors.values())
        failure.retryable = repriced or not errors or not all(map(_is_final, errors.values()))
        return failure

    def _exceeded(self) -> BudgetExceeded:
        chunks, checked = self._job.chunks, checked_results(self._job)
        locked = f", and providers have not released {self._tabs.locked} ticks" if self._tabs.locked else ""
        remedy = "Continue the job with a higher limit" if self._tabs.journal else "Run the other chunks in a new job"
        return BudgetExceeded(
            f"the job has reached its limit after {self._job.runs} runs for {self._job.spent} ticks{locked}. The "
            f"error's `results` has the {len(checked)} checked results of {len(chunks)}, and `unchecked` has "
            f"{len(unchecked_results(self._job))} more. {remedy}"
        )
