"""Follows one delivery of a signed durable event, from the verdict on its claim to its acknowledgement."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ..errors import AgentBusError, StorageFailed, Unauthorized
from ..transports._interface import Job, Opened, Repeated, address_of, storage_time_s
from ._replay_claim_store import ClaimStore, page_of
from ._replay_claims import FIRST, ClaimVerdict


class ClaimCounters(Protocol):
    """The part of `GuardCounters` that counts verdicts."""

    again: int
    copies: int
    forgotten: int


class PendingClaim:
    """The claim of one delivery, which is completed when the delivery is acknowledged or discarded.

    Hundreds of deliveries wait for their claims at once. This one object is therefore both the store's `Claimant` and
    the `Job` that the worker settles, because the garbage collector would scan every further object of each delivery.

    Args:
        consumer, opened, job, then: See `FrameGuard.claim`.
    """

    __slots__ = (
        "_consumer",
        "_counters",
        "_source",
        "_store",
        "_then",
        "attempt",
        "body",
        "headers",
        "issued_us",
        "job",
        "number",
        "page",
        "sequence",
        "stored_at",
        "stream",
        "subject",
    )

    def __init__(
        self,
        store: ClaimStore,
        counters: ClaimCounters,
        consumer: str,
        opened: Opened,
        job: Job,
        then: Callable[[Job, AgentBusError | None], None],
    ) -> None:
        self.job = job
        self.subject, self.body, self.headers = job.subject, job.body, job.headers
        self.sequence, self.attempt = job.sequence, job.attempt
        self.stored_at: object = getattr(job, "stored_at", None)
        self._store = store
        self._counters = counters
        self._consumer = consumer
        self._source = opened.source
        self.number = opened.number
        self.issued_us = opened.issued_us
        self.page, self.stream = page_of(opened.key, opened.epoch, opened.source, job.subject)
        self._then: Callable[[Job, AgentBusError | None], None] | None = then

    def then(self, verdict: ClaimVerdict | AgentBusError, /) -> None:
        """Pass the verdict to the callback."""
        then, self._then = self._then, None  # The callback's owner will refer to this object, which would form a cycle.
        assert then is not None
        job, counters = self.job, self._counters
        if verdict is FIRST:
            then(self, None)
        elif verdict is ClaimVerdict.AGAIN:
            counters.again += 1
            then(self, None)
        elif isinstance(verdict, AgentBusError):
            then(job, verdict)
        elif verdict in (ClaimVerdict.FULL, ClaimVerdict.CONTESTED):
            then(job, StorageFailed(f"{self._consumer}: {verdict.value}"))
        else:
            if verdict is ClaimVerdict.FORGOTTEN:
                counters.forgotten += 1
            else:
                counters.copies += 1
            refusal = Repeated if verdict in (ClaimVerdict.DONE, ClaimVerdict.COPY) else Unauthorized
            then(job, refusal(f"a durable frame of {self._source!r} on {job.subject!r}: {verdict.value}"))

    @property
    def stored_s(self) -> float:
        return storage_time_s(self.job)

    @property
    def address(self) -> str:
        return address_of(self.job)

    def ack(self) -> None:
        self.job.ack()
        self._store.complete(self._consumer, self.page, self.stream, self.number, self.sequence)

    def discard(self) -> None:
        self.job.discard()
        self._store.complete(self._consumer, self.page, self.stream, self.number, self.sequence)

    def retry(self, delay_s: float = 0.0) -> None:
        self.job.retry(delay_s)

    def progress(self) -> None:
        self.job.progress()
