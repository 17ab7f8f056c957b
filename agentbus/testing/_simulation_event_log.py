"""The event log of a simulation. The same seed gives the same log, byte for byte.

Each line has the virtual time in seconds, the kind of event, its source and target, the subject, the size and digest of
the body, and the reason. The digest ignores the order of the body's bytes, because protobuf serializes map fields in an
order that differs between processes. Beyond `capacity`, the oldest events are dropped, and the first line counts them.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Callable, Iterator
from functools import lru_cache
from math import inf
from typing import NamedTuple

CAPACITY = 1_000_000
"""The default number of events that a log keeps."""
RECENT_BODIES = 64
"""A body is recorded when it is sent or stored, and for each delivery, so the digests of recent bodies are cached."""
_ROUTINE_KINDS = frozenset({"send", "deliver", "drop", "store", "job", "follow", "answer", "settle", "note", "skip"})


class Event(NamedTuple):
    """One event of a simulation.

    Attributes:
        at_s: The virtual time in seconds.
        kind: For a message, ``send``, ``deliver``, ``drop``, ``store``, ``job`` (the delivery of a stored message) or
            ``settle`` (the response to it). For a node, ``up``, ``down`` or ``crash``. `Simulation.note` adds ``note``,
            and `Observer` lists the broker's kinds, such as ``partition``. Other faults add ``pause``, ``resume``,
            ``disconnect``, ``reconnect``, ``clock`` and ``lose``. Each jump of `Simulation.skip` adds ``skip``.
        source: The name of a node, or ``broker``.
        target: The receiver. It is empty if `kind` is ``send``.
        size: The size of the message's body, in bytes.
        digest: The digest of the message's body.
        reason: Why a message was dropped, what has changed, or the text of a note.
    """

    at_s: float
    kind: str
    source: str
    target: str = ""
    subject: str = ""
    size: int = 0
    digest: int = 0
    reason: str = ""

    def __str__(self) -> str:
        target = f" -> {self.target}" if self.target else ""
        subject = f" {self.subject}" if self.subject else ""
        body = f" [{self.size} bytes, {self.digest:08x}]" if self.subject else ""
        reason = f" ({self.reason})" if self.reason else ""
        return f"{self.at_s:.9f} {self.kind} {self.source}{target}{subject}{body}{reason}"


def matches(event: Event, kind: str, source: str, target: str, subject: str) -> bool:
    """Whether an event matches the arguments of `EventLog.find`."""
    return (
        kind in ("", event.kind)
        and source in ("", event.source)
        and target in ("", event.target)
        and subject in event.subject
    )


def _digest(body: bytes) -> int:
    return zlib.crc32(bytes(sorted(body)))


class EventLog:
    """The events of one run. ``str(log)`` and ``bytes(log)`` give one line per event.

    Args:
        now: A function that returns the virtual time.
        capacity: The maximum number of events to keep.
    """

    def __init__(self, now: Callable[[], float], capacity: int = CAPACITY) -> None:
        self._now = now
        self._events: deque[Event] = deque(maxlen=capacity)
        self._count = 0
        self._digest = lru_cache(RECENT_BODIES)(_digest)
        self.changed_s = -inf  # the time of the last start, stop or fault
        self.listeners: list[Callable[[Event], None]] = []  # They are called inside the broker, and must not change it.

    def record(
        self, kind: str, source: str, target: str = "", subject: str = "", body: bytes = b"", reason: str = ""
    ) -> None:
        """Append an event at the current time. It can be the `on_event` callback of a `MemoryBroker`."""
        digest = self._digest(bytes(body)) if body else 0
        event = Event(self._now(), kind, source, target, subject, len(body), digest, reason)
        self._events.append(event)
        self._count += 1
        if kind not in _ROUTINE_KINDS:
            self.changed_s = event.at_s
        for listener in self.listeners:
            listener(event)

    @property
    def dropped(self) -> int:
        """The number of old events that were dropped."""
        return self._count - len(self._events)

    def find(self, kind: str = "", *, source: str = "", target: str = "", subject: str = "") -> list[Event]:
        """Return the events that match all non-empty arguments. `subject` may be any part of an event's subject."""
        return [event for event in self._events if matches(event, kind, source, target, subject)]

    def tail(self, count: int) -> list[Event]:
        """Return the last `count` events."""
        return list(self._events)[-count:] if count > 0 else []

    def __len__(self) -> int:
        return len(self._events)

    def __iter__(self) -> Iterator[Event]:
        return iter(self._events)

    def __str__(self) -> str:
        dropped = [f"{self.dropped} events before these were dropped"] if self.dropped else []
        return "".join(f"{line}\n" for line in (*dropped, *self._events))

    def __bytes__(self) -> bytes:
        return str(self).encode()
