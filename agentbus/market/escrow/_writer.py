"""Runs the effects of `LedgerMachine` against the ledger's bucket.

One task, `run`, reads and commits. Meanwhile, any number of tasks may call `do`, and their commands form the next
batch. Each ledger has its own bucket, with the keys ``tx.*``, ``account.*``, ``hold.*``, ``writer`` and ``lease``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from ..._concurrency._retry import OutageLog, retry
from ..._lowlevel.storage import OutcomeUnknown, backend_of, pending_write
from ...errors import AgentBusError, Busy, Closed, Conflict, StorageFailed, StorageFull
from ...storage import Bucket, Put
from ...transports._interface import Transport
from .._model import Refusal, Tick
from ._codec import read_record, write_record
from ._machine import (
    CommandOutcome,
    Commit,
    Committed,
    Conflicted,
    Deposed,
    Effect,
    Event,
    Fail,
    Fetched,
    FetchRecords,
    Full,
    LedgerMachine,
    Submit,
    Unanswered,
)
from ._model import ROOM, Command, EscrowConfig, Receipt, Record

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


def bucket_name(ledger: str) -> str:
    return f"escrow-{ledger}"


async def open_ledger(transport: Transport, ledger: str, *, realm: str, config: EscrowConfig) -> Bucket:
    """Open or create the ledger's bucket. Raises `StorageFailed`, `NotConnected`."""
    name = bucket_name(ledger)
    return await Bucket.open(transport, name, realm=realm, replicas=config.replicas, max_bytes=config.max_bytes)


async def fetch(
    bucket: Bucket, key: str, *, confirmed: bool = False, timeout_s: float | None = None
) -> tuple[int, Record | None]:
    """Return the revision of a key (0 if it was never written) and its record. Raises `StorageFailed`."""
    try:
        async with asyncio.timeout(timeout_s):
            found = await backend_of(bucket).latest(key, confirmed=confirmed)
    except TimeoutError:
        remedy = bucket.uplink_hint or "Check the broker's servers."
        raise StorageFailed(f"the ledger's store did not answer a read in {timeout_s:g} s. {remedy}") from None
    if found is None:
        return 0, None
    return found.entry.revision, None if found.entry.deleted else read_record(key, found.entry.value)


READS = 64
"""Records that are read at once."""
CONFIRMED_READS = 512
"""The same for confirmed reads, which can take a second but wait together."""
CONFLICT_S = 0.01
"""Seconds before the books are read again after a conflict."""
RETRY_S = 0.25
"""Seconds before a store that did not answer is asked again."""

Outcome = Receipt | Refusal


class EscrowWriter:
    """Writes one ledger until another writer replaces it.

    Args:
        bucket: The ledger's bucket.
        machine: Makes the decisions.
        ledger: The name of the ledger.
        clock: Returns the Unix time.
        logger: Receives storage problems and handovers.
    """

    def __init__(
        self,
        bucket: Bucket,
        machine: LedgerMachine,
        ledger: str,
        clock: Callable[[], float],
        logger: FilteringBoundLogger,
    ) -> None:
        self._bucket = bucket
        self._machine = machine
        self._ledger = ledger
        self._clock = clock
        self._logger = logger
        self._store_outage = OutageLog(logger.bind(ledger=ledger), "ledger waits for its store")
        self._tickets = count(1)
        self._waiting: dict[int, asyncio.Future[Outcome]] = {}
        self._wake = asyncio.Event()
        self._over = ""
        self._outage = ""  # the last error of a commit that is still being repeated

    @property
    def over(self) -> bool:
        """Whether this writer has stopped or was replaced."""
        return self._machine.deposed or bool(self._over)

    async def do(self, transaction: str, by: str, command: Command) -> Outcome:
        """Execute a command, and return when it is committed or refused.

        The command is executed even if the caller stops waiting. A later call with the same id returns the receipt.

        Raises:
            Busy: The command was not started, because too many are waiting or this writer was replaced.
            StorageFailed: The store did not respond, so the outcome is unknown.
        """
        if self._over:
            raise Busy(self._over)
        if self._outage:
            raise StorageFailed(self._outage)
        ticket = next(self._tickets)
        future = self._waiting[ticket] = asyncio.get_running_loop().create_future()
        submit = Submit(ticket=ticket, transaction=transaction, by=by, command=command)
        self._carry_out(self._machine.handle(submit, self._clock()))
        self._wake.set()
        return await future

    async def run(self) -> None:
        """Runs until it is replaced, or the transport is closed. Waiting calls then get an error."""
        machine = self._machine
        why = "the ledger's writer was stopped"
        try:
            while not machine.deposed:
                if machine.next_deadline() is None:
                    self._wake.clear()
                    await self._wake.wait()
                asked = self._carry_out(machine.handle(Tick(), self._clock()))
                while asked is not None:
                    answer = await self._ask(asked)
                    asked = self._carry_out(machine.handle(answer, self._clock()))
            why = "another writer has replaced this one"
        except Closed:
            why = "the transport was closed"
        finally:
            self._over = f"{why}. Repeat the call with the same id"
            self._fail_waiting(self._over)

    def _fail_waiting(self, why: str) -> None:
        for ticket in list(self._waiting):
            if (future := self._take(ticket)) is not None:
                future.set_exception(StorageFailed(why))

    def _carry_out(self, effects: Sequence[Effect]) -> FetchRecords | Commit | None:
        """Answers waiting calls; returns the next operation for the store."""
        asked = None
        for effect in effects:
            match effect:
                case CommandOutcome():
                    if (future := self._take(effect.ticket)) is not None:
                        future.set_result(effect.outcome)
                case Fail():
                    if (future := self._take(effect.ticket)) is not None:
                        future.set_exception(StorageFailed(effect.why) if effect.unknown else Busy(effect.why))
                case Deposed():
                    self._logger.info("ledger handed over", ledger=self._ledger, why=effect.why)
                case FetchRecords() | Commit():
                    asked = effect
        return asked

    def _take(self, ticket: int) -> asyncio.Future[Outcome] | None:
        future = self._waiting.pop(ticket, None)
        return None if future is None or future.done() else future

    # -- the store -------------------------------------------------------------------------------------------------

    async def _ask(self, effect: FetchRecords | Commit) -> Event:
        try:
            if isinstance(effect, FetchRecords):
                answer = Fetched(await self._fetch(effect))
            else:
                answer = Committed(await self._commit(effect))
        except Conflict, OutcomeUnknown:  # neither can be stored later, and the machine looks up the transactions
            await asyncio.sleep(CONFLICT_S)
            return Conflicted()
        except Closed:
            raise
        except StorageFull:
            self._logger.error("ledger is full", ledger=self._ledger, remedy=ROOM)
            await asyncio.sleep(RETRY_S)
            return Full()
        except AgentBusError as error:
            self._store_outage.failed(error)
            await asyncio.sleep(RETRY_S)
            return Unanswered(str(error))
        self._store_outage.ended()
        return answer

    async def _commit(self, commit: Commit) -> tuple[int, ...]:
        """Repeat a commit until it is stored or refused. Meanwhile, callers receive the error of the last attempt."""
        puts = (
            Put(change.key, write_record(change.record, self._ledger), change.expected) for change in commit.changes
        )
        write = pending_write(self._bucket, *puts)

        def failed(error: AgentBusError) -> None:
            self._store_outage.failed(error)
            self._outage = str(error)
            self._fail_waiting(self._outage)

        try:
            return await retry(
                lambda: write.send(timeout_s=self._machine.config.commit_s),
                AgentBusError,
                RETRY_S,
                only_if=lambda error: write.undecided and not isinstance(error, Closed),
                on_retry=failed,
            )
        finally:
            self._outage = ""

    async def _fetch(self, effect: FetchRecords) -> dict[str, tuple[int, Record | None]]:
        found: dict[str, tuple[int, Record | None]] = {}
        one = partial(fetch, self._bucket, confirmed=effect.confirmed, timeout_s=self._machine.config.commit_s)
        at_once = CONFIRMED_READS if effect.confirmed else READS
        for first in range(0, len(effect.keys), at_once):
            some = effect.keys[first : first + at_once]
            read = await asyncio.gather(*map(one, some), return_exceptions=True)
            for key, each in zip(some, read, strict=True):
                if isinstance(each, BaseException):
                    raise each
                found[key] = each
        return found
