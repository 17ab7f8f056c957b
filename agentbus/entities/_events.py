"""Decodes the messages of the log, and finds the keys and the handlers of each.

All copies must find the same keys, although they may disagree on whether a signature is trusted yet. The keys of a
refused event therefore come from its unverified content. Its lane then waits for the trust, or makes a dead letter.

For the same reason, a copy need not verify an event whose unverified keys all belong to other copies. Their holders
find the same keys in the same bytes, and verify the event before it has any effect.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from urllib.parse import quote, unquote

from google.protobuf.message import DecodeError

from .._support._subjects import type_name, type_token
from ..agents._agent_and_node_views import AgentView
from ..errors import ContentFailed, PayloadTooLarge, SchemaMismatch, Unauthorized
from ..messaging._durable._burial import REST_TYPE, RETURNED
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import LARGE_TYPE, ReturnedEvent, full_name
from ..messaging._sites._site_streams import ContentPending
from ..runtime._durable._durable_consumer import OPERATOR, ReturnedJob
from ..transports._interface import Headers, Job, Opened, StoredMessage
from ..transports._stream_specs import MESSAGE_ID
from ._former_handlers import CONSUMERS_HEADER, FormerHandler, letter_consumers
from ._model import MAX_KEY_BYTES, NO_KEY, ONE_KEY, partition_of
from ._targets import CACHED_SUBJECTS, EventTarget, EventTargets
from ._workers import KeyedEventWorker, RemovedMethod, reminder_consumer

KEY_HEADER = "Agentbus-Entity-Key"
OTHER_KEYS_HEADER = "Agentbus-Entity-Other-Keys"
EVENT_BYTES = 1500
"""The memory of a decoded event without its payload."""


@cache
def replays():
    """Return the module for signed events, which needs the ``security`` extra."""
    from . import _signed_events

    return _signed_events


@dataclass(slots=True)
class CommittedJob:
    """A `Job` that needs no acknowledgement, because a commit settles it."""

    subject: str
    body: bytes
    headers: Headers | None
    sequence: int
    stored_s: float
    attempt: int = 1

    def retry(self, delay_s: float = 0.0) -> None:
        """Do nothing."""

    ack = retry
    discard = retry
    progress = retry


@dataclass(slots=True)
class LogEvent:
    """A decoded message of the log.

    Attributes:
        job: What a dead letter would store. For a returned dead letter, this is the original event.
        targets: The handlers for each key.
        error: Why no handler may run.
        key_error: Why the handlers under `NO_KEY` have no key.
        opened, page: The signature of `stored`, and its page of replay windows.
        returned: Whether the event is a dead letter that keeps its `letter_headers` if it fails again.
        former: The handlers that may have begun the event, by the methods that have taken their places.
        consumers: If only the successors of some former handlers receive the event, the consumers of those handlers.
        pausing_entries: If there are any, no partition may pass the event. See `_rollback`.
        has_computed_keys: See `EventTargets.has_computed_keys`.
    """

    stored: StoredMessage
    sequence: int
    time_s: float
    size: int
    job: Job
    targets: dict[str, list[KeyedEventWorker]]
    inbound: Inbound | None = None
    error: Exception | None = None
    key_error: Exception | None = None
    opened: Opened | None = None
    page: str = ""
    returned: bool = False
    former: Mapping[KeyedEventWorker, FormerHandler] | None = None
    consumers: Collection[str] = ()
    pausing_entries: Sequence[str] = ()
    has_computed_keys: bool = False


class EventDecoder:
    """Decodes the events of one entity class.

    `EventTargets` describes the attributes.
    """

    def __init__(self, host: AgentView, streams: DurableStreams, targets: EventTargets) -> None:
        self._bus = host.port.bus
        self._name = host.name
        self._streams = streams
        self._targets = targets
        self.has_events = targets.has_events
        self.filters = targets.filters
        self.is_awaited = targets.is_awaited

    async def decode(self, stored: StoredMessage, ignored: Collection[int] = ()) -> LogEvent:
        """Decode a message. Raises an `AgentBusError` if a part of it cannot be fetched now.

        A signed event whose keys are all in the `ignored` partitions is not verified, and gets no targets.
        """
        headers = stored.headers
        if stored.message_id and stored.body[:1] != b"\x00":  # The id of a plain client's event is only in the header.
            headers = {**(headers or {}), MESSAGE_ID: stored.message_id}
        job = CommittedJob(stored.subject, stored.body, headers, stored.sequence, stored.time_s)
        event = LogEvent(stored, stored.sequence, stored.time_s, EVENT_BYTES + 2 * len(stored.body), job, {})
        kind = _type_in(stored.subject)
        returned = (
            self._targets.owner_of_letter(stored.subject.rpartition(".")[2], stored) if kind == RETURNED else None
        )
        targets = () if returned else self._targets.of_event(kind, stored.subject, stored)
        event.pausing_entries = self._targets.pausing_entries(stored.subject, targets)
        event.has_computed_keys = self._targets.has_computed_keys(kind, stored)
        if targets and self._targets.former is not None:
            targets = self._continue_former(event, targets)
        if not targets and not returned:
            return event
        # The content of a retried letter or a large event may have to be fetched, which needs a verified message.
        if ignored and not returned and (unverified := self._unverified(job, kind)):
            _find_keys(event, unverified, targets)
            if all(partition_of(key) in ignored for key in event.targets):
                event.targets.clear()
                return event
        try:
            inbound = self._open(event, kind)
            if inbound.opened is not None:
                event.opened = inbound.opened
                event.page = replays().page_name(inbound.opened, stored.subject)
            if returned:
                event.returned = True
                event.job = await self._unwrap(event, inbound)
                kind = (
                    _type_in(event.job.subject)
                    if isinstance(returned, RemovedMethod)
                    else full_name(returned.spec.type)
                )
                inbound = self._open(event, kind)
            if inbound.frame.type == LARGE_TYPE and self._bus.arrivals is not None:
                inbound = await self._bus.arrivals.stored(inbound, kind)
                event.job = inbound.job or job
                event.size = event.size + len(inbound.frame.payloads[0])
        except ContentPending:
            raise
        except (SchemaMismatch, ContentFailed, PayloadTooLarge, DecodeError) as error:
            event.error = event.error or error
            if not isinstance(returned, RemovedMethod) or KEY_HEADER in (event.job.headers or {}):
                event.targets = {NO_KEY: [returned] if returned else [each.worker for each in targets]}
            return event
        event.inbound = inbound
        if returned:
            self._route_letter(event, inbound, returned)
        elif not event.targets:
            _find_keys(event, inbound, targets)
        return event

    def _continue_former(self, event: LogEvent, targets: Sequence[EventTarget]) -> Sequence[EventTarget]:
        """Return the targets that have yet to handle an event, and note what their predecessors have left."""
        former = self._targets.former
        assert former is not None
        consumers = ()
        if event.returned:
            consumers = letter_consumers(event.job.headers, event.stored.subject, KEY_HEADER)
        elif event.time_s > former.until_s:
            return targets
        handlers = former.predecessors(event.job.subject, [each.worker for each in targets])
        if event.returned:
            owners = [each for each in targets if (one := handlers.get(each.worker)) and one.consumer in consumers]
            remaining = owners or targets
        else:
            remaining = [each for each in targets if not former.has_handled(handlers.get(each.worker), event.stored)]
        workers = {each.worker for each in remaining}
        if len(remaining) < len(targets):
            event.consumers = sorted({one.consumer for worker, one in handlers.items() if worker in workers})
        if workers <= handlers.keys() and all(handlers[each].seed_of(event.job) for each in workers):
            event.former = handlers
        return remaining

    def _route_letter(self, event: LogEvent, inbound: Inbound, worker: KeyedEventWorker) -> None:
        # The handlers with the same key were rolled back together, so they run again together.
        targets = (
            () if worker.is_reminder else self._targets.of_event(inbound.frame.type, inbound.subject, event.stored)
        )
        former = self._targets.former
        if targets and former is not None:
            targets = self._continue_former(event, targets)
        if targets:
            worker = targets[0].worker
        if not isinstance(worker, RemovedMethod):
            _find_keys(event, inbound, targets or [EventTarget(worker, worker.key_of)])
            _select_returned_key(event)
            return
        # Retrying has dropped the letter, so it must be stored again. A letter without a key is an ordinary agent's.
        key = (event.job.headers or {}).get(KEY_HEADER)
        if former is not None and former.has_consumer(event.stored.subject.rpartition(".")[2]):
            key = ONE_KEY
        own = f"{self._name}--{type_token(inbound.frame.type)}", reminder_consumer(self._name, inbound.frame.type)
        if key is not None and worker.consumer in own:
            usable = key != _quoted(NO_KEY) and len(unquote(key).encode()) <= MAX_KEY_BYTES
            event.targets = {unquote(key) if usable else NO_KEY: [worker]}

    def _open(self, event: LogEvent, kind: str) -> Inbound:
        try:
            return self._bus.reading.decode_stored(event.job, kind)
        except Unauthorized as error:
            event.error = event.error or error
        if (inbound := self._unverified(event.job, kind, LARGE_TYPE)) is None:
            raise SchemaMismatch(f"not a signed {kind}")
        return inbound

    def _unverified(self, job: Job, *kinds: str) -> Inbound | None:
        """Return the content of a signed event of one of these types, or None. It may be used only to find keys."""
        frame = replays().unverified_frame(job.body) if self._bus.guard is not None else None
        if frame is None or frame.type not in kinds or len(frame.payloads) != 1:
            return None
        return Inbound(frame, job.subject, "", self._bus.loop.time(), job=job)

    async def _unwrap(self, event: LogEvent, inbound: Inbound) -> Job:
        """Return the original event of a dead letter that was sent back."""
        if self._bus.guard is not None and (inbound.opened is None or inbound.opened.role != OPERATOR):
            who = inbound.frame.source or "a foreign client"
            event.error = event.error or Unauthorized(f"{who} is not an operator, and may not retry dead letters")
        letter = ReturnedEvent.FromString(inbound.frame.payloads[0])
        if not letter.rest:
            return ReturnedJob(event.job, letter, b"")
        stream, subject = self._streams.stored_at(self._bus.subjects.durable(REST_TYPE))
        rest = await self._bus.transport.after(stream, subject, letter.rest - 1)
        if rest is None or rest.sequence != letter.rest:
            raise SchemaMismatch("the log has dropped the second half of this event")
        return ReturnedJob(event.job, letter, rest.body)


@lru_cache(CACHED_SUBJECTS)
def _type_in(subject: str) -> str:
    tokens = subject.split(".", 3)
    return type_name(tokens[2]) if len(tokens) > 2 else ""


def _find_keys(event: LogEvent, inbound: Inbound, targets: Sequence[EventTarget]) -> None:
    for worker, key_of in targets:
        try:
            key = key_of(inbound)
        except (SchemaMismatch, Unauthorized) as error:
            key = NO_KEY
            event.key_error = error
        event.targets.setdefault(key, []).append(worker)


def _quoted(key: str) -> str:
    return quote(key) or "?"  # No quoted key has a question mark.


def letter_headers(key: str, event: LogEvent | None) -> dict[str, str]:
    """Return the headers by which a retried dead letter reaches only the key that has failed."""
    consumers = {CONSUMERS_HEADER: ",".join(event.consumers)} if event and event.consumers else {}
    if event is not None and event.returned and not consumers:
        return {}
    others = [_quoted(each) for each in event.targets if each != key] if event else []
    return {KEY_HEADER: _quoted(key), OTHER_KEYS_HEADER: ",".join(others), **consumers}


def _select_returned_key(event: LogEvent) -> None:
    """Keep only the failed key. The release that fixed its handler may have renamed or reordered the methods."""
    headers = event.job.headers or {}
    others = set(filter(None, headers.get(OTHER_KEYS_HEADER, "").split(",")))
    failed = {key: group for key, group in event.targets.items() if _quoted(key) == headers.get(KEY_HEADER)}
    changed = {key: group for key, group in event.targets.items() if _quoted(key) not in others}
    if failed or (len(changed) == 1 and len(event.targets) == len(others) + 1):
        event.targets = failed or changed
    elif others:
        event.targets = {NO_KEY: next(iter(event.targets.values()))}
        event.key_error = SchemaMismatch("the keys of this event have changed since it failed. Publish a new event.")
    else:  # No key has handled the event.
        event.returned = False
