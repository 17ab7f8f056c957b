"""Stores claims, so that all nodes of a durable consumer, and their later lifetimes, judge alike: step 7 of replay
protection, which `replay` explains.

**Where.** Each node writes its pages under its own name, ``{realm}.seen.{node}.{consumer}.{page}``, and reads those of
all nodes.

**One winner.** A write is stored only if no node has written to the same page since this one read it (`among` of
`Transport.store`). If two nodes claim one event from two places, one of the writes fails. That node reads what is new,
and judges again.

**Order.** Deliveries of a consumer are judged in the order in which they came, and those that came meanwhile together,
with one write for each page. They are handed on when the write is acknowledged, so whatever was handled has been
claimed. Completions are written with the next claim, or after `REST_S`. If one is lost, a claim stays open, which lets
a redelivery pass, and no copy.

**Liars.** A node's word counts for itself: that it has taken or completed an event. A lie withholds events from the
consumer, and lets none pass again. Where the broker does not hold nodes to their names, anybody who may write to the
stream can do that.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from ..errors import AgentBusError, Conflict, StorageFailed
from ..messaging._durable_streams import SEEN_BYTES, seen_spec
from ..transports._interface import Job, JobView, StoredMessage, Transport
from ._replay_claims import ClaimVerdict
from ._replay_pages import NAME_BYTES, PAGES, Page, SharedPage

MAX_BYTES = SEEN_BYTES
"""The largest size of the stream. When it is full nothing can be claimed."""
BATCH = 1024
"""Deliveries that are judged together."""
CACHED = 1024
"""Pages that are kept in memory, too."""
ATTEMPTS = 64
"""How often other nodes may write first, until a claim fails."""
REST_S = 1.0
"""Without a delivery for so long, completions are written by themselves, seconds."""


class PendingDelivery(NamedTuple):
    """A delivery that waits for its verdict. `page`, `stream`: where its claims are, see `page_of`; `issued_us`: when
    it was signed, microseconds since 1970; `then`: is called with the verdict, or with why there is none."""

    page: str
    stream: bytes
    number: int
    job: Job
    issued_us: int
    then: Callable[[ClaimVerdict | AgentBusError], None]


class _CachedPage:
    """One page in memory: this node's bytes and the others' pages, as they were stored at `revision`; the claims that
    follow from them; and completions that are not written yet."""

    __slots__ = ("claims", "completed", "others", "own", "revision")

    def __init__(self) -> None:
        self.own = b""
        self.others: dict[str, Page] = {}
        self.revision = 0
        self.claims: SharedPage | None = None
        self.completed: list[tuple[bytes, int, int]] = []


class _ConsumerBacklog:
    """The work that waits at one consumer: deliveries without a verdict, and pages with unwritten completions."""

    __slots__ = ("deliveries", "pages", "task", "wake")

    def __init__(self) -> None:
        self.deliveries: list[PendingDelivery] = []
        self.pages: OrderedDict[str, _CachedPage] = OrderedDict()
        self.task: asyncio.Task[None] | None = None
        self.wake = asyncio.Event()

    def kept(self, page: str) -> _CachedPage:
        """A page in memory. When there are too many, old ones without unwritten completions are dropped."""
        kept = self.pages.get(page)
        if kept is None:
            kept = self.pages[page] = _CachedPage()
            if len(self.pages) > CACHED:
                for name, oldest in list(self.pages.items())[:BATCH]:
                    if oldest is not kept and not oldest.completed:
                        del self.pages[name]
        self.pages.move_to_end(page)
        return kept

    def unwritten(self) -> list[str]:
        """The pages with completions that are not written yet."""
        return [page for page, kept in self.pages.items() if kept.completed]


class ClaimStore:
    """The claims of one realm, as one node sees them.

    Args:
        transport: the wire.
        realm: the realm's name.
        node: the node's name, under which it writes.
        age_s: seconds after which a page that was not written again is dropped.
        writer: a name that no other lifetime of any node uses, for the ids of its writes.
        replicas: copies in a cluster.
        timeout_s: seconds that a read or a write may take.
    """

    def __init__(
        self,
        transport: Transport,
        realm: str,
        *,
        node: str,
        age_s: float,
        writer: str,
        replicas: int,
        timeout_s: float = 5.0,
    ) -> None:
        self._transport = transport
        self._prefix = f"{realm}.seen"
        self._node = node
        self._spec = seen_spec(realm, replicas, age_s)
        self._writer = writer
        self._timeout_s = timeout_s
        self._writes = 0
        self._ready = asyncio.Lock()
        self._made = False
        self._lines: dict[str, _ConsumerBacklog] = {}
        self._closed = False

    def judge(self, consumer: str, delivery: PendingDelivery) -> None:
        """Judges a delivery; `PendingDelivery.then` is told, in the order of the deliveries, from the event loop."""
        line = self._lines.get(consumer)
        if line is None:
            line = self._lines[consumer] = _ConsumerBacklog()
        line.deliveries.append(delivery)
        self._go_on(consumer, line)

    def complete(self, consumer: str, page: str, stream: bytes, number: int, place: int) -> None:
        """A claimed event was handled."""
        line = self._lines[consumer]
        line.kept(page).completed.append((stream, number, place))
        if line.task is None:
            self._go_on(consumer, line)

    def close(self) -> None:
        """Ends. Deliveries that wait get no verdict: they will be delivered again."""
        self._closed = True
        for line in self._lines.values():
            if line.task is not None:
                line.task.cancel()

    def _go_on(self, consumer: str, line: _ConsumerBacklog) -> None:
        line.wake.set()
        if line.task is None and not self._closed:
            line.task = asyncio.get_running_loop().create_task(self._run(consumer, line), name=f"judge {consumer}")

    async def _run(self, consumer: str, line: _ConsumerBacklog) -> None:
        try:
            while line.deliveries or line.unwritten():
                if line.deliveries:
                    await self._judge(consumer, line)
                    continue
                line.wake.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(REST_S):
                        await line.wake.wait()
                        continue
                for page in line.unwritten()[:BATCH]:
                    await self._commit(consumer, page, line.kept(page), [])
        finally:
            line.task = None

    async def _judge(self, consumer: str, line: _ConsumerBacklog) -> None:
        """Judges the deliveries that wait, and calls each one's `then`."""
        batch = line.deliveries[:BATCH]
        del line.deliveries[:BATCH]
        pages: dict[str, list[PendingDelivery]] = {}
        for delivery in batch:
            pages.setdefault(delivery.page, []).append(delivery)
        judged = await asyncio.gather(
            *(self._commit(consumer, page, line.kept(page), part) for page, part in pages.items())
        )
        verdicts = dict(zip(pages, judged, strict=True))
        for delivery in batch:
            verdict = verdicts[delivery.page]
            delivery.then(verdict if isinstance(verdict, AgentBusError) else verdict.pop(0))

    async def _commit(
        self, consumer: str, page: str, kept: _CachedPage, deliveries: list[PendingDelivery]
    ) -> list[ClaimVerdict] | AgentBusError:
        """Claims what can be claimed. Returns the verdict on each delivery, or why there is none."""
        try:
            await self._ensure()
            for _ in range(ATTEMPTS):
                try:
                    return await self._attempt(f"{consumer}.{page}", kept, deliveries)
                except Conflict:
                    continue  # another has written: look again
            return StorageFailed(f"{consumer}: others always wrote first")
        except AgentBusError as failure:
            return failure

    async def _attempt(self, name: str, kept: _CachedPage, deliveries: list[PendingDelivery]) -> list[ClaimVerdict]:
        claims, kept.claims = kept.claims, None  # until a write is acknowledged, nobody knows what is kept
        if claims is None:
            await self._read(name, kept)
            claims = SharedPage(Page.from_bytes(kept.own), kept.others.values())
        completed = kept.completed[:]
        for stream, number, place in completed:
            claims.own.complete(stream, number, place)
        found = [claims.claim(one.stream, one.number, one.job.sequence, one.issued_us) for one in deliveries]
        if claims.changed or (completed and not deliveries):
            self._writes += 1
            stored = await self._transport.store(
                f"{self._prefix}.{self._node}.{name}",
                body := claims.own.to_bytes(),
                message_id=f"seen:{self._writer}:{self._writes}",
                expected=kept.revision,
                among=f"{self._prefix}.*.{name}",
                timeout_s=self._timeout_s,
            )
            kept.own, kept.revision = body, stored.sequence
            claims.written()
            del kept.completed[: len(completed)]
        kept.claims = claims
        return found

    async def _read(self, name: str, kept: _CachedPage) -> None:
        """Reads what all nodes have written of a page. If something is in memory, only the next write is read. If there
        are more, the claim conflicts again, and the one after that is read."""
        pattern = f"{self._prefix}.*.{name}"
        if kept.revision:
            message = await self._transport.after(self._spec.name, pattern, kept.revision, timeout_s=self._timeout_s)
            if message is not None:
                self._take(message, kept)
                return
        kept.own, kept.others, kept.revision = b"", {}, 0  # what was known last may have been dropped
        newest = await self._transport.last(self._spec.name, pattern, timeout_s=self._timeout_s)
        while newest is not None and kept.revision < newest.sequence:
            message = await self._transport.after(self._spec.name, pattern, kept.revision, timeout_s=self._timeout_s)
            if message is None:
                break
            self._take(message, kept)

    def _take(self, message: StoredMessage, kept: _CachedPage) -> None:
        node = message.subject.removeprefix(f"{self._prefix}.").partition(".")[0]
        try:
            page = Page.from_bytes(message.body)
        except StorageFailed as error:
            raise StorageFailed(f"{message.subject}: {error}") from None
        kept.revision = message.sequence
        if node == self._node:
            kept.own = message.body
        else:
            kept.others[node] = page

    async def _ensure(self) -> None:
        if self._made:
            return
        async with self._ready:
            if not self._made:
                await self._transport.ensure_stream(self._spec, timeout_s=self._timeout_s)
                self._made = True


@lru_cache(maxsize=256)  # each event of a stream asks for it
def page_of(key: bytes, epoch: int, source: str, subject: str) -> tuple[str, bytes]:
    """A stream's page, as a token of a subject, and the stream's name on the page. Two keys never share a page."""
    stream = sha256(b"\0".join((key, b"%d" % epoch, source.encode(), subject.encode()))).digest()
    return f"{sha256(key).hexdigest()[:32]}{stream[-1] % PAGES:02x}", stream[:NAME_BYTES]


class ClaimedJob(JobView):
    """A delivery that calls `done` when it is settled for good."""

    __slots__ = ("_done",)

    def __init__(self, job: Job, done: Callable[[], None]) -> None:
        self._job = job
        self._done = done

    def ack(self) -> None:
        self._job.ack()
        self._done()

    def discard(self) -> None:
        self._job.discard()
        self._done()
