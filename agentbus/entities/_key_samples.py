"""Notes the keys of a few real events in a partition's record, so that a release can test its key functions on them.

The made-up event of `_releases._keys` misses a change of a function that needs real values, or that differs only for
some of them. Copies with different functions would each leave an event to the other, or both handle it. Does no I/O.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple, Protocol
from zlib import crc32

from ._codec import EntityKeySample
from ._model import NO_KEY

if TYPE_CHECKING:
    from ._events import LogEvent
    from ._workers import KeyedEventWorker

RECENT_SAMPLES = 4
"""A partition notes this many of the newest events of each type."""
WAITING_SAMPLES = 8
"""It also notes the next event of this many keys, beginning with those that have waited longest."""
MAX_SAMPLED_BYTES = 128 << 10
"""Larger events are not noted, because each starting copy downloads all samples."""


def key_checksum(key: str) -> int:
    return crc32(key.encode())


class _OpenLane(Protocol):
    events: deque[LogEvent]

    @property
    def first(self) -> int: ...


class _NotedEvent(NamedTuple):
    """What a sample needs of an event. Most events are displaced by later ones before a commit needs their samples."""

    subject: str
    sequence: int
    time_s: float
    targets: Mapping[str, Sequence[KeyedEventWorker]]


def _noted(event: LogEvent) -> _NotedEvent | None:
    if not event.has_computed_keys or event.error is not None or event.size > MAX_SAMPLED_BYTES:
        return None
    return _NotedEvent(event.stored.subject, event.sequence, event.stored.time_s, event.targets)


def _encoded(event: _NotedEvent | EntityKeySample) -> EntityKeySample:
    if isinstance(event, EntityKeySample):
        return event
    sample = EntityKeySample(subject=event.subject, sequence=event.sequence, time_s=event.time_s)
    for key, workers in event.targets.items():
        for worker in workers if key != NO_KEY else ():
            sample.keys.add(function=worker.method.key_digest, checksum=key_checksum(key))
    return sample


class KeySamples:
    """The samples of one partition."""

    def __init__(self, stored: Sequence[EntityKeySample] = ()) -> None:
        self._inherited = {each.sequence: each for each in stored}  # for the keys whose events are not read yet
        self._recent: dict[str, deque[_NotedEvent | EntityKeySample]] = {}  # by the type's token in the subject
        for sample in stored:
            self._append(sample)

    def add(self, event: LogEvent) -> None:
        """Note the partition's newest event."""
        if (noted := _noted(event)) is not None:
            self._append(noted)

    def _append(self, sample: _NotedEvent | EntityKeySample) -> None:
        kind = sample.subject.split(".", 3)[2]
        if kind not in self._recent:
            self._recent[kind] = deque(maxlen=RECENT_SAMPLES)
        self._recent[kind].append(sample)

    def to_store(self, lanes: Iterable[_OpenLane]) -> list[EntityKeySample]:
        """Return the samples for a record, oldest first. `lanes` are the open lanes, oldest first."""
        if not self._recent:
            return []
        waiting = (_noted(each.events[0]) if each.events else self._inherited.get(each.first) for each in lanes)
        samples = {each.sequence: each for each in islice(filter(None, waiting), WAITING_SAMPLES)}
        samples |= {each.sequence: each for recent in self._recent.values() for each in recent}
        return [_encoded(samples[each]) for each in sorted(samples)]
