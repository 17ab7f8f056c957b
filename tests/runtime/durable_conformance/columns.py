"""The columns of the table. Each is one routine event, with one scenario that returns an `Outcome`.

The scenarios use the default settings, with three exceptions. A backlog needs `concurrency=1`, because some kinds would
otherwise start a thousand handlers at once. Live work that waits in a backlog or for crashed workers gets a deadline,
because a job's default is five seconds. The column `retry_middleware` sets the options that it tests.

The columns about sharing a load have only direct rows, because in a nested row the backlog would mostly wait at the
sender. The columns about a repeated sender have only nested rows.
"""

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass
from enum import Enum

from agentbus import Busy
from agentbus.middleware import retry

from .kinds import (
    ALL_DIRECT,
    CALLS,
    EVENT,
    HANDLERS,
    JOBS,
    NESTED,
    ONE_KEY_CALLS,
    RECEIVERS,
    ROWS,
    SENDERS,
    direct,
    nested,
)

try:
    import httpx2 as httpx
except ImportError:  # The test environment for Windows has only httpx.
    import httpx

PROMISES = {
    1: "Added workers help.",
    2: "A planned stop fails nothing.",
    3: "Stored work outlasts an outage.",
    4: "A bad message harms only itself.",
    5: "An overload fails only the excess.",
    6: "A repetition has the same key.",
}
LONG_DEADLINE_S = 600
OUTAGE_S = 6
"""Twice as long as the five attempts that a bug gets."""
DIRECT_AND_CALLS = ALL_DIRECT + nested(SENDERS, CALLS) + ONE_KEY_CALLS
"""The rows for a failing worker. A publisher never sees such a failure, so only `bug` also runs with each publisher."""


class Outcome(Enum):
    # The outcomes that the promises require.
    SHARED = "the added workers take a share of the backlog"
    DONE = "the work is done once"
    CONTAINED = "only the bad work fails, and the failure is visible and can be retried"
    AT_CAPACITY = "the worker keeps delivering results"
    SAME_KEY = "each piece of work has one key of its own"
    WRAPPED = "all six kinds of middleware have their effects"

    # The other outcomes.
    NOT_SHARED = "the backlog stays with the first workers"
    FAILED = "work fails with an error or a dead letter"
    UNLISTED = "work is neither done nor listed as failed"
    REPEATED = "a handler runs again"
    LEFT_TO_MODEL = "the model receives the error as the result of its tool"
    NOT_GIVEN_UP = "the bad work exceeds its limit of attempts, or its caller gets a retryable error"
    HARMS_OTHERS = "good work fails or stays blocked"
    RETRY_FAILS = "the work cannot be retried after the fix"
    COLLAPSED = "the worker spends its time on work that misses its deadline"
    NEW_KEY = "a repetition has a new key"
    NEW_SENDER_KEY = "the repeated sender has a new key or message id"
    SHARED_KEY = "two pieces of work have the same key"
    FOREIGN_MESSAGE = "middleware gets a message of agentbus itself"
    CONTEXT_LOST = "the handler does not see the context variable that its middleware has set"
    CALLER_MISJUDGED = "a refused caller starts work or leaves a record"
    MESSAGE_UNCHANGED = "the handler does not get the message that its middleware has passed on"
    RESULT_UNCHANGED = "the result is not the one that the middleware has returned or raised"
    NOT_RETRIED = "an error inside the middleware `retry` is not retried"
    NOT_CANCELLED = "the handler is not cancelled at its deadline"


@dataclass(frozen=True)
class Column:
    scenario: Callable
    promise: int | None  # None for the columns of `middleware_columns`
    expected: Outcome
    rows: tuple

    @property
    def name(self):
        return self.scenario.__name__


COLUMNS = []


def column(promise, expected, rows=ROWS):
    """Turn a scenario into a `Column`, and add it to the table."""

    def add(scenario):
        COLUMNS.append(Column(scenario, promise, expected, tuple(rows)))
        return COLUMNS[-1]

    return add


def batch(size):
    return [str(number) for number in range(size)]


def work_for(seconds):
    return lambda run: asyncio.sleep(seconds)


async def completion(fleet, names, timeout_s=30):
    """Wait for work that should succeed."""
    succeeded = await fleet.wait(lambda: fleet.succeeded(*names), timeout_s, or_failure=True)
    if await fleet.failures():
        return Outcome.FAILED
    if fleet.model_gave_up():
        return Outcome.LEFT_TO_MODEL
    if not succeeded:
        return Outcome.UNLISTED
    return Outcome.DONE if len(fleet.done) == len(set(fleet.done)) else Outcome.REPEATED


@column(1, Outcome.SHARED, ALL_DIRECT)
async def added_worker(fleet):
    """Two workers have a backlog, and two more start. Their fair share is eight pieces of work, and three suffice."""
    names = batch(20)
    fleet.deadline_s = LONG_DEADLINE_S
    await fleet.start(work_for(2), workers=2, concurrency=1)
    fleet.submit(*names)
    await asyncio.sleep(3)
    await fleet.add_worker()
    await fleet.add_worker()
    if (outcome := await completion(fleet, names, timeout_s=60)) is not Outcome.DONE:
        return outcome
    share = sum(run.node in fleet.workers[2:] for run in fleet.runs)
    return Outcome.SHARED if share >= 3 else Outcome.NOT_SHARED


@column(2, Outcome.DONE)
async def deployment(fleet):
    """A rolling deployment replaces the worker and then the sender, while work runs and further work waits."""
    names = batch(5)
    fleet.deadline_s = LONG_DEADLINE_S
    await fleet.start(work_for(1), workers=1, concurrency=1)
    fleet.submit(*names)
    await fleet.wait(lambda: len(fleet.runs) >= 3, 10)
    await fleet.add_worker()
    await fleet.sim.stop(fleet.workers[0])
    if old_sender := fleet.sender:
        await fleet.add_sender()
        await fleet.sim.stop(old_sender)
    outcome = await completion(fleet, names)
    return Outcome.REPEATED if len(fleet.runs) > len(names) else outcome


@column(2, Outcome.DONE, ALL_DIRECT)
async def scale_down(fleet):
    """Three workers share a backlog, and the worker that got the first piece of work stops."""
    names = batch(12)
    fleet.deadline_s = LONG_DEADLINE_S
    await fleet.start(work_for(2), workers=3, concurrency=1)
    fleet.submit(*names)
    await fleet.wait(lambda: fleet.runs, 10)
    await asyncio.sleep(1)
    await fleet.sim.stop(fleet.runs[0].node)
    outcome = await completion(fleet, names)
    await asyncio.sleep(30)  # The broker would deliver an unacknowledged event again after this time.
    return Outcome.REPEATED if len(fleet.runs) > len(names) else outcome


@column(3, Outcome.DONE)
async def restart(fleet):
    """Work is sent while its only worker is down for a restart."""
    await fleet.start(workers=1)
    await fleet.sim.stop(fleet.workers[0])
    fleet.submit("a", patient=True)
    await asyncio.sleep(OUTAGE_S)
    await fleet.sim.restart(fleet.workers[0])
    return await completion(fleet, ["a"])


@column(3, Outcome.DONE, DIRECT_AND_CALLS)
async def http_503(fleet):
    """A service that the worker calls is overloaded for a while."""

    async def work(run):
        if is_overloaded:
            response = httpx.Response(503, request=httpx.Request("POST", "https://bank.invalid"))
            response.raise_for_status()

    is_overloaded = True
    await fleet.start(work, workers=1)
    fleet.submit("a", patient=True)
    await fleet.wait(lambda: fleet.runs, 10)
    await asyncio.sleep(OUTAGE_S)
    is_overloaded = False
    return await completion(fleet, ["a"])


async def containment(fleet, harm, max_runs, timeout_s, workers=None):
    """Send bad and good work. Wait for the bad work to fail, and then fix the handler and retry."""

    async def work(run):
        if run.name == "bad" and not is_fixed:
            await harm(run)

    is_fixed = False
    await fleet.start(work, workers=workers)
    fleet.submit("bad")
    fleet.submit("good", patient=True)
    if await fleet.wait(lambda: len(fleet.runs_of("bad")) > max_runs, timeout_s, or_failure=True):
        return Outcome.NOT_GIVEN_UP
    if fleet.model_gave_up():
        return Outcome.LEFT_TO_MODEL
    if not await fleet.failures():
        return Outcome.UNLISTED
    if not await fleet.wait(lambda: fleet.succeeded("good"), 60):
        return Outcome.HARMS_OTHERS
    if any(error.retryable for error in fleet.errors.values()):
        return Outcome.NOT_GIVEN_UP
    is_fixed = True
    await fleet.retry_failures()
    return Outcome.CONTAINED if await fleet.wait(lambda: fleet.succeeded("bad"), 30) else Outcome.RETRY_FAILS


@column(4, Outcome.CONTAINED)
async def bug(fleet):
    """The handler raises `KeyError` for one message."""

    async def fail(run):
        raise KeyError(run.name)

    return await containment(fleet, fail, max_runs=5, timeout_s=30, workers=1)


@column(4, Outcome.CONTAINED, DIRECT_AND_CALLS)
async def crash(fleet):
    """One message kills each process that handles it, and a service manager restarts the process."""

    def kill(node):
        fleet.sim.crash(node)
        fleet.sim.supervise(node)

    async def run_out_of_memory(run):
        await asyncio.sleep(0.1)
        asyncio.get_running_loop().call_soon(kill, run.node, context=outside_nodes)
        await asyncio.Event().wait()

    outside_nodes = copy_context()
    fleet.deadline_s = LONG_DEADLINE_S
    return await containment(fleet, run_out_of_memory, fleet.row.kind.max_crashes, timeout_s=330)


@column(5, Outcome.AT_CAPACITY, ALL_DIRECT)
async def overload(fleet):
    """Work arrives twice as fast as the worker can do it. Live work may expire, but all stored work must be done."""
    names = batch(20)
    fleet.deadline_s = 3
    await fleet.start(work_for(1), workers=1, concurrency=1)
    for name in names:
        fleet.submit(name)
        await asyncio.sleep(0.5)
    capacity = len(names) / 2
    if sum(map(fleet.succeeded, names)) < 0.7 * capacity:
        return Outcome.COLLAPSED
    if fleet.row.kind.stored and (outcome := await completion(fleet, names)) is not Outcome.DONE:
        return outcome
    await asyncio.sleep(fleet.deadline_s)
    fleet.submit("later")
    return Outcome.AT_CAPACITY if await fleet.wait(lambda: fleet.succeeded("later"), 5) else Outcome.HARMS_OTHERS


@column(5, Outcome.DONE, direct(*JOBS, EVENT))
async def large_batch(fleet):
    """A client sends more photos at once than its send buffer of 64 MiB holds, and there is time to handle them all.

    Each run takes a CPU second, so the rows are only the kinds that are meant for batches.
    """
    names = batch(80)
    fleet.sim.broker.exchange.network.observer = None  # The event log would spend seconds on digests of the photos.
    fleet.deadline_s = LONG_DEADLINE_S
    await fleet.start(work_for(0.1), workers=1)
    fleet.submit(*names, photo=bytes(900_000))
    return await completion(fleet, names)


def compare_keys(fleet):
    pairs = {(run.name, run.idempotency_key) for run in fleet.runs}
    if len({key for _, key in pairs}) < len(pairs):
        return Outcome.SHARED_KEY
    return Outcome.NEW_KEY if len({name for name, _ in pairs}) < len(pairs) else Outcome.SAME_KEY


@column(6, Outcome.SAME_KEY, DIRECT_AND_CALLS)
async def lost_response(fleet):
    """The worker's first call to a bank times out, so its outcome is unknown."""

    async def work(run):
        if run.name == "a" and len(fleet.runs_of("a")) == 1:
            raise TimeoutError("the bank did not respond")

    await fleet.start(work)
    fleet.submit("a", "b", patient=True)
    outcome = await completion(fleet, ["a", "b"])
    return compare_keys(fleet) if outcome is Outcome.DONE else outcome


async def keys_after_second_attempt(fleet, attempts):
    if not await fleet.wait(lambda: len(attempts) > 1 and fleet.done, 60):
        return Outcome.UNLISTED
    await asyncio.sleep(2)  # A second event may still be on its way.
    if len(set(attempts)) > 1:
        return Outcome.NEW_SENDER_KEY
    outcome = compare_keys(fleet)
    if outcome is Outcome.SAME_KEY and fleet.row.kind.deduplicates and len(fleet.runs) > 1:
        return Outcome.REPEATED
    return outcome


@column(6, Outcome.SAME_KEY, NESTED)
async def sender_takeover(fleet):
    """The sender crashes after it has sent the work, and a new node repeats the sender's handler."""
    attempts = []

    async def hang_once(ctx):
        attempts.append((ctx.message_id, ctx.idempotency_key))
        if len(attempts) == 1:
            await asyncio.Event().wait()

    fleet.after_sending = hang_once
    await fleet.start(workers=1)
    fleet.submit("a")
    await fleet.wait(lambda: attempts, 10)
    fleet.sim.crash(fleet.sender)
    await fleet.add_sender()
    return await keys_after_second_attempt(fleet, attempts)


@column(6, Outcome.SAME_KEY, nested(HANDLERS, RECEIVERS) + ONE_KEY_CALLS)
async def retry_middleware(fleet):
    """A sender fails after it has sent the work, and `retry()` repeats its handler."""
    attempts = []

    async def fail_once(ctx):
        attempts.append((ctx.message_id, ctx.idempotency_key))
        if len(attempts) == 1:
            raise Busy("the warehouse is busy")

    fleet.after_sending = fail_once
    fleet.sender_options = {"middleware": (retry(),)}
    await fleet.start(workers=1)
    fleet.submit("a")
    return await keys_after_second_attempt(fleet, attempts)
