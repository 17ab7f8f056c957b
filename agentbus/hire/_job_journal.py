"""The write-ahead log of a job that has an id: its results, its tabs and its payments.

A buyer pays in arrears, so a killed buyer leaves both paid results and debts. The next attempt reads the results from
the journal. It also repeats the last payment of each open tab, whose outcome is unknown, and pays the rest of the bill.

Invariant: a payment starts only when the disk has that payment and all results that it pays for.

Each line is a CRC-32 and a JSON object. The first line describes the job.
"""

from __future__ import annotations

import asyncio
import json
import os
import zlib
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import AsyncGenerator, Generator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from .._support._file_operations import open_locked, sync_path, unlock, write_at
from ..errors import Busy, ConfigurationError, StorageFailed
from ._model import Listing, Payee, Payment, TabTerms
from ._sandbox import Outcome


class JournalFailed(StorageFailed):
    """The journal cannot be read or written, which ends the job."""

    retryable = False


@dataclass(frozen=True, slots=True)
class StoredRun:
    """A provider's result. `check` is whether the chunk was chosen for a check."""

    chunk: int
    provider: str
    outcome: Outcome
    check: bool
    duration_s: float


@dataclass(slots=True)
class StoredTab:
    """A tab of an earlier attempt.

    Attributes:
        opening: The listing, the terms, and whether the seller acknowledges totals. It is None once the tab is closed.
        delivered: The price of the stored results.
        confirmed: The latest payment that is known to be made.
        paying: The total of the latest payment that was started.
    """

    opening: tuple[Listing, TabTerms, bool] | None = None
    delivered: int = 0
    confirmed: Payment = field(default_factory=Payment)
    paying: int = 0

    @property
    def bill(self) -> int:
        return max(self.delivered, self.paying)


class JobJournal:
    """One job's file, which `open_journal` has locked. The methods raise `JournalFailed`.

    Attributes:
        runs, tabs: What the earlier attempts have stored.
        damaged: The number of lines that could not be read.
    """

    def __init__(self, path: Path, descriptor: int, description: Mapping[str, object]) -> None:
        self.runs: list[StoredRun] = []
        self.tabs = defaultdict[str, StoredTab](StoredTab)
        self.damaged = 0
        self.path = path
        self._descriptor = descriptor
        self._description = description
        self._size = 0
        self._folder_synced = False
        self._failure: JournalFailed | None = None

    def load(self) -> None:
        """Read the file. A last line that a crash has cut short is overwritten by the next record."""
        description: Mapping[str, object] | None = self._description
        with _file_errors(self.path), self.path.open("rb") as file:
            for line in file:
                if not line.endswith(b"\n"):
                    break
                record = _decode(line)
                if not self._size:
                    description = record
                elif record is None:
                    self.damaged += 1
                else:
                    self._apply(record)
                self._size += len(line)
                if description is None or description.get("format") != self._description["format"]:
                    raise JournalFailed(
                        f"{self.path} is damaged, or is from another version. Restore the file, or use another id"
                    )
            if self.damaged or any(tab.bill or tab.opening for tab in self.tabs.values()):
                self._check_same_job(description)
            else:  # Nothing was delivered or is still open, so a corrected call may use the id.
                os.truncate(self.path, 0)
                self._size = 0

    def _check_same_job(self, stored: Mapping[str, object]) -> None:
        changes = [
            "other chunks" if name == "chunks" else f"{name}={stored.get(name)!r} instead of {value!r}"
            for name, value in self._description.items()
            if stored.get(name) != value and (name, value) != ("check", "all")  # A job may become stricter.
        ]
        if changes:
            raise ConfigurationError(
                f"the job {self.path.stem!r} was started with {' and '.join(changes)}. Repeat the original call, or "
                f"use another id. To discard the job and its results, delete {self.path}"
            )

    def _apply(self, record: dict[str, Any]) -> None:
        tab, kind = self.tabs[record["tab"]], record["kind"]
        if kind == "opened":
            terms = record["terms"]
            terms |= {"secret": bytes.fromhex(terms["secret"]), "payee": Payee(**terms["payee"])}
            tab.opening = Listing(**record["listing"]), TabTerms(**terms), record["acknowledged"]
        elif kind == "result":
            outcome = Outcome(b64decode(record["output"]), record["trap"])
            self.runs.append(
                StoredRun(record["chunk"], record["provider"], outcome, record["check"], record["duration_s"])
            )
            tab.delivered += record["price"]
        elif kind == "paying":
            tab.confirmed = Payment(record["number"], record["paid"], bytes.fromhex(record["proof"]))
            tab.paying = record["total"]
        elif kind == "closed":
            tab.opening, tab.confirmed = None, Payment(total=record["paid"])

    def opened(self, listing: Listing, terms: TabTerms, *, acknowledged: bool) -> None:
        fields = asdict(terms) | {"secret": terms.secret.hex()}
        self._append("opened", terms.id, listing=asdict(listing), terms=fields, acknowledged=acknowledged)

    def delivered(self, tab: str, price: int, run: StoredRun) -> None:
        self._append(
            "result",
            tab,
            chunk=run.chunk,
            provider=run.provider,
            price=price,
            check=run.check,
            duration_s=round(run.duration_s, 3),
            trap=run.outcome.trap,
            output=b64encode(run.outcome.output).decode(),
        )

    async def paying(self, tab: str, previous: Payment, total: int) -> None:
        """Record the arguments of `Payments.pay`, and flush the file to the disk."""
        self._append(
            "paying", tab, number=previous.number, paid=previous.total, proof=previous.proof.hex(), total=total
        )
        await self.flush()

    async def flush(self) -> None:
        """Write all records to the disk. The buyer then may pay for the results, or confirm their price."""
        if self._failure is not None:
            raise self._failure
        with _file_errors(self.path):
            await asyncio.to_thread(sync_path, self.path)
            if not self._folder_synced:
                await asyncio.to_thread(sync_path, self.path.parent)
                self._folder_synced = True

    def closed(self, tab: str, paid: int) -> None:
        self._append("closed", tab, paid=paid)

    def _append(self, kind: str, tab: str, **fields: object) -> None:
        """Write without yielding to the event loop, so that no payment can overtake a result."""
        if self._failure is not None:  # A later payment might otherwise cover a result that is not stored.
            raise self._failure
        rest = (b"" if self._size else _encode(self._description)) + _encode({"kind": kind, "tab": tab, **fields})
        try:
            with _file_errors(self.path):
                while rest:
                    written = write_at(self._descriptor, rest, self._size)
                    rest, self._size = rest[written:], self._size + written
        except JournalFailed as error:
            self._failure = error
            raise

    def close(self) -> None:
        self._failure = JournalFailed(f"the job {self.path.stem!r} has ended. Call `compute` again to continue it")
        unlock(self._descriptor)
        os.close(self._descriptor)


@asynccontextmanager
async def open_journal(path: Path, description: Mapping[str, object]) -> AsyncGenerator[JobJournal]:
    """Lock and read a job's file. Raises `Busy`, `JournalFailed`, or `ConfigurationError` for another job's file."""
    with _file_errors(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor = open_locked(path)
    if descriptor is None:
        raise Busy(f"the job {path.stem!r} is already running. Wait until it has ended, or use another id")
    journal = JobJournal(path, descriptor, description)
    try:
        await asyncio.to_thread(journal.load)
        yield journal
    finally:
        journal.close()


@contextmanager
def _file_errors(path: Path) -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise JournalFailed(
            f"the job cannot be stored in {path} ({error.strerror}). Check the disk and folder=, and call `compute` "
            "again with the same id"
        ) from None


def _encode(record: Mapping[str, object]) -> bytes:
    text = json.dumps(record).encode()
    return b"%08x %s\n" % (zlib.crc32(text), text)


def _decode(line: bytes) -> dict[str, Any] | None:
    checksum, _, text = line.rstrip().partition(b" ")
    return json.loads(text) if text and checksum == b"%08x" % zlib.crc32(text) else None
