"""Opens the records of the calls that an entity's handlers make. See `agents._repetition`.

Only the nodes that are enrolled for an entity can repeat its work, but every member can read its events, and so compute
their origins. With identities, the records are therefore also sealed with a secret from the entity's bucket.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable
from contextlib import suppress
from functools import partial

from ..agents._agent_and_node_views import AgentView
from ..agents._context_ids import may_be_repetition
from ..agents._repetition._stored_records import StoredRecords
from ..errors import AgentBusError, Conflict, StorageFailed
from ..messaging._durable._records._scope import InheritedRecords, RecordScope
from ..messaging._durable._records._sweeper import RecordSweeper
from ..transports._interface import storage_time_s
from ._changes import Transaction
from ._machine import Lane, Partition
from ._store import EntityStore

SECRET_KEY = "secret"


class EntityRecords:
    """The records of one copy.

    Attributes:
        events, requests: The scopes of the events and the reminders, and of the requests with an id.
    """

    def __init__(self, host: AgentView, store: EntityStore) -> None:
        self._port = host.port
        self._bus = host.port.bus
        self._store = store
        secret = None if self._bus.guard is None else self._read_secret
        self.events = RecordScope(f"entity-{host.name}", secret=secret)
        self.requests = RecordScope(f"requests-{host.name}", is_live=True, secret=secret)
        self._inherited: dict[int, tuple[Partition, InheritedRecords, InheritedRecords]] = {}
        self._secret = ""
        self._reading = asyncio.Lock()

    def _inherited_by(self, partition: Partition) -> tuple[Partition, InheritedRecords, InheritedRecords]:
        """Each takeover creates a new `Partition`."""
        known = self._inherited.get(partition.number)
        if known is None or known[0] is not partition:
            known = partition, InheritedRecords(self._bus, self.events), InheritedRecords(self._bus, self.requests)
            self._inherited[partition.number] = known
        return known

    def first_listing(self, partition: Partition) -> Awaitable[None] | None:
        """Return the listing of the records that a partition has inherited, unless it is done."""
        inherited = self._inherited_by(partition)[1]
        return None if inherited.is_listed else _try_listing(inherited)

    def prepare_event(self, lane: Lane, transaction: Transaction, *, was_attempted: bool) -> None:
        """Set the records of an event or a reminder. A crash in a first attempt leaves no count of attempts."""
        transaction.record_scope = self.events
        job = transaction.inbound.job
        assert job is not None
        inherited = None
        if not was_attempted and not getattr(job, "is_retried_letter", False):
            inherited = self._inherited_by(lane.partition)[1]
            if inherited.is_empty or storage_time_s(job) > inherited.until_s:
                return
        former = partial(_constant, lane.history.sent) if was_attempted and lane.history.sent else None
        transaction.records = StoredRecords(self._port, self.events, transaction.ids.origin, job, inherited, former)

    def prepare_request(self, lane: Lane, transaction: Transaction) -> None:
        """Set the records of a request with an id. Only the holder of its partition writes them."""
        transaction.record_scope = self.requests
        inherited = None if self.requests.has_written else self._inherited_by(lane.partition)[2]
        if (inherited is None or not inherited.is_empty) and may_be_repetition(transaction.inbound, 0):
            transaction.records = StoredRecords(self._port, self.requests, transaction.ids.origin, inherited=inherited)

    def remove(self, records: StoredRecords, error: Exception | None) -> None:
        """Remove the records of an event or a reminder after its commit, unless that commit has failed."""
        if error is None and (leftovers := records.leftovers) is not None:
            self._bus.shared(RecordSweeper).remove(leftovers)

    async def _read_secret(self) -> str:
        transport, bucket = self._store.transport, self._store.bucket
        async with self._reading:
            if not self._secret:
                subject = bucket.subject(SECRET_KEY)
                with suppress(Conflict):
                    secret = secrets.token_hex(32).encode()
                    await transport.store(subject, secret, message_id=secrets.token_hex(16), expected=0)
                if (stored := await transport.last(bucket.name, subject)) is None:
                    raise StorageFailed(f"{bucket.name} has not returned its key {SECRET_KEY!r}. Try again.")
                self._secret = stored.body.hex()
        return self._secret


async def _constant(content: bytes) -> bytes:
    return content


async def _try_listing(inherited: InheritedRecords) -> None:
    with suppress(AgentBusError):  # The attempt tries again, and counts the failure.
        await inherited.has_any()
