"""The `RecordStore` of all work outside durable turns. `messaging._durable._records` stores its bytes.

An attempt that may be a repetition reads the record before it starts. Each other attempt starts with an empty record.
If that was wrong, or if two attempts run at once, the compare-and-set of a write fails before the call is made.

With identities, a chosen id is scoped to the publisher's name, so a receiver cannot recognize the event of a successor
with another name. The record therefore stores the position of such an event at once. If the position is missing, only
the broker can recognize the repetition, and the work stops once the duplicate window has passed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from ...errors import AgentBusError, Conflict, SchemaMismatch, StorageFailed, Unauthorized
from ...messaging._durable._burial import REST_TYPE
from ...messaging._durable._records._codec import decode_former_sent
from ...messaging._durable._records._letters import (
    CALLS_HEADER,
    FORMER_HEADER,
    LetterRecord,
    decode_header,
    load_record,
    returned_headers,
)
from ...messaging._durable._records._log import RecordLog, RecordVersion
from ...messaging._durable._records._notices import BUSY_S, WORK_HEADER
from ...messaging._durable._records._scope import LIVE_TTL_S, InheritedRecords, RecordScope
from ...messaging._durable._records._sealing import RecordSeal
from ...messaging._durable._records._stream import RecordStream
from ...messaging._durable._records._sweeper import Leftovers, RecordSweeper
from ...messaging._encoding._idempotency import derived_id
from ...messaging._encoding._serialization import serialize, to_failure
from ...messaging._ports._sending_port import Port
from ...messaging._requests._sent_call import SENT_CALL
from ...transports._interface import Job, Stored, StoredMessage
from ._codec import decode_work, encode_work
from ._decisions import Decision
from ._expiry import MESSAGE_VERBS, CallExpiry, first_expiry
from ._model import HOOK_UNDO, CallRecord, Period, RecordedCall, Route
from ._stop_errors import awaits_operator, expired_receipt, given_up, undone_work, unidentified_call, unverified_record
from ._work_records import WorkRecords

TRIES = 16
"""How often a write is repeated after a conflict with a write that has changed nothing that matters."""
NOTICED_BYTES = 4 << 10
"""A larger event might not fit into one message of the log."""
WINDOW_SHARE = 0.9
"""The share of the duplicate window that a retry may use. The rest allows for the write and for clock skew."""


class StoredRecords:
    """The records of one piece of work, during one attempt. Its coroutines raise `StorageFailed`, `NotConnected`.

    Args:
        origin: The origin of the work, without any salt.
        job: The delivery of an event or a reminder.
        inherited: Set if only a predecessor of this process can have attempted the work.
        read_former: Returns what the attempts of an earlier format have sent, if that is stored.
        is_first: Whether the attempt has started without `begin`.

    Attributes:
        work: The records, which are empty until `begin` has read them.
        predecessors: See `RecordStore`.
        is_known: Whether `work` includes the earlier attempts.
        stop_error: Set if the store itself has stopped the work.
    """

    def __init__(
        self,
        port: Port,
        scope: RecordScope,
        origin: str,
        job: Job | None = None,
        inherited: InheritedRecords | None = None,
        read_former: Callable[[], Awaitable[bytes | None]] | None = None,
        *,
        is_first: bool = False,
    ) -> None:
        self._port = port
        self._bus = port.bus
        self._scope = scope
        self.origin = origin
        self._job = job
        self._inherited = inherited
        self._read_former = read_former
        self.work = WorkRecords()
        self.predecessors: frozenset[str] = frozenset()
        self.stop_error: Exception | None = None
        self._created_s = self._bus.loop.time()
        self._log: RecordLog | None = None
        self._address = ""
        self.is_known = is_first
        self._has_begun = is_first
        self._superseding: WorkRecords | None = None  # the records of an attempt that runs at the same time
        self._known: frozenset[RecordedCall] = frozenset()  # the calls that were read, if the work is an old letter
        self._unidentified: CallExpiry | None = None
        self._writing = asyncio.Lock()
        self._unsaved: dict[str, CallRecord] = {}
        self._saves = 0  # counts the calls of `save`
        self._saved = 0  # how many of them the stored record covers
        self._is_appending = False  # whether the stored record is the one that this attempt has written last

    @property
    def leftovers(self) -> Leftovers | None:
        """What `RecordSweeper` must remove after the work has ended."""
        return None if self._log is None else self._log.leftovers

    @property
    def is_superseded(self) -> bool:
        """Whether a write has found the calls of an attempt that this one did not know."""
        return self._superseding is not None

    def _now_s(self) -> float:
        return self._bus.clock_us() / 1e6

    async def _open_log(self) -> RecordLog:
        secret = "" if self._log is not None or self._scope.secret is None else await self._scope.secret()
        if self._log is None:
            seal = RecordSeal(self._bus, self._port.source, secret + self.origin)
            self._address = seal.address
            self._log = RecordLog(self._bus, self._scope.token, seal, LIVE_TTL_S if self._scope.is_live else None)
        return self._log

    # -- the start and the end of an attempt ---------------------------------------------------------------------------

    async def begin(self, decision: Decision | None) -> None:
        """Read the records, and apply a decision, unless another method of an entity has done that.

        Raises:
            HandlerFailed: The work must stop.
        """
        if self._has_begun:
            return
        await self._read(decision)
        self._has_begun = True
        work = self.work
        if work.hook is not None:
            self.stop_error = given_up(work.hook)
            raise self.stop_error
        if decision is not None and decision.id != work.decision:
            work.decision = decision.id
            if decision.is_forced:
                work.forced_s = self._now_s()
            if decision.resolution is not None and (work.is_stopped or work.unverified_writer):
                work.resolve(decision.resolution)
        work.is_stopped = False
        for call, expires_s in self._unconfirmed_events(work):
            call.expires_s = expires_s
        if work.former_letter is not None:
            self._known = frozenset(work.calls())
        if work.is_undone_by_hook:
            self.stop_error = undone_work(HOOK_UNDO)
        elif work.unverified_writer:
            self.stop_error = unverified_record(work.unverified_writer, self._port.source)
        elif (expiry := await first_expiry(self._port, work)) is not None and expiry.time_s <= self._now_s():
            self.stop_error = expired_receipt(expiry.call)
        if self.stop_error is not None:
            raise self.stop_error

    def _unconfirmed_events(self, work: WorkRecords) -> list[tuple[RecordedCall, float]]:
        """Return the events that another agent may have published with `id=`, each with its `expires_s`."""
        if not self.predecessors - {self._port.source}:
            return []
        window_s = WINDOW_SHARE * self._bus.shared(RecordStream).streams.limits.duplicate_window_s
        calls = (call for call in work.calls() if call.route.verb == "publish" and call.route.id and call.has_effect)
        unconfirmed = (call for call in calls if not call.sequence and call.period.end_s > work.forced_s)
        return [(call, call.period.end_s + window_s) for call in unconfirmed]

    async def begin_hook(self) -> None:
        """Prepare the records of work that has failed for the last time for its `@on_final_failure` hook."""
        if self._superseding is not None:
            self._superseding = None
            self.is_known = False
            self._inherited = None
        await self._read(None)
        if writer := self.work.unverified_writer:
            self.work.distrust_hook(serialize(to_failure(unverified_record(writer, self._port.source))))
        self.stop_error = None
        self._is_appending = False
        self._saves += 1  # No notice can stand in for the hook's record.

    async def stopped(self) -> None:
        """Record that the work waits for a decision. The dead letter of an event stores that itself."""
        self.work.is_stopped = True
        if self._scope.is_live:
            with suppress(AgentBusError):  # The next retry then stops again, and makes the same write.
                (await self._open_log()).ttl_s = None
                self._is_appending = False
                await self._flush()

    def succeeded(self) -> None:
        """Let the next events of a busy handler use notices."""
        if self._scope.notices is not None and (call := next(self.work.calls(), None)) and call.sequence:
            self._scope.notices.published(Stored(stream=call.stream, sequence=call.sequence))

    async def for_letter(self) -> LetterRecord:
        """Return what the work's dead letter stores."""
        await self._read(None)
        work = self._superseding or self.work
        if work.is_empty:
            return LetterRecord()
        work = work.listed()
        sealed = (await self._open_log()).export(encode_work(work))
        expiries = [CallExpiry(time_s, str(call.route)) for call, time_s in self._unconfirmed_events(work)]
        expiry = min(filter(None, [*expiries, await first_expiry(self._port, work)]), default=None)
        until_s, risk = self._unidentified or expiry or (0.0, "")
        return LetterRecord(sealed, until_s, risk, is_undone=work.is_undone_by_hook)

    # -- reading -------------------------------------------------------------------------------------------------------

    async def _read(self, decision: Decision | None) -> None:
        if not self.is_known and await self._may_exist():
            log = await self._open_log()
            versions = await log.read()
            if (leftovers := log.leftovers) is not None:
                self._bus.shared(RecordSweeper).keep(leftovers)
            versions = [*versions, *await self._letter_versions(log)]
            self.predecessors = frozenset(version.writer for version in versions if version.writer)
            if (work := self._newest(versions, decision)) is not None:
                self.work = work
            else:
                await self._read_unrecorded()
        self.is_known = True

    async def _may_exist(self) -> bool:
        if self._scope.is_live and not await self._bus.shared(RecordStream).is_available():
            return False
        if self._inherited is None:
            return True
        if not await self._inherited.has_any():
            return False
        await self._open_log()
        return self._inherited.may_include(self._address)

    async def _letter_versions(self, log: RecordLog) -> list[RecordVersion]:
        if not (value := returned_headers(self._job).get(CALLS_HEADER)):
            return []
        stream, subject = self._bus.shared(RecordStream).streams.stored_at(self._bus.subjects.durable(REST_TYPE))
        sealed = await load_record(self._bus.transport, stream, subject, value)
        if versions := log.open_exported(sealed or b""):
            return versions
        # A release may have changed the work's origin, or the log has dropped a piece. Only an operator can decide.
        return [RecordVersion(0, encode_work(WorkRecords(unverified_writer="?")), "")]

    def _newest(self, versions: list[RecordVersion], decision: Decision | None) -> WorkRecords | None:
        """Return the newest records. Those of an agent with another name must not hide this agent's own calls."""
        newest = None
        for version in sorted(versions):
            try:
                work = decode_work(version.content)
            except StorageFailed:
                if version.stranger:
                    continue
                raise
            if version.stranger and (decision is None or decision.id != work.decision):
                work.distrust(version.stranger, self._now_s())
                if newest is not None and not work.includes(newest):
                    work = newest
                    work.unverified_writer = version.stranger
            newest = work
        return newest

    async def _read_unrecorded(self) -> None:
        """Look for the calls that have no record of this format."""
        job = self._job
        if headers := returned_headers(job):
            self.work.former_letter = decode_header(headers[FORMER_HEADER]) if FORMER_HEADER in headers else None
            return
        if self._read_former is not None:
            self.work.former_letter = await self._read_former()
        notices = self._scope.notices
        if job is not None and notices and (found := await notices.find(job.sequence, self._address, self._created_s)):
            self._add_noticed(*found)

    def _add_noticed(self, stream: str, event: StoredMessage) -> None:
        try:
            frame, opened = self._bus.reading.open(event.subject, event.body, "", "", True, event.time_s)
        except SchemaMismatch, Unauthorized:
            self.work.unverified_writer = "?"
            return
        is_chosen = (event.headers or {}).get(WORK_HEADER, "").endswith(" id")
        # The chosen id itself is unknown, so `_find_noticed` matches a retry's event by the id in its frame.
        name = derived_id(frame.stable_id, frame.payloads[0]).hex() if is_chosen else ""
        route = Route("publish", frame.type, self._bus.subjects.topic(event.subject), name)
        sent_s = frame.time_us / 1e6
        call = self.record("").add(route, b"" if is_chosen else frame.payloads[0], Period(sent_s - 2 * BUSY_S, sent_s))
        call.stream = stream
        call.sequence = event.sequence
        if opened is None:
            return
        self.predecessors = frozenset([opened.source])
        if not opened.speaks_as(self._port.source):
            self.work.distrust(opened.source, self._now_s())

    # -- writing -------------------------------------------------------------------------------------------------------

    def record(self, path: str) -> CallRecord:
        """See `RecordStore`."""
        return self.work.records.get(path) or self.work.records.setdefault(path, CallRecord(path))

    async def save(self, record: CallRecord) -> None:
        """See `RecordStore`. Concurrent calls share a write."""
        sending = SENT_CALL.get()
        if sending is not None and record.calls and record.calls[0].route.id:
            sending.find_published = partial(_find_noticed, record.calls[0])
        if self.work.former_letter is not None and self.work.hook is None:
            self._check_former_letter(record)
        if self.stop_error is not None:
            raise self.stop_error
        self._unsaved[record.path] = record
        if self._saves or not await self._is_noticed(record):
            if sending is not None:
                sending.needs_position = self._bus.guard is not None
            await self._bus.track_write(self._flush())

    def _check_former_letter(self, record: CallRecord) -> None:
        """An earlier format has listed the published events, but has sent most requests and jobs without an id."""
        former = decode_former_sent(self.work.former_letter or b"")
        if (sending := SENT_CALL.get()) is not None:
            sending.find_published = former.find
        if self.work.forced_s or not returned_headers(self._job):
            return
        for call in record.changed - self._known:
            is_request = call.route.verb in MESSAGE_VERBS and call.route.verb != "publish"
            if is_request and not call.route.id and call.route.name not in former.request_types:
                self._unidentified = CallExpiry(self._now_s(), f"{call.route} without an id")
                self.stop_error = self.stop_error or unidentified_call(call.route)

    async def _is_noticed(self, record: CallRecord) -> bool:
        """Return whether the attempt's first call is an event that the log itself will record."""
        self._saves += 1
        job = self._job
        notices = self._scope.notices
        sending = SENT_CALL.get()
        if job is None or notices is None or sending is None or job.attempt > 1 or returned_headers(job):
            return False
        if record.path or len(self.work.records) > 1 or len(record.calls) != 1 or record.undo or not sending.is_first:
            return False
        call = record.calls[0]
        is_quick = call.period.end_s - call.period.start_s < BUSY_S
        limit = min(NOTICED_BYTES, self._bus.transport.max_payload // 4)
        if (
            call.route.verb != "publish"
            or not is_quick
            or sending.message is None
            or sending.message.ByteSize() > limit
        ):
            return False
        if not await notices.cover(job.sequence, call.route.name):
            return False
        address = RecordSeal(self._bus, self._port.source, self.origin).address  # A scope with notices has no secret.
        sending.headers = {WORK_HEADER: f"{job.sequence} {address}{' id' if call.route.id else ''}"}
        return True

    async def _flush(self) -> None:
        self._saves = ticket = self._saves + 1
        async with self._writing:
            if self._saved < ticket:
                saves = self._saves
                if not self._scope.is_live or await self._bus.shared(RecordStream).is_available():
                    await self._write(await self._open_log())
                else:
                    self._take_changes(is_whole=False)
                self._saved = saves

    async def _write(self, log: RecordLog) -> None:
        self._scope.has_written = True
        for _ in range(TRIES):
            is_whole = not self._is_appending
            self._is_appending = False
            try:
                await log.write(self._take_changes(is_whole=is_whole), is_whole=is_whole)
            except Conflict:
                other = self._newest(await log.read(), None)
                if other is None or self.work.includes(other):
                    continue
                log.forget_read()
                if other.includes(self.work):
                    return
                self._superseding = other
                break
            self._is_appending = True
            return
        raise StorageFailed(
            "a call was not made, because another attempt at this work has made other calls. Try again."
        )

    def _take_changes(self, *, is_whole: bool) -> bytes:
        content = encode_work(self.work, None if is_whole else self._unsaved.values())
        for record in tuple(self.work.records.values()) if is_whole else self._unsaved.values():
            record.changed.clear()
        self._unsaved.clear()
        return content


def _find_noticed(first: RecordedCall, event_id: bytes) -> Stored | None:
    """Return the position of an event if it is the work's first call, which `_add_noticed` has recorded."""
    is_equal = first.sequence and first.route.id == event_id.hex()
    return Stored(stream=first.stream, sequence=first.sequence, duplicate=True) if is_equal else None


def is_final_failure(error: Exception, records: StoredRecords | None) -> bool:
    """Return whether an event or a reminder that is given up needs its hook. A hook that has started must end."""
    return not awaits_operator(error) or (records is not None and records.work.hook is not None)
