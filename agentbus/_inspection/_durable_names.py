"""Read the backlog of each durable name from the broker, whether or not a subscriber runs.

A durable name has two consumers of the log for each of its types: one for new events, and one for retried dead letters.

The broker does not report the age of a consumer's oldest event, so that event is fetched. The result is reused until
the consumer moves, and each read fetches a limited number of events, starting with the consumers that lag most.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from math import inf
from time import monotonic, time
from typing import Any

from .._support._subjects import Subjects
from ..errors import StorageFailed
from ..messaging._durable._submitted_requests import UnreadRequests, submitted_patterns, unread_requests
from ..messaging._durable._trimming._survey import split_consumer
from ..transports.nats._api_calls import call_jetstream, list_all
from ..transports.nats._jetstream import STREAM_MISSING, ApiError
from ._queries import CommandConnection

ABANDONED_S = 15.0
MAX_FETCHES = 100
"""The number of positions at which one read fetches an event."""
UNREAD_S = 60.0
"""Seconds between two searches for submitted turns without a consumer. The broker lists all turns for a search."""

Event = tuple[int, float]
"""The sequence number of an event, and the broker's time at which it was stored."""
Json = Mapping[str, Any]


@dataclass(slots=True, kw_only=True)
class DurableStatus:
    """A durable name. Its times are those of the local clock.

    Attributes:
        parts: The same facts for each of its types.
        consumers: The names of its consumers on the broker. A method whose hosts have never started has none.
        submitted: The patterns of the submitted turns that it reads.
        waiting: The events that are not handled yet, including those that are running or wait for a retry.
        unsettled: Those of the waiting events that were delivered.
        oldest_s: When the oldest of those events was stored, or None if there is none or it was not fetched.
        active_s: When a subscriber last received or acknowledged an event, or 0 if that is unknown.
        settled_s: When a subscriber last finished an event, or 0 if that is unknown.
        pulling: Whether a subscriber is asking for events. A busy subscriber does not ask.
        at_risk: The limit of the log that its waiting events are filling, or an empty string. The observer sets it.
    """

    name: str
    parts: dict[str, DurableStatus] = field(default_factory=dict[str, "DurableStatus"])
    consumers: list[str] = field(default_factory=list[str])
    submitted: list[str] = field(default_factory=list[str])
    waiting: int = 0
    unsettled: int = 0
    oldest_s: float | None = None
    active_s: float = 0.0
    settled_s: float = 0.0
    pulling: bool = False
    at_risk: str = ""

    @property
    def types(self) -> list[str]:
        return sorted(filter(None, self.parts))

    def abandoned_types(self, now_s: float) -> dict[str, DurableStatus]:
        """Return the types whose events nobody asks for. A subscriber that holds no event of a type would be asking."""
        return {
            kind: each
            for kind, each in self.parts.items()
            if each.waiting
            and not (each.unsettled or each.pulling)
            and now_s - max(each.oldest_s or now_s, each.active_s) >= ABANDONED_S
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class _Position:
    """How far one consumer has read.

    Attributes:
        settled, delivered: All its events up to these sequence numbers are settled, or were delivered.
    """

    name: str
    filters: tuple[str, ...]
    settled: int
    delivered: int
    unsettled: int
    undelivered: int
    active_s: float
    settled_s: float
    pulling: bool


def consumers_in_use(consumers: Iterable[Json], replaced: Collection[str]) -> list[Json]:
    """Select the durable consumers from JetStream's descriptions. A replaced one counts only while it has a reader."""
    durable = (each for each in consumers if each["config"].get("durable_name"))
    return [each for each in durable if each["name"] not in replaced or each["num_waiting"]]


class DurableNames:
    """Reads the durable names of one realm repeatedly."""

    def __init__(self, link: CommandConnection, realm: str, timeout_s: float) -> None:
        self._link, self._timeout_s, self._log = link, timeout_s, f"agentbus_{realm}_log"
        self._subjects = Subjects(realm)
        self._unread: list[UnreadRequests] = []
        self._searched_s = -inf
        self._created = ""
        self._fetches = 0
        self._events: dict[tuple[tuple[str, ...], int], Event] = {}  # the first event after a position
        self._used: set[tuple[tuple[str, ...], int]] = set()

    async def read(self, replaced: Collection[str]) -> list[DurableStatus]:
        """Return all durable names in alphabetical order. For `replaced`, see `consumers_in_use`.

        Raises:
            StorageFailed, Unauthorized, NotConnected.
        """
        try:
            log = await call_jetstream(self._link, f"STREAM.INFO.{self._log}", {}, self._timeout_s)
        except ApiError as error:
            if error.number == STREAM_MISSING:
                return []
            raise
        clock_offset_s = time() - _seconds(log["ts"])
        if log["created"] != self._created:
            self._created, self._events = log["created"], {}
        consumers, missing = await list_all(self._link, f"CONSUMER.LIST.{self._log}", "consumers", self._timeout_s)
        if missing := [name for name in missing if "--" in name]:
            raise StorageFailed(f"The servers that hold the consumer {missing[0]} do not answer.")
        self._fetches, self._used = 0, set()
        positions = list(map(_consumer_position, consumers_in_use(consumers, replaced)))
        found: dict[str, DurableStatus] = {}
        for position in sorted(positions, key=lambda each: each.settled):
            name, kind = split_consumer(position.name)
            status = found.setdefault(name, DurableStatus(name=name))
            for each in (status, status.parts.setdefault(kind, DurableStatus(name=name))):
                each.consumers.append(position.name)
                await self._add(each, position, log, clock_offset_s)
            status.submitted += submitted_patterns(position.filters, self._subjects)
        for unread in await self._unread_requests({pattern for each in positions for pattern in each.filters}):
            if oldest := await self._fetch([unread.pattern], 0):
                status = found.setdefault(unread.name, DurableStatus(name=unread.name))
                status.submitted.append(unread.pattern)
                status.waiting += unread.waiting
                status.oldest_s = min(oldest[1] + clock_offset_s, status.oldest_s or inf)
        self._events = {key: self._events[key] for key in self._used if key in self._events}
        return [found[name] for name in sorted(found)]

    async def _unread_requests(self, filters: Collection[str]) -> list[UnreadRequests]:
        if monotonic() - self._searched_s >= UNREAD_S:
            self._unread = await unread_requests(self._link.transport, self._subjects.realm, filters)
            self._searched_s = monotonic()
        return [each for each in self._unread if each.pattern not in filters]

    async def _add(self, status: DurableStatus, position: _Position, log: Json, clock_offset_s: float) -> None:
        status.waiting += position.unsettled + position.undelivered
        status.unsettled += position.unsettled
        status.pulling |= position.pulling
        if position.active_s:
            status.active_s = max(status.active_s, position.active_s + clock_offset_s)
        if position.settled_s:
            status.settled_s = max(status.settled_s, position.settled_s + clock_offset_s)
        if not position.unsettled + position.undelivered:
            return
        after = position.settled if position.unsettled else position.delivered
        if oldest := await self._first_after(position.filters, after, log):
            stored_s = oldest[1] + clock_offset_s
            status.oldest_s = min(stored_s, status.oldest_s or stored_s)

    async def _first_after(self, filters: tuple[str, ...], sequence: int, log: Json) -> Event | None:
        """Return the first event after a position, or None if there is none or this read has fetched enough."""
        key = filters, sequence
        self._used.add(key)
        if (known := self._events.pop(key, None)) is None or known[0] < log["state"]["first_seq"]:
            self._fetches += 1
            known = await self._fetch(filters, sequence) if self._fetches <= MAX_FETCHES else None
        if known is not None:
            self._events[key] = known
        return known

    async def _fetch(self, filters: Iterable[str], sequence: int) -> Event | None:
        after = self._link.transport.after
        found = [await after(self._log, pattern, sequence, timeout_s=self._timeout_s) for pattern in filters]
        return min(((event.sequence, event.time_s) for event in found if event is not None), default=None)

    async def count_after(self, filters: tuple[str, ...], sequence: int) -> int:
        """Count the events after the position of a reader without a consumer. Raises as `read` does.

        Only a consumer can count events, so a temporary consumer is created. If the broker refuses that consumer, or
        places it on a server that has just died, the result is the lower bound 1.
        """
        log = await call_jetstream(self._link, f"STREAM.INFO.{self._log}", {}, self._timeout_s)
        if sequence >= log["state"]["last_seq"] or await self._fetch(filters, sequence) is None:
            return 0
        consumer = f"{self._log}.{secrets.token_hex(8)}"
        start = {"deliver_policy": "by_start_sequence", "opt_start_seq": sequence + 1, "filter_subjects": filters}
        config = {**start, "ack_policy": "explicit", "num_replicas": 1, "mem_storage": True}
        request = {"stream_name": self._log, "config": config}
        try:
            created = await call_jetstream(self._link, f"CONSUMER.CREATE.{consumer}", request, self._timeout_s)
        except StorageFailed:  # For example, the stream may have reached its limit of consumers.
            return 1
        with suppress(StorageFailed):  # The server also deletes an unused consumer by itself.
            await call_jetstream(self._link, f"CONSUMER.DELETE.{consumer}", {}, self._timeout_s)
        return created["num_pending"]


def _consumer_position(info: Json) -> _Position:
    config, delivered, settled = info["config"], info["delivered"], info["ack_floor"]
    active = (_seconds(each["last_active"]) for each in (delivered, settled) if "last_active" in each)
    return _Position(
        name=info["name"],
        filters=tuple(config.get("filter_subjects") or [config.get("filter_subject") or ">"]),
        settled=settled["stream_seq"],
        delivered=delivered["stream_seq"],
        unsettled=info["num_ack_pending"],
        undelivered=info["num_pending"],
        active_s=max(active, default=0.0),
        settled_s=_seconds(settled["last_active"]) if "last_active" in settled else 0.0,
        pulling=bool(info["num_waiting"] or info.get("push_bound")),
    )


def _seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()
