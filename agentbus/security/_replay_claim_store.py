"""Store claims, so that all nodes of a durable consumer reach the same verdicts, also after restarts.

This is step 7 of replay protection, which `_replay_protection` explains.

**Location.** Each node writes its pages under its own name, ``{realm}.seen.{node}.{consumer}.{page}``, and reads the
pages of all nodes. `_replay_claim_reads` explains the cost.

**Conflicts.** A write succeeds only if no node has written the same page since this node read it (`among` of
`Transport.store`). If two nodes claim one event at two log positions, one write fails. That node reads the new data and
decides again. If a page stays contended, the node writes regardless of the other nodes, and reads their pages
afterwards (see `_replay_claim_records`). It returns to compare-and-set when no other node writes.

**Siblings** are worker processes that write under one name, so they always need compare-and-set among themselves. If
writes are slow, a process pauses after each write, so that the other processes get their turns.

**Order.** A consumer's deliveries are judged in arrival order and in batches, with one write for each page. They are
passed on only after the write is acknowledged, so every handled event has been claimed. Completions are written with
the next claim, or after `REST_S`. A lost completion leaves a claim open, which admits a redelivery but no copy.
A redelivery needs a write too, because the cache does not show whether another node has completed the event since.

**Dishonest nodes.** Each node is trusted when it reports that it has claimed or completed an event. A false report can
withhold events from the consumer, but cannot cause a completed event to be accepted again. If the broker does not
restrict nodes to their own names, anybody who may write to the stream can make such reports.
"""

from __future__ import annotations

import asyncio
import random
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from itertools import groupby, repeat
from math import inf
from operator import attrgetter
from typing import NamedTuple, Protocol

from .._concurrency._tasks import cancel, spawn, wait_for_event
from ..errors import AgentBusError, Conflict, StorageFailed
from ..messaging._durable._durable_streams import SEEN_BYTES, seen_spec
from ..transports._interface import Job, StoredMessage, Transport
from ..transports._unguessable_ids import unguessable_id
from ._claim_window import ClaimWindow
from ._replay_claim_pages import NAME_BYTES, PAGES, Page, SharedPage
from ._replay_claim_reads import RecordCache, RecordReader
from ._replay_claim_records import TENTATIVE, ClaimRecord, settle, tentative_header
from ._replay_claims import FIRST, ClaimVerdict
from ._replay_protection import WINDOW

MAX_BYTES = SEEN_BYTES
"""The largest size of the stream. When it is full nothing can be claimed."""
BATCH = 1024
"""The maximum number of deliveries in a batch."""
ENOUGH = 128
"""A batch of this size is written even if more deliveries are arriving. It is half of the events that a worker fetches,
so the other half can be handled during the write."""
CACHED = 1024
"""The number of pages that are cached in memory."""
CACHED_BYTES = 32 << 20
"""The total size of the records above which a consumer's cache is trimmed, at most once in `REST_S`."""
ATTEMPTS = 64
"""The number of write conflicts after which a claim fails."""
CONTENDED_ATTEMPTS, CONTENDED_S = 2, 0.1
"""A page is contended if a claim still conflicts after this many attempts, or after this many seconds."""
FEW_RECORDS = 4
"""The first read of a page takes this many records one after another. If there are more, it reads all in parallel."""
FRESH_S = 60.0
"""Seconds without a read after which a page no longer counts as contended."""
SLOW_S = 0.02
"""Processes with one name take turns if even their fastest write takes longer than this."""
WRITER = "Agentbus-Writer"
"""The header by which processes with one name count one another."""
REST_S = 1.0
"""Seconds without a delivery after which completions are written on their own."""


class Claimant(Protocol):
    """A delivery that waits for its verdict. `PendingDelivery` describes the attributes."""

    @property
    def page(self) -> str: ...
    @property
    def stream(self) -> bytes: ...
    @property
    def number(self) -> int: ...
    @property
    def job(self) -> Job: ...
    @property
    def issued_us(self) -> int: ...
    @property
    def then(self) -> Callable[[ClaimVerdict | AgentBusError], None]: ...


class PendingDelivery(NamedTuple):
    """A `Claimant` that is a plain record.

    Attributes:
        page, stream: The location of its claims. See `page_of`.
        issued_us: The time of the signature, in microseconds since 1970.
        then: Called with the verdict, or with the error that prevented a verdict.
    """

    page: str
    stream: bytes
    number: int
    job: Job
    issued_us: int
    then: Callable[[ClaimVerdict | AgentBusError], None]


class _CachedPage:
    """The in-memory copy of one page.

    It holds this node's bytes and the other nodes' pages as of `revision`, the claims derived from them, and the
    completions that have not been written yet.

    Attributes:
        records: The records as they are stored.
        own_revision: The revision of this node's record.
        unchecked: Whether `own` must be stored again before its claims count.
        contended_until_s: The loop time until which claims are written tentatively.
        siblings: When each other process with this node's name was last seen to write.
        turn_s: The loop time before which this process leaves the page to those processes.
    """

    __slots__ = (
        "claims",
        "completed",
        "contended_until_s",
        "others",
        "own",
        "own_revision",
        "records",
        "revision",
        "siblings",
        "turn_s",
        "unchecked",
    )

    def __init__(self) -> None:
        self.records = RecordCache()
        self.own = b""
        self.others: dict[str, Page] = {}
        self.revision = self.own_revision = 0
        self.unchecked = False
        self.contended_until_s = self.turn_s = -inf
        self.siblings: dict[str, float] = {}
        self.claims: SharedPage | None = None
        self.completed: list[tuple[bytes, int, int]] = []

    def combined(self) -> SharedPage:
        return SharedPage(Page.from_bytes(self.own), self.others.values())


class _ConsumerBacklog:
    """The pending work of one consumer: deliveries without a verdict, and pages with unwritten completions."""

    __slots__ = ("deliveries", "pages", "task", "trimmed_s", "wake")

    def __init__(self) -> None:
        self.deliveries: list[Claimant] = []
        self.pages: OrderedDict[str, _CachedPage] = OrderedDict()
        self.task: asyncio.Task[None] | None = None
        self.trimmed_s = -inf
        self.wake = asyncio.Event()

    def kept(self, page: str) -> _CachedPage:
        """Return a cached page. If the cache is full, evict old pages that have no unwritten completions."""
        kept = self.pages.get(page)
        if kept is None:
            kept = self.pages[page] = _CachedPage()
            if len(self.pages) > CACHED:
                for name, oldest in list(self.pages.items())[:BATCH]:
                    if oldest is not kept and not oldest.completed:
                        del self.pages[name]
        self.pages.move_to_end(page)
        return kept

    def trim(self, now_s: float) -> None:
        """Evict old pages that have no unwritten completions, until the records fit into `CACHED_BYTES`."""
        if now_s < self.trimmed_s + REST_S:
            return
        self.trimmed_s = now_s
        size = sum(kept.records.size for kept in self.pages.values())
        for name, kept in list(self.pages.items()):
            if size > CACHED_BYTES and not kept.completed:
                size -= self.pages.pop(name).records.size

    def fail(self, error: BaseException) -> None:
        """Give each waiting delivery an error in place of a verdict, so that it is retried."""
        deliveries, self.deliveries = self.deliveries, []
        for delivery in deliveries:
            delivery.then(StorageFailed(f"the claim of an event failed: {error!r}"))

    def unwritten(self) -> list[str]:
        """Return the pages that have unwritten completions."""
        return [page for page, kept in self.pages.items() if kept.completed]


class ClaimStore:
    """Reads and writes one node's claims in the realm's stream of claims.

    Args:
        transport: The node's transport.
        realm: The realm's name.
        node: The node's name, under which it writes.
        writer: A name that is unique to this run of this node. It is used in the message ids of the writes.
        replicas: The number of replicas in a cluster.
        timeout_s: The timeout of a read or a write, in seconds.
        shares_name: Whether other processes are likely to write under the same name.
    """

    def __init__(
        self,
        transport: Transport,
        realm: str,
        *,
        node: str,
        writer: str,
        replicas: int,
        timeout_s: float = 5.0,
        shares_name: bool = False,
    ) -> None:
        self._transport = transport
        self._prefix = f"{realm}.seen"
        self._node = node
        self._window = ClaimWindow()
        self._spec = seen_spec(realm, replicas)
        self._reader = RecordReader(transport, self._spec.name, timeout_s)
        self._writer = writer
        self._timeout_s = timeout_s
        self._shares_name = shares_name
        self._writes = 0
        self._fastest_write_s = 1.0
        self._rng = random.Random(writer)
        self._ready = asyncio.Lock()
        self._made = False
        self._lines: dict[str, _ConsumerBacklog] = {}
        self._closed = self._flushing = False

    def judge(self, consumer: str, delivery: Claimant) -> None:
        """Queue a delivery. Its callback `then` is called from the event loop, in delivery order."""
        line = self._lines.get(consumer)
        if line is None:
            line = self._lines[consumer] = _ConsumerBacklog()
        line.deliveries.append(delivery)
        if len(line.deliveries) == 1 or line.task is None:
            self._go_on(consumer, line)

    def complete(self, consumer: str, page: str, stream: bytes, number: int, place: int) -> None:
        """Record that a claimed event has been handled."""
        line = self._lines[consumer]
        (line.pages.get(page) or line.kept(page)).completed.append((stream, number, place))
        if line.task is None:
            self._go_on(consumer, line)

    async def flush(self) -> None:
        """Write the completions now. Otherwise their claims would stay open after the node has stopped."""
        self._flushing = True
        for line in self._lines.values():
            line.wake.set()
        if tasks := [line.task for line in self._lines.values() if line.task is not None]:
            await asyncio.wait(tasks)

    def close(self) -> None:
        """Stop all tasks. Pending deliveries get no verdict, and the broker will redeliver them."""
        self._closed = True
        cancel(*(line.task for line in self._lines.values()))

    def _go_on(self, consumer: str, line: _ConsumerBacklog) -> None:
        line.wake.set()
        if line.task is None and not self._closed:
            line.task = spawn(self._run(consumer, line), f"judge {consumer}", on_failure=line.fail)

    async def _run(self, consumer: str, line: _ConsumerBacklog) -> None:
        try:
            while line.deliveries or line.unwritten():
                if line.deliveries:
                    await self._judge(consumer, line)
                    continue
                line.wake.clear()
                if await wait_for_event(line.wake, 0 if self._flushing else REST_S):
                    continue
                for page in line.unwritten()[:BATCH]:
                    failed = isinstance(await self._commit(consumer, page, line.kept(page), []), AgentBusError)
                    if failed and self._flushing:
                        return
        finally:
            line.task = None

    async def _judge(self, consumer: str, line: _ConsumerBacklog) -> None:
        """Judge a batch of pending deliveries, and call their callbacks."""
        # The transport parses a long burst in slices. A write costs as much as a dozen events, so let the batch grow.
        waiting = 0
        while waiting < len(line.deliveries) < ENOUGH:
            waiting = len(line.deliveries)
            await asyncio.sleep(0)
        batch = line.deliveries[:BATCH]
        pages: dict[str, list[Claimant]] = {}
        for page, run in groupby(batch, attrgetter("page")):
            pages.setdefault(page, []).extend(run)
        judged = await asyncio.gather(
            *(self._commit(consumer, page, line.kept(page), part) for page, part in pages.items())
        )
        verdicts = {
            page: repeat(found) if isinstance(found, AgentBusError) else iter(found)
            for page, found in zip(pages, judged, strict=True)
        }
        del line.deliveries[: len(batch)]
        line.trim(_now_s())
        for delivery in batch:
            delivery.then(next(verdicts[delivery.page]))

    async def _commit(
        self, consumer: str, page: str, kept: _CachedPage, deliveries: list[Claimant]
    ) -> list[ClaimVerdict] | AgentBusError:
        """Claim the deliveries. Returns a verdict for each, or the error that prevented the verdicts."""
        try:
            await self._ensure()
            if (pause_s := kept.turn_s - _now_s()) > 0 and not self._flushing:
                await asyncio.sleep(pause_s)
            async with self._window.slot():
                began_s = _now_s()
                for attempt in range(1, ATTEMPTS + 1):
                    try:
                        return await self._attempt(f"{consumer}.{page}", kept, deliveries)
                    except Conflict:  # Another node wrote first, so read again.
                        is_late = attempt >= CONTENDED_ATTEMPTS or _now_s() - began_s > CONTENDED_S
                        if is_late and (kept.others or not self._shares_name):
                            kept.contended_until_s = _now_s() + FRESH_S
            return StorageFailed(f"{consumer}: the claim conflicted with other nodes in every attempt")
        except AgentBusError as failure:
            kept.records.listed_s = -inf  # An operator may purge an invalid record.
            return failure

    async def _attempt(self, name: str, kept: _CachedPage, deliveries: list[Claimant]) -> list[ClaimVerdict]:
        claims, kept.claims = kept.claims, None  # The stored state is unknown until the write is acknowledged.
        # A restore reuses revisions. The write below fails if this node's record was lost, so read on from that record.
        kept.records.revision = min(kept.revision, kept.own_revision)
        if claims is None or (_now_s() < kept.contended_until_s and _leaps(claims, deliveries)):
            await self._read(name, kept)
            claims = kept.combined()
        completed = kept.completed[:]
        claims.complete(completed)
        found = _verdicts(claims, deliveries)
        if claims.changed or kept.unchecked or ClaimVerdict.AGAIN in found or (completed and not deliveries):
            if _now_s() >= kept.contended_until_s:
                await self._write(name, kept, claims.own.to_bytes())
                kept.revision = kept.own_revision
                claims.written()
            elif deliveries:
                claims, found = await self._claim_tentatively(name, kept, claims, deliveries, found)
            else:  # Completions need no verdict, so nothing is read.
                await self._write(name, kept, claims.own.to_bytes(), {})
                claims.written()
            del kept.completed[: len(completed)]
        if ClaimVerdict.CONTESTED not in found:
            kept.claims = claims
        return found

    async def _claim_tentatively(
        self, name: str, kept: _CachedPage, claims: SharedPage, deliveries: list[Claimant], found: list[ClaimVerdict]
    ) -> tuple[SharedPage, list[ClaimVerdict]]:
        """Store the claims, and then check the verdicts `found` against the other nodes' pages."""
        tentative: dict[bytes, list[int]] = {}
        for delivery, verdict in zip(deliveries, found, strict=True):
            if verdict is FIRST:
                tentative.setdefault(delivery.stream, []).append(delivery.number)
        before, body = min(kept.revision, kept.own_revision), claims.own.to_bytes()
        await self._write(name, kept, body, tentative)
        written = kept.own_revision
        own, others = await self._read_all(name, kept, written)
        if all(other.revision <= before for other in others):  # No other node has written since this node did.
            kept.contended_until_s = -inf
        kept.unchecked = own.revision != written  # A sibling has written since.
        floors_us = {each: max((other.page.floor_of(each) for other in others), default=0) for each in tentative}
        for index, one in enumerate(deliveries):
            if found[index] is FIRST and one.issued_us <= floors_us[one.stream]:
                found[index] = ClaimVerdict.FORGOTTEN
                own.page.complete(one.stream, one.number, one.job.sequence)
        kept.own = own.page.to_bytes()
        if own.revision == written and kept.own != body:
            with suppress(AgentBusError):  # A redelivery of the original waits until the lost claim is gone.
                await self._write(name, kept, kept.own, {})
            kept.unchecked = True
        claims = kept.combined()
        return claims, list(map(_checked, found, _verdicts(claims, deliveries), strict=False))

    async def _write(
        self, name: str, kept: _CachedPage, body: bytes, tentative: dict[bytes, list[int]] | None = None
    ) -> None:
        """Store this node's page. With `tentative`, the write conflicts only with writes under the same name."""
        self._writes += 1
        began_s, is_probe = _now_s(), self._shares_name and (not kept.own_revision or self._rng.random() < 0.1)
        subject = f"{self._prefix}.{self._node}.{name}"
        headers = tentative_header(tentative or {}) | ({WRITER: self._writer} if self._shares_name else {}) or None
        if tentative is not None:  # If this write conflicts, the record has been replaced or lost.
            kept.records.outdated = subject
        stored = await self._transport.store(
            subject,
            body,
            message_id=unguessable_id(f"seen:{self._writer}:{self._writes}"),
            headers=headers,
            expected=kept.revision if tentative is None else kept.own_revision,
            among=f"{self._prefix}.*.{name}" if tentative is None else "",
            timeout_s=self._timeout_s,
        )
        kept.records.add(StoredMessage(subject=subject, body=body, headers=headers, sequence=stored.sequence, time_s=0))
        kept.own, kept.own_revision, kept.unchecked = body, stored.sequence, False
        self._fastest_write_s = write_s = min(self._fastest_write_s, _now_s() - began_s)
        self._reader.note_round_trip(_now_s() - began_s)
        kept.siblings = {writer: seen_s for writer, seen_s in kept.siblings.items() if began_s - seen_s < 100 * write_s}
        if write_s > SLOW_S:  # A process that always wins sees no sibling, so it sometimes pauses for one.
            turns, round_trips = len(kept.siblings) or is_probe, 2 if tentative is None else 3
            kept.turn_s = _now_s() + turns * round_trips * write_s * self._rng.uniform(1, 1.25)

    async def _read(self, name: str, kept: _CachedPage) -> None:
        """Read all nodes' versions of a page.

        If the page is cached and not contended, only the next write is read. If there are more writes, the claim
        conflicts again, and the following write is read.
        """
        pattern, contended = f"{self._prefix}.*.{name}", _now_s() < kept.contended_until_s
        if kept.revision and not contended and await self._read_next(name, kept):
            return
        newest = await self._reader.last(pattern)
        if newest is not None and contended:
            await self._read_all(name, kept, newest.sequence)
            return
        kept.own, kept.others, kept.revision, kept.own_revision = b"", {}, 0, 0  # The known records may have expired.
        kept.records.clear(_now_s())
        while newest is not None and kept.revision < newest.sequence:
            if len(kept.others) >= FEW_RECORDS:
                await self._read_all(name, kept, newest.sequence)
            elif not await self._read_next(name, kept):
                return

    async def _read_next(self, name: str, kept: _CachedPage) -> bool:
        """Read the write after the cached revision. Returns whether there is one."""
        message = await self._reader.after(f"{self._prefix}.*.{name}", kept.revision)
        if message is None:
            return False
        if TENTATIVE in (message.headers or ()):  # Such claims can be judged only together with all other records.
            kept.contended_until_s = _now_s() + FRESH_S
            await self._read(name, kept)
        else:
            self._take(message, ClaimRecord.parse(message), kept)
            kept.records.add(message)
            kept.revision = message.sequence
        return True

    async def _read_all(self, name: str, kept: _CachedPage, revision: int) -> tuple[ClaimRecord, list[ClaimRecord]]:
        """Update the records of all nodes, and settle the claims up to `revision`. Returns the own and the others."""
        own_subject = f"{self._prefix}.{self._node}.{name}"
        await self._reader.refresh(kept.records, f"{self._prefix}.*.{name}", revision)
        message = kept.records.messages.get(own_subject)
        own = ClaimRecord(0, Page(), {}) if message is None else ClaimRecord.parse(message)
        if own.tentative and own.revision > revision:
            raise Conflict(f"{own_subject}: a sibling has made claims that these records cannot settle")
        records = kept.records.others(own_subject)
        kept.others = {subject: record.page for subject, record in records.items()}
        kept.own_revision = 0
        kept.revision = revision
        if message is not None:
            self._take(message, own, kept)
        settle(own, list(records.values()), revision)
        kept.own, kept.contended_until_s = own.page.to_bytes(), _now_s() + FRESH_S
        return own, list(records.values())

    def _take(self, message: StoredMessage, record: ClaimRecord, kept: _CachedPage) -> None:
        if not message.subject.startswith(f"{self._prefix}.{self._node}."):
            kept.others[message.subject] = record.page
            return
        kept.own, kept.own_revision, kept.unchecked = message.body, message.sequence, True
        if (writer := (message.headers or {}).get(WRITER, self._writer)) != self._writer:
            kept.siblings[writer] = _now_s()

    async def _ensure(self) -> None:
        if self._made:
            return
        async with self._ready:
            if not self._made:
                await self._transport.ensure_stream(self._spec, timeout_s=self._timeout_s)
                self._made = True


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _verdicts(claims: SharedPage, deliveries: list[Claimant]) -> list[ClaimVerdict]:
    found: list[ClaimVerdict] = []
    for stream, run in groupby(deliveries, attrgetter("stream")):
        found += claims.claim_all(stream, [(one.number, one.job.sequence, one.issued_us) for one in run])
    return found


def _checked(before: ClaimVerdict, after: ClaimVerdict) -> ClaimVerdict:
    """Combine the verdicts from before and after a tentative write. Only a claim that was written may be handled."""
    if before is ClaimVerdict.FORGOTTEN or (after is ClaimVerdict.AGAIN and before in (FIRST, after)):
        return before
    return ClaimVerdict.CONTESTED if after in (FIRST, ClaimVerdict.AGAIN) else after


def _leaps(claims: SharedPage, deliveries: list[Claimant]) -> bool:
    """Return whether the deliveries could move a window past open claims that this node has not adopted yet."""
    return any(
        max(one.number for one in run) > claims.highest(stream) + WINDOW // 2
        for stream, run in groupby(deliveries, attrgetter("stream"))
    )


@lru_cache(maxsize=256)  # This is called for every event of a stream.
def page_of(key: bytes, epoch: int, source: str, subject: str) -> tuple[str, bytes]:
    """Return a stream's page, as a subject token, and the stream's name on that page. Two keys never share a page."""
    stream = sha256(b"\0".join((key, b"%d" % epoch, source.encode(), subject.encode()))).digest()
    return f"{sha256(key).hexdigest()[:32]}{stream[-1] % PAGES:02x}", stream[:NAME_BYTES]
