"""Reads and writes the bucket of an entity class, and its events and markers in the log."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import OutageLog, retry
from .._support._storage_defaults import IMPOSSIBLE_SEQUENCE, ONE_KEY_MARKER, STORAGE_S, is_default
from .._support._subjects import matches
from ..agents._agent_and_node_views import AgentView
from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError, Conflict, StorageFailed, StorageFull, Unauthorized
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._durable._record_growth import grow_stream_if_half_full
from ..messaging._encoding._serialization import PLAIN, SEALED, decode_frame
from ..messaging._ports._room_gate import RoomGate
from ..messaging._ports._sending_port import Port
from ..messaging._sites._site_placement import site_of
from ..storage import Bucket, Delete, Put
from ..storage._bucket_reserve import using_reserve
from ..storage._bucket_stream import BucketStream
from ..storage._pending_write import REFUSALS, OutcomeUnknown, PendingWrite
from ..storage._store_access import get_confirmed
from ..storage.leases._leader_election import open_election_bucket
from ..transports._current_reads import CurrentRead, read_current
from ..transports._domains import DomainTransport
from ..transports._interface import (
    Inspecting,
    SignatureSharing,
    Stored,
    StoredMessage,
    Write,
    has_custom_permissions,
    has_role,
    makes_streams,
)
from ..transports._stream_specs import Append
from ._clock import BrokerClock
from ._entry_reader import EntryReader
from ._log_poll import LogPoll
from ._model import MAX_STATE_BYTES, TYPES_KEY, OutgoingEvent, bucket_name, one_key_prefix

ENROLLER_S = 15.0
"""Seconds for which a starting agent waits until an enroller has added the subjects of markers to the log."""
READS_AT_ONCE = 64
"""The replies to this many reads of the largest entry fit into the broker's buffer for one connection."""
CACHED_CHUNK_BYTES = 2 * MAX_STATE_BYTES
WARN_EVERY_S = 600.0
SLOW_S = 1.0
"""A copy whose call to the storage takes longer must prove with stored heartbeats that it still works."""
LAST_HOP = 1000
"""A commit that has passed the gate, or that has only markers, may use all of the log's reserve."""
_delay_s = partial(backoff_s, first_s=0.1, max_s=2.0)


class PartitionLost(Exception):
    """Another copy has written one of the keys of a compare-and-set."""


class EntityStore:
    """The storage of one running copy.

    Args:
        shared_bucket: The bucket of an agent with one key. Any other entity has a bucket of its own.

    Attributes:
        bucket_name: The name of the bucket, without the realm.
        bucket, whole_bucket: The agent's keys, and all keys of a shared bucket.
        errors: The last error of each activity that is failing.
        full_s: The loop time at which the bucket last refused a write because it was full.
        no_room_s: The loop time at which the result of a handler last found no room outside the reserve.
    """

    def __init__(self, host: AgentView, streams: DurableStreams, shared_bucket: str = "") -> None:
        self._host = host
        self._bus = host.port.bus
        self.streams = streams
        self.transport = self._bus.transport
        self.has_one_key = bool(shared_bucket)
        self.bucket_name = shared_bucket or bucket_name(host.name)
        name = f"{self._bus.subjects.realm}_{self.bucket_name}"
        prefix = one_key_prefix(host.name) if shared_bucket else ""
        self.bucket = BucketStream(self.transport, name, STORAGE_S, partial(secrets.token_hex, 8), prefix)
        self.whole_bucket = BucketStream(self.transport, name, STORAGE_S, self.bucket.new_id)
        self.entries = EntryReader(self.read, CACHED_CHUNK_BYTES)
        self._initial_bytes = 0  # the default size of a bucket that this node may enlarge
        self._marker_stream = ""
        self._marker_prefix = ""
        self.clock = BrokerClock(self._bus.loop.time)
        self._outage = OutageLog(host.log, "an entity cannot use its storage")
        self.errors: dict[object, str] = {}
        self.full_s = -inf
        self.no_room_s = -inf
        self._warned_s = -inf
        self._granted_bytes = 0  # the room of the outcomes that no commit has taken yet
        self._began_s: dict[object, float] = {}  # the start of each call in `timed`

    async def open(self, max_bytes: int, replicas: int) -> None:
        """Create the bucket, and prepare the log. Raises the errors of `Bucket.open`."""
        if not isinstance(self.transport, Inspecting):
            raise ConfigurationError(f"entities need `stream_state`, which {type(self.transport).__name__} lacks")
        await self._prepare_log()
        site = site_of(self.transport)
        self._initial_bytes = max_bytes if is_default(max_bytes) and makes_streams(self.transport) else 0
        if not makes_streams(self.transport):
            try:
                await self.transport.stream_state(self.bucket.name, timeout_s=STORAGE_S)
            except REFUSALS:
                raise Unauthorized(f"its bucket does not exist{site and f' at {site!r}'}") from None
        if self.streams.place is not None and not self.has_one_key:  # A lease decides where such an agent runs.
            await self._check_home(site)
        realm = self._bus.subjects.realm
        await Bucket.open(
            self.transport, self.bucket_name, realm=realm, max_bytes=max_bytes, replicas=replicas, site=site
        )

    async def _prepare_log(self) -> None:
        self._marker_stream, self._marker_prefix = await self.streams.ensure_markers()

    def _marker_subject(self, partition: int) -> str:
        """No permission for one of the two forms matches the other form, whatever the agents' names are."""
        if self.has_one_key:
            return f"{self._marker_prefix}.{ONE_KEY_MARKER}.{self._host.name}"
        return f"{self._marker_prefix}.{bucket_name(self._host.name)}.{partition}"

    async def check_marker(self) -> None:
        """Raise `Unauthorized` if the broker would refuse the marker of an agent with one key. Nothing is written."""
        transport = self.transport
        subject = self._marker_subject(0)
        if has_role(transport):
            remedy = "Run `agentbus realm push DIR` with this version. A site receives the change over its uplink."
        elif has_custom_permissions(transport):
            remedy = f"Allow this NATS user to publish to {subject}."
        else:
            return
        refusal = Unauthorized(f"the agent {self._host.name!r} cannot write its marker to the log. {remedy}")
        if not await self._log_captures(subject):
            raise refusal
        try:
            with suppress(Conflict):
                await transport.store(subject, b"", message_id=self.bucket.new_id(), expected=IMPOSSIBLE_SEQUENCE)
        except Unauthorized as error:
            raise refusal from error

    async def _log_captures(self, subject: str) -> bool:
        """Wait briefly, because an enroller that has just started may still have to update a restored log."""
        transport = self.transport
        if not isinstance(transport, DomainTransport) or makes_streams(transport):
            return True
        deadline = self._bus.loop.time() + ENROLLER_S
        while True:
            layout = await transport.stream_layout(self._marker_stream, timeout_s=STORAGE_S)
            if layout is None or any(matches(each, subject) for each in layout.subjects):
                return True
            if self._bus.loop.time() >= deadline:
                return False
            await asyncio.sleep(ENROLLER_S / 30)

    async def _check_home(self, site: str) -> None:
        """Record the home at the hub. Later starts find the bucket in use, and need no uplink."""
        with suppress(StorageFailed):
            if await self.transport.last(self.bucket.name, self.bucket.subject(TYPES_KEY)):
                return
        bucket = await open_election_bucket(Context(self._host))
        key = f"{self._host.name}.site"
        with suppress(Conflict):
            await bucket.create(key, site.encode())
        if (home := await get_confirmed(bucket, key)) and home.value != site.encode():
            raise ConfigurationError(
                f"the home of the entity {self._host.name!r} is {home.value.decode(errors='replace')!r}, but this node "
                f"is at {site!r}. Run all copies at one site, or give this agent another name."
            )

    async def persist[T](self, attempt: Callable[[], Awaitable[T]], final: tuple[type[Exception], ...] = ()) -> T:
        """Repeat an operation until it succeeds or raises one of `final`, and report the outage meanwhile."""
        operation = object()

        def report(error: AgentBusError) -> None:
            self.errors[operation] = str(error)
            self._outage.failed(error)

        try:
            return await retry(
                attempt, AgentBusError, _delay_s, only_if=lambda e: not isinstance(e, final), on_retry=report
            )
        finally:
            if self.errors.pop(operation, None) and not self.errors:
                self._outage.ended()

    @contextmanager
    def timed(self) -> Generator[None]:
        """Let a call to the storage count for `is_responsive`."""
        call = object()
        self._began_s[call] = self._bus.loop.time()
        try:
            yield
        finally:
            del self._began_s[call]

    @property
    def is_responsive(self) -> bool:
        """Whether no call to the storage is failing or slow."""
        return not self.errors and self._bus.loop.time() - min(self._began_s.values(), default=inf) < SLOW_S

    async def read(self, keys: Sequence[str]) -> list[StoredMessage | None]:
        """Return the last write of each key, which is never stale. A deletion has an empty body."""
        found: list[StoredMessage | None] = []
        for start in range(0, len(keys), READS_AT_ONCE):
            subjects = [self.bucket.subject(key) for key in keys[start : start + READS_AT_ONCE]]
            with self.timed():
                state, messages = await read_current(self.transport, self.bucket.name, subjects)
            found += messages
            if state.fullest[1] >= 0.8 and self._bus.loop.time() - self._warned_s >= WARN_EVERY_S:
                self._warned_s = self._bus.loop.time()
                self._host.log.warning("the bucket of an entity is nearly full", remedy=self.enlarge_command())
        return found

    async def read_log_end(self, filters: Sequence[str] = (), *, shared: bool = False) -> CurrentRead:
        """Return the log's state and the last event of each filter, and set `clock`. For `shared`, see `LogPoll`."""
        asked_s = self._bus.loop.time()
        read = self._bus.shared(LogPoll).read if shared else partial(read_current, self.transport)
        with self.timed():
            found = await read(self.streams.log, filters)
        self.clock.observe(found.state.time_s or self._bus.clock_us() / 1e6, asked_s)
        return found

    async def write(self, changes: Sequence[Put | Delete]) -> tuple[int, ...]:
        """Apply a conditional batch, and wait until it is decided. Raises `PartitionLost` or one of `REFUSALS`."""
        try:
            with using_reserve(), self.timed():
                return await self.persist(PendingWrite(self.bucket, changes).send, (OutcomeUnknown, *REFUSALS))
        except (Conflict, OutcomeUnknown) as error:
            raise PartitionLost(str(error)) from None
        except StorageFull:
            raise self.note_full() from None

    async def put(self, change: Put) -> None:
        """Store a value that can safely be written twice, and for which room is taken. Raises one of `REFUSALS`."""
        with using_reserve(), self.timed():
            await self.persist(lambda: PendingWrite(self.bucket, [change]).send(), REFUSALS)

    async def grow(self) -> None:
        """Enlarge a bucket that is half full, unless a user has set its size. With identities, the enroller does it."""
        if self._initial_bytes and await self.bucket.reserve.used_share(self.bucket.now()) >= 0.5:
            with suppress(AgentBusError):  # A bucket that cannot grow is reported when it is nearly full.
                await grow_stream_if_half_full(self.transport, self.bucket.name, self._initial_bytes)

    def note_granted(self, size: int) -> None:
        """Record that an outcome has taken room in the bucket."""
        self._granted_bytes += size

    def take_granted(self, *, keep: int) -> int:
        """Return the granted bytes beyond `keep`. The caller releases them after its commit."""
        taken = max(0, self._granted_bytes - keep)
        self._granted_bytes -= taken
        return taken

    def note_full(self) -> StorageFull:
        """Record that the bucket has refused a write, and return `full_error`."""
        self.full_s = asyncio.get_running_loop().time()
        return self.full_error()

    def note_no_room(self) -> None:
        """Record that the result of a handler does not fit, and log the start of each shortage."""
        before_s = self.no_room_s
        self.no_room_s = self.bucket.now()
        if self.no_room_s - before_s >= WARN_EVERY_S:
            self._host.log.error("the bucket of an entity is full", error=str(self.full_error()))

    def enlarge_command(self) -> str:
        """Return the command that enlarges the bucket."""
        return self._bus.subjects.command(f"cluster --max-bytes {self.bucket_name}=SIZE")

    def full_error(self) -> StorageFull:
        """Return the error of a full bucket."""
        return StorageFull(
            f"the bucket {self.bucket_name!r} is full, so no state can grow, no receipt can be stored, and "
            "the events that need room wait in the log. Delete keys, or enlarge the bucket with "
            f"`{self.enlarge_command()}`. A lower keep_receipts_s affects only new receipts."
        )

    async def markers(self, partitions: Sequence[int]) -> Sequence[StoredMessage | None]:
        """Return the last marker of each partition."""
        if self.streams.place is not None and self._marker_stream == self.streams.log:  # The server has become a hub.
            await self._prepare_log()
        subjects = [self._marker_subject(number) for number in partitions]
        return (await read_current(self.transport, self._marker_stream, subjects)).messages

    async def entities_in_log(self) -> list[str]:
        """Return the names of the entities that have markers."""
        subjects = await self.transport.subjects(self._marker_stream, f"{self._marker_prefix}.*.*")
        owners = (each.rsplit(".", 2)[1:] for each in subjects)
        return sorted({name.removeprefix(bucket_name("")) for name, _ in owners if name != ONE_KEY_MARKER})

    async def send(self, events: Sequence[OutgoingEvent], markers: Mapping[int, tuple[bytes, int]]) -> list[int]:
        """Store events and markers atomically, and return the sequence numbers of the markers.

        `markers` has the new marker of each partition, and the sequence number that its last marker must have.
        """
        gate, size = self._bus.shared(RoomGate), sum(len(frame) for _, frame in events)
        if events and not gate.admits(size, count=len(events)):
            hops = max(1, *(decode_frame(frame).hops for _, frame in events))
            await gate.wait(size, hops, STORAGE_S, len(events))
        bodies = seal_events(self._host.port, events)
        if events:
            await self._bus.gate.wait(self._host.port.source, STORAGE_S)
        writes: list[Write] = [
            Append(subject=each.subject, body=body) for each, body in zip(events, bodies, strict=True)
        ]
        for number, (body, expected) in markers.items():
            writes.append(Write(subject=self._marker_subject(number), body=body, expected=expected))

        def write(timeout_s: float) -> Awaitable[tuple[Stored, ...]]:
            return self.transport.store_all(writes, message_id=self.bucket.new_id(), timeout_s=timeout_s)

        try:
            stored = await write(STORAGE_S)
        except StorageFull:
            stored = await gate.repeat(write, size, LAST_HOP, STORAGE_S, len(writes))
        return [each.sequence for each in stored[len(events) :]]


def seal_events(port: Port, events: Iterable[tuple[str, bytes]]) -> list[bytes]:
    """Number and sign durable events, each given as its subject and a frame that any node may have serialized."""
    bus = port.bus
    guard = port.bus.guard
    frames: list[tuple[bytes, str, str]] = []
    for subject, serialized in events:
        frame = decode_frame(serialized)
        cause = frame.cause(0)._replace(trace=frame.traces[0]) if frame.traces else frame.cause(0)
        lane = port.lane(subject, frame.type, frame.hops, declaration=frame.declaration)
        body = bus.encode_event(lane, frame.payloads[0], cause, bus.take_numbers(1), frame.stable_id)
        frames.append((body, subject, port.source))
    if guard is None or not frames:
        return [PLAIN + body for body, _, _ in frames]
    if isinstance(guard, SignatureSharing):
        return [SEALED + sealed for sealed in guard.seal_all(frames, epoch=bus.epoch)]
    return [
        SEALED + guard.seal(body, subject=subject, reply="", source=source, epoch=bus.epoch, durable=True)
        for body, subject, source in frames
    ]
