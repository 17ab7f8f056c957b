"""An in-memory stream with retention limits, deduplication, compare-and-set and atomic batches.

The stream takes the loop time as an argument. Sequence numbers increase by one. A limit drops the oldest messages of
the stream or of a subject. Unless a simulation injects a loss, sequence numbers are never reused, and an id is never
stored twice within the duplicate window.

Reference: JetStream's limits policy, expected last subject sequence, and atomic batches.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from heapq import heappop, heappush
from itertools import islice

from ..._support._storage_defaults import ONE, is_default
from ..._support._subjects import ALL, check_subject, matches, overlap
from ...errors import Conflict, StorageFailed, StorageFull
from .._interface import Headers, Stored, StreamSpec, StreamState
from .._stream_specs import TTL, WriteRefused

ENTRY_BYTES = 16
"""The bytes of sequence number and time that a stored message counts in addition to its subject, headers and body."""


@dataclass(frozen=True, slots=True)
class StreamEntry:
    """One stored message.

    `size` is the size in bytes that the limits count. `stored_at` is the loop time plus the seconds by which
    `MemoryStream.age` had aged the stream, and `stored_s` is a Unix time.
    """

    sequence: int
    subject: str
    body: bytes
    headers: Headers | None
    size: int
    stored_at: float
    stored_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class AppendRequest:
    """A request to store a message.

    `header_size` is in bytes, and `message_id` may be empty. `among` is the pattern to which `expected` refers, if that
    is not the subject.
    """

    subject: str
    body: bytes
    headers: Headers | None
    header_size: int
    message_id: str
    expected: int | None = None
    among: str = ""
    ttl_s: float | None = None

    @property
    def size(self) -> int:
        """The size in bytes that the limits count."""
        return ENTRY_BYTES + len(self.subject) + len(self.body) + self.header_size


class MemoryStream:
    """The messages of one stream.

    Args:
        unix_time: Converts the current loop time to Unix time.

    Attributes:
        past_s: For how many seconds dropped messages are kept for `last_at`.
        undo_s: For how many seconds dropped messages are kept for `roll_back`.
    """

    def __init__(self, spec: StreamSpec, unix_time: Callable[[float], float] = float) -> None:
        self._unix_time = unix_time
        if is_default(spec.limits.replicas):  # this broker is a single server
            spec = replace(spec, limits=replace(spec.limits, replicas=ONE))
        self.spec = _checked(spec)
        self.last_sequence = 0
        self._entries: OrderedDict[int, StreamEntry] = OrderedDict()
        self._of: dict[str, OrderedDict[int, None]] = {}
        # Each durable turn reads its journal with a pattern ``prefix.*``, which must not scan all other journals.
        self._by_prefix: dict[str, dict[str, None]] = {}  # the subjects, by all of their tokens except the last
        self._bytes = 0
        self._ids: OrderedDict[str, tuple[int, float]] = OrderedDict()
        self._mortal: list[tuple[float, int]] = []
        self.past_s = 0.0
        self._past: deque[tuple[float, StreamEntry]] = deque()  # dropped messages, with the time of their removal
        self.undo_s = 0.0
        self._undo: deque[tuple[float, StreamEntry]] = deque()  # like `_past`
        self._now = 0.0
        self._aged_s = 0.0  # The times in the attributes above are ahead of the loop's time by this much.

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def first_sequence(self) -> int:
        """The sequence number of the oldest message, or of the next message if the stream is empty."""
        return next(iter(self._entries), self.last_sequence + 1)

    @property
    def last_s(self) -> float:
        """The Unix time of the message with the last sequence number, or 0 if that message was dropped."""
        last = self._entries.get(self.last_sequence)
        return last.stored_s if last else 0.0

    def change(self, spec: StreamSpec, now: float) -> None:
        """Apply new subjects and limits, and drop the messages that exceed the limits."""
        # As on NATS, a stream keeps the subjects and the batches that another node has added.
        kept = [old for old in self.spec.subjects if not any(overlap(old, new) for new in spec.subjects)]
        spec = replace(spec, subjects=(*spec.subjects, *kept), batches=spec.batches or self.spec.batches)
        self.spec = _checked(spec.beside(self.spec))
        for subject in self._of:
            self._trim(subject)
        self.prune(now)

    def store(self, appends: Sequence[AppendRequest], now: float) -> tuple[Stored, ...]:
        """Append all messages or none. If their ids are already known, they are reported as duplicates.

        Raises:
            Conflict: A subject's last sequence number is not the expected one.
            StorageFull: The stream is full, and is set to refuse new messages.
            StorageFailed: A message is too large, or needs a setting that the stream does not have.
        """
        self._forget_ids(now)
        self.prune(now)
        known = [self._ids[append.message_id][0] for append in appends if append.message_id in self._ids]
        if known:
            if appends[-1].message_id in self._ids and not all(each.message_id for each in appends):
                known = range(known[-1] - len(appends) + 1, known[-1] + 1)  # Blind writes have no ids.
            return tuple(Stored(stream=self.spec.name, sequence=sequence, duplicate=True) for sequence in known)
        for append in appends:
            self._check(append)
        self._make_room(appends)
        return tuple(self._append(append, now) for append in appends)

    def get(self, sequence: int) -> StreamEntry | None:
        """Return the message with this sequence number, or None if it was dropped."""
        return self._entries.get(sequence)

    def last_of(self, subject: str) -> int:
        """Return the sequence number of a subject's newest message, or 0 if it has none."""
        return next(reversed(self._of.get(subject, {})), 0)

    def last(self, pattern: str) -> StreamEntry | None:
        """Return the newest message that matches the pattern."""
        if (indexed := self._indexed(pattern)) is None or len(indexed) ** 2 > len(self._of):
            # Try the newest messages first, to avoid scanning many subjects.
            for entry in islice(reversed(self._entries.values()), len(self._of)):
                if matches(pattern, entry.subject):
                    return entry
        return self.get(max((self.last_of(subject) for subject in self._matching(pattern)), default=0))

    def last_at(self, pattern: str, time: float) -> StreamEntry | None:
        """Return what `last` would have returned at an earlier time, at most `past_s` ago."""
        time += self._aged_s
        entries = [entry for dropped_at, entry in self._past if dropped_at > time and matches(pattern, entry.subject)]
        entries += [self._entries[sequence] for subject in self._matching(pattern) for sequence in self._of[subject]]
        return max((entry for entry in entries if entry.stored_at <= time), key=lambda e: e.sequence, default=None)

    def after(self, pattern: str, sequence: int) -> StreamEntry | None:
        """Return the oldest message after `sequence` that matches the pattern."""
        return next(self.since((pattern,), sequence), None)

    def since(self, patterns: Sequence[str], sequence: int) -> Iterator[StreamEntry]:
        """Yield the messages after `sequence` that match any of the patterns, oldest first."""
        for number in self._numbers(patterns, range(max(sequence + 1, self.first_sequence), self.last_sequence + 1)):
            entry = self._entries.get(number)
            if entry is not None and any(matches(pattern, entry.subject) for pattern in patterns):
                yield entry

    def subjects(self, pattern: str) -> dict[str, int]:
        """Return the number of messages for each subject that matches the pattern."""
        return {subject: len(self._of[subject]) for subject in sorted(self._matching(pattern))}

    def purge(self, pattern: str, before: int | None) -> int:
        """Drop the matching messages, only those below `before` if that is given. Return their number."""
        gone = [
            sequence
            for subject in list(self._matching(pattern))
            for sequence in self._of[subject]
            if before is None or sequence < before
        ]
        for sequence in gone:
            self._drop(sequence)
        return len(gone)

    def delete(self, sequence: int) -> bool:
        """Drop one message. Return False if it does not exist."""
        there = sequence in self._entries
        self._drop(sequence)
        return there

    def roll_back(self, time: float) -> int:
        """Undo the writes and removals since a loop time, at most `undo_s` ago. Return the number of lost writes."""
        time += self._aged_s
        entries = list(self._entries.values())
        while self._undo and self._undo[-1][0] >= time:
            entries.append(self._undo.pop()[1])
        lost = sum(entry.stored_at >= time for entry in entries)
        self.last_sequence -= lost
        last = self.last_sequence
        self._ids = OrderedDict(item for item in self._ids.items() if item[1][0] <= last)
        self._mortal = sorted(item for item in self._mortal if item[1] <= last)
        self._past.clear()
        self._entries.clear()
        self._of.clear()
        self._by_prefix.clear()
        self._bytes = 0
        unexpired = {sequence for _, sequence in self._mortal}
        for entry in sorted(entries, key=lambda entry: entry.sequence):
            if entry.sequence <= last and (TTL not in (entry.headers or ()) or entry.sequence in unexpired):
                self._insert(entry)
        return lost

    def clear_ids(self) -> None:
        """Forget the ids of all messages, so that their duplicates are stored."""
        self._ids.clear()

    def state(self, *, consumers: int, time_s: float) -> StreamState:
        first = self.first_sequence
        return StreamState(
            messages=len(self._entries),
            size=self._bytes,
            first=first,
            last=self.last_sequence,
            limits=self.spec.limits,
            lent=self.spec.lent,
            first_s=self._entries[first].stored_s if self._entries else 0.0,
            last_s=self.last_s,
            consumers=consumers,
            time_s=time_s,
        )

    def age(self, seconds: float, is_renewed: Callable[[StreamEntry], bool]) -> None:
        """Make all messages older. A message that its writer would have renewed meanwhile keeps its remaining TTL."""
        self._aged_s += seconds
        self._mortal = sorted(
            (due + seconds if is_renewed(entry) else due, sequence)
            for due, sequence in self._mortal
            if (entry := self._entries.get(sequence)) is not None
        )

    def prune(self, now: float) -> None:
        """Drop expired messages, and then the oldest messages until all limits are met."""
        now += self._aged_s
        limits, entries, self._now = self.spec.limits, self._entries, now
        while self._past and self._past[0][0] < now - self.past_s:
            self._past.popleft()
        while self._undo and self._undo[0][0] < now - self.undo_s:
            self._undo.popleft()
        while self._mortal and self._mortal[0][0] <= now:
            self._drop(heappop(self._mortal)[1])
        while entries:
            oldest = next(iter(entries.values()))
            too_old = not self.spec.trimmed and 0 < limits.max_age_s <= now - oldest.stored_at
            if not too_old and not self._above(len(entries), self._bytes):
                break
            self._drop(oldest.sequence)

    def _check(self, append: AppendRequest) -> None:
        limits = self.spec.limits
        if append.expected is not None:
            of = append.among or append.subject
            newest = self.last(of)
            number = newest.sequence if newest is not None else 0
            if append.expected != number:
                raise Conflict(
                    f"{of}: its last message is number {number}, not {append.expected}. Read the value again before "
                    "you retry."
                )
        if append.ttl_s is not None and not self.spec.message_ttl:
            raise WriteRefused(f"stream {self.spec.name} has no message_ttl. Create it with message_ttl=True")
        if 0 < limits.max_bytes < append.size:
            raise WriteRefused(f"{append.subject}: {append.size} bytes exceed max_bytes of stream {self.spec.name}")

    def _make_room(self, appends: Sequence[AppendRequest]) -> None:
        """Raise `StorageFull` if the messages would exceed the limits of a stream with `refuse_when_full`."""
        if not self.spec.refuse_when_full:
            return
        number, size = len(self._entries) + len(appends), self._bytes + sum(append.size for append in appends)
        for append in appends:
            its = self._of.get(append.subject)
            if its is not None and 0 < self.spec.per_subject <= len(its):
                number -= 1
                size -= self._entries[next(iter(its))].size
        if self._above(number, size):
            raise StorageFull(f"stream {self.spec.name} is full: delete from it, or raise max_bytes")

    def _above(self, number: int, size: int) -> bool:
        limits = self.spec.limits
        return 0 <= limits.max_messages < number or 0 < limits.max_bytes < size

    def _append(self, append: AppendRequest, now: float) -> Stored:
        self.last_sequence += 1
        sequence = self.last_sequence
        at = now + self._aged_s
        self._insert(
            StreamEntry(sequence, append.subject, append.body, append.headers, append.size, at, self._unix_time(now))
        )
        if append.message_id:
            self._ids[append.message_id] = (sequence, at)
        if append.ttl_s is not None:
            heappush(self._mortal, (at + append.ttl_s, sequence))
        self._trim(append.subject)
        self.prune(now)
        return Stored(stream=self.spec.name, sequence=sequence)

    def _insert(self, entry: StreamEntry) -> None:
        self._entries[entry.sequence] = entry
        if entry.subject not in self._of:
            self._of[entry.subject] = OrderedDict()
            self._by_prefix.setdefault(entry.subject.rpartition(".")[0], {})[entry.subject] = None
        self._of[entry.subject][entry.sequence] = None
        self._bytes += entry.size

    def _trim(self, subject: str) -> None:
        most = self.spec.per_subject
        while 0 < most < len(self._of[subject]):
            self._drop(next(iter(self._of[subject])))

    def _drop(self, sequence: int) -> None:
        entry = self._entries.pop(sequence, None)
        if entry is None:
            return
        self._bytes -= entry.size
        if self.past_s:
            self._past.append((self._now, entry))
        if self.undo_s:
            self._undo.append((self._now, entry))
        its = self._of[entry.subject]
        del its[sequence]
        if not its:
            del self._of[entry.subject]
            prefix = entry.subject.rpartition(".")[0]
            del self._by_prefix[prefix][entry.subject]
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]

    def _numbers(self, patterns: Sequence[str], span: range) -> Sequence[int]:
        """Return a subset of `span` that includes all matching messages.

        The subject index is used if it has so few messages that sorting them is faster than scanning `span`.
        """
        names: set[str] = set()
        for pattern in patterns:
            indexed = self._indexed(pattern)
            if indexed is None or len(indexed) ** 2 >= len(span):
                return span
            names.update(indexed)
        subjects = [self._of[name] for name in names]
        if sum(map(len, subjects)) ** 2 >= len(span):
            return span
        return sorted(number for numbers in subjects for number in numbers if number in span)

    def _matching(self, pattern: str) -> Iterator[str]:
        if (indexed := self._indexed(pattern)) is not None:
            return iter(indexed)
        return (subject for subject in self._of if matches(pattern, subject))

    def _indexed(self, pattern: str) -> Collection[str] | None:
        """Return the subjects that match a pattern, or None if only a scan can find them."""
        if not is_pattern(pattern):
            return (pattern,) if pattern in self._of else ()
        prefix, _, last = pattern.rpartition(".")
        if last == "*" and not is_pattern(prefix):
            return self._by_prefix.get(prefix, ())
        return None

    def _forget_ids(self, now: float) -> None:
        limits = self.spec.limits
        window_s = min(limits.duplicate_window_s, limits.max_age_s or limits.duplicate_window_s)  # as on NATS
        while self._ids:
            message_id, (_, stored_at) = next(iter(self._ids.items()))
            if now + self._aged_s - stored_at < window_s:
                return
            del self._ids[message_id]


def _checked(spec: StreamSpec) -> StreamSpec:
    limits = spec.limits
    for pattern in spec.subjects:
        check_subject(pattern, pattern=True)
    if limits.duplicate_window_s < 0.1:
        raise StorageFailed(f"stream {spec.name}: duplicate_window_s={limits.duplicate_window_s} must be at least 0.1")
    return spec


def is_pattern(subject: str) -> bool:
    """Whether the subject contains a wildcard."""
    return "*" in subject or ALL in subject
