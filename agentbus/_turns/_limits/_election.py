"""Finds the keeper of a limit, and makes this copy the keeper if there is none.

There is no lease to renew. A holder suspects the keeper only if its reports get no reply. A wrong suspicion merely
replaces the keeper, because the former keeper's next write fails.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import cancel, spawn
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError, Conflict, error_text
from ...observability._loggers import LogRateLimiter
from ...storage._key_value_bucket import Bucket
from ...storage._pending_write import Version
from ...storage._store_access import backend_of
from ._codec import LimitGrants, LimitRecord, LimitReport
from ._keeper import CHECK_S, Keeper, limit_key
from ._machine import SILENT_S, KeeperMachine
from ._model import LimitTerms

UNCHANGED_S = 2.0
"""A keeper that does not reply is replaced once its record has not changed for this many seconds."""
HANDOVER_S = 1.0
"""Seconds that a stopping keeper gets to store its last record."""
WARN_EVERY_S = 60.0


class KeeperElection:
    """One copy's view of a limit's keeper.

    Args:
        bucket: Returns the bucket of the record.
        on_keeper: Is called when there is a new keeper.

    Attributes:
        inbox, term: The address of the keeper. The inbox is empty while no keeper is known.
        keeper: The term of this copy, while it keeps the limit.
    """

    def __init__(
        self,
        host: AgentView,
        name: str,
        terms: LimitTerms,
        bucket: Callable[[], Awaitable[Bucket]],
        on_keeper: Callable[[], None],
    ) -> None:
        self._host = host
        self._now = host.port.bus.loop.time
        self._name = name
        self._terms = terms
        self._bucket = bucket
        self._on_keeper = on_keeper
        self._ended_term = 0  # the last term that is known to be over
        self._seen = (0, inf)  # the revision of the suspected keeper's record, and when it was first read
        self._connections = 1  # of the node, as last seen
        self._reconnected_s = -inf
        self._search: asyncio.Task[None] | None = None
        self._keeping: asyncio.Task[None] | None = None
        self._warnings = LogRateLimiter(host.port.bus.loop, every_s=WARN_EVERY_S)
        self.inbox = ""
        self.term = 0
        self.keeper: Keeper | None = None

    def receive(self, inbox: str, report: LimitReport) -> None:
        """Pass a report to this copy's keeper, or tell its sender to search for the keeper."""
        if self.keeper is not None and self.keeper.term == report.term:
            self.keeper.receive(inbox, report)
            return
        with suppress(AgentBusError):
            self._host.port.put_alone(inbox, LimitGrants(limit=self._name, term=report.term, has_resigned=True), 0, "")

    def note_end(self, term: int) -> None:
        """Note that a term's keeper has resigned, or has no connection."""
        if term == self.term:
            self._ended_term = term
            self.inbox = ""

    def note_reply(self) -> None:
        """End the suspicion of the keeper."""
        self._seen = (0, inf)

    def search(self) -> None:
        """Read the record, unless that is under way, and replace a keeper that has failed."""
        if self._search is None or self._search.done():
            self._search = spawn(self._find(), f"{self._host.name}: find a keeper", context=contextvars.Context())

    async def _find(self) -> None:
        try:
            bucket = await self._bucket()
            found = await backend_of(bucket).latest(limit_key(self._host.name, self._name), confirmed=False)
            record, revision = _decode(found), 0 if found is None else found.entry.revision
            if revision != self._seen[0]:
                self._seen = revision, self._now()
            if not record.keeper or record.term == self._ended_term or self._now() >= self._seen[1] + UNCHANGED_S:
                await self._take_over(bucket, record, revision, inf if found is None else found.time_s)
            elif record.term != self.term:
                self._follow(record.keeper, record.term)
        except Conflict:
            return
        except AgentBusError as error:
            self._warn(error)
            await asyncio.sleep(CHECK_S)

    def _follow(self, inbox: str, term: int) -> None:
        self.inbox = inbox
        self.term = term
        self._seen = (0, inf)
        self._on_keeper()

    async def _take_over(self, bucket: Bucket, record: LimitRecord, revision: int, written_s: float) -> None:
        cancel(self._keeping)
        port = self._host.port
        keeper = self.keeper = Keeper(port, bucket, self._name, self._terms, record, self._has_just_reconnected)
        try:
            machine = await keeper.claim(revision, written_s)
        except AgentBusError:
            self.keeper = None
            raise
        name = f"{self._host.name}: keep a limit"
        self._keeping = spawn(self._keep(keeper, machine), name, context=contextvars.Context())
        self._follow(port.bus.inbox, keeper.term)

    async def _keep(self, keeper: Keeper, machine: KeeperMachine) -> None:
        try:
            with suppress(Conflict):
                await keeper.run(machine)
        except AgentBusError as error:
            self._warn(error)
        finally:
            if self.keeper is keeper:
                self.keeper = None
                self.note_end(keeper.term)

    def _warn(self, error: AgentBusError) -> None:
        # The node reports a lost connection itself.
        if self._host.port.bus.transport.connected and self._warnings.due(("limit", self._host.name, self._name)):
            self._host.log.warning(
                "work waits, because the record of its limit cannot be stored",
                limit=self._name,
                error=error_text(error),
            )

    def _has_just_reconnected(self) -> bool:
        if self._connections < self._host.connections:
            self._connections = self._host.connections
            self._reconnected_s = self._now()
        return self._now() < self._reconnected_s + SILENT_S

    async def resign(self) -> None:
        """Hand the limit over, if this copy keeps it."""
        if self.keeper is not None and self._keeping is not None and self._host.port.bus.transport.connected:
            self.keeper.resign()
            await asyncio.wait([self._keeping], timeout=HANDOVER_S)

    def abort(self) -> None:
        cancel(self._search, self._keeping)
        self.keeper = None


def _decode(found: Version | None) -> LimitRecord:
    """A damaged record counts as missing, because nobody could ever replace it otherwise."""
    try:
        return LimitRecord() if found is None or found.entry.deleted else LimitRecord.FromString(found.entry.value)
    except DecodeError:
        return LimitRecord()
