"""Opens the records of the calls that one durable handler makes, and has them removed. See `agents._repetition`."""

from __future__ import annotations

from functools import partial

from ...agents._repetition._stored_records import StoredRecords
from ...messaging._durable._event_pages import PAGES, event_of
from ...messaging._durable._records._codec import decode_former_page
from ...messaging._durable._records._notices import PublishingNotices
from ...messaging._durable._records._scope import RecordScope
from ...messaging._durable._records._stream import RecordStream
from ...messaging._durable._records._sweeper import RecordSweeper
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._ports._sending_port import Port
from ...transports._extensions import extensions_of
from ...transports._format_version import migration_time_s
from ...transports._interface import Job, storage_time_s


class EventRecords:
    """The records of one worker. `consumer` is the name of its consumer on the broker."""

    def __init__(self, port: Port, consumer: str) -> None:
        self._port = port
        self._bus = port.bus
        self._consumer = consumer
        self._restored_end = extensions_of(self._bus.transport).restored_end  # A restore resets the delivery counts.
        self.scope = RecordScope(consumer, notices=PublishingNotices(self._bus, consumer))

    def earlier(self, inbound: Inbound, job: Job) -> StoredRecords | None:
        """Return the records of an event that may have been attempted before. `Inbound.subscriber` must be set."""
        if job.attempt == 1 and job.sequence > self._restored_end and not getattr(job, "is_retried_letter", False):
            return None
        return self.open(inbound, job)

    def open(self, inbound: Inbound, job: Job) -> StoredRecords:
        """Return the records of any event."""
        attempt = inbound.attempt(self._bus.users.scope)
        assert attempt is not None
        is_former = 0 < storage_time_s(job) <= migration_time_s(self._bus.transport)
        read_former = partial(self._read_former, job) if is_former else None
        return StoredRecords(self._port, self.scope, attempt.origin, job, read_former=read_former)

    async def _read_former(self, job: Job) -> bytes | None:
        stream = self._bus.shared(RecordStream)
        page = await stream.last(stream.subject("*", "sent", self._consumer, str(job.sequence % PAGES)))
        return None if page is None else decode_former_page(page.body).get(event_of(job))

    def ended(self, records: StoredRecords, job: Job, *, is_settled: bool) -> None:
        """Have the records of a delivery removed once this worker or another one has settled the event.

        Args:
            is_settled: Whether the event was acknowledged, or has become a dead letter.
        """
        if (leftovers := records.leftovers) is None:
            return
        consumer = f"{self._consumer}--returned" if getattr(job, "is_retried_letter", False) else self._consumer
        self._bus.shared(RecordSweeper).remove_once_settled(
            leftovers, consumer, job.sequence, is_acknowledged=is_settled
        )
