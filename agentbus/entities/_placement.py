"""Decides which copies are alive, and which partitions each should hold. Does no I/O.

A wrong decision only moves a partition, because compare-and-set decides who may commit. Silence is counted in this
copy's own heartbeats that have come back from the bucket. An outage of the storage or of this copy therefore does not
make other copies look dead.

While every copy is confirmed by its node's heartbeat, no heartbeat is stored, and so nothing is counted. A copy that
misses two confirmations asks all copies for stored heartbeats.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import blake2b
from itertools import product
from math import inf

from ._model import PARTITIONS
from ._type_entries import missing_types

HEARTBEAT_S = 1.0
LATE_S = 1.25 * HEARTBEAT_S
SILENT_S = LATE_S + HEARTBEAT_S
"""A late copy is only probed. After this long, stored heartbeats must decide, which is costly for a busy broker."""
REFRESH_S = 30.0
"""Seconds after which a copy stores its heartbeat in any case, because the bucket removes old heartbeats."""
DOUBT_S = 5.0
"""Seconds for which a copy asks for stored heartbeats after its start, and after another copy was silent."""
MISSED_HEARTBEATS = 5
FAILED_PROBES = 2
RESTART_S = 60.0
"""Seconds for which the work of a release without a running copy waits, because the release may be restarting."""


@dataclass(slots=True)
class RunningCopy:
    """What a copy has reported in its last heartbeat, and the evidence that it has ended since."""

    node: str
    epoch: int
    eligible: bool
    partitions: frozenset[int]
    received_s: float
    missed: int = 0
    failed_probes: int = 0
    types: tuple[str, ...] = ()
    requests: frozenset[str] = frozenset()
    claims_keys: bool = False
    standby: bool = False
    draining_chains: Mapping[int, int] = field(default_factory=dict[int, int])
    revision: int = 0
    accepts_node_heartbeats: bool = False

    def lacks(self, request_type: str) -> bool:
        """Return whether the copy is known to have no method for a request. A stopping copy reports none."""
        return bool(self.requests) and request_type not in self.requests


class CopyView:
    """One copy's view of the other copies, by their epochs.

    Attributes:
        requests: The types of the requests that this copy answers.
        claims_keys: Whether the copies that answer only some of those types should release their partitions. This
            starts with the first request that needs it, so an unused method does not move all keys to one new copy.
    """

    def __init__(self, node: str, epoch: int, requests: frozenset[str] = frozenset()) -> None:
        self.requests = requests
        self.claims_keys = False
        self._node = node
        self._epoch = epoch
        self._counted_s = -inf  # the last own heartbeat that was counted against the other copies
        self._skipped_s = -inf  # the last own heartbeat that did not need to be stored
        self._doubted_s = -inf  # See `DOUBT_S`.
        self._answered_s: dict[str, float] = {}  # the last heartbeat with each request type that this copy lacks
        self.others: dict[int, RunningCopy] = {}

    def heartbeat(self, copy: RunningCopy) -> None:
        """Record the heartbeat of any copy, including this one."""
        if copy.epoch != self._epoch:
            self.others[copy.epoch] = copy
            self._answered_s.update(dict.fromkeys(copy.requests - self.requests, copy.received_s))
        elif copy.received_s - self._counted_s >= 0.8 * HEARTBEAT_S:
            self._count_skipped(copy.received_s)
            self._counted_s = copy.received_s
            for other in self.others.values():
                other.missed += 1
            self.others = {epoch: other for epoch, other in self.others.items() if other.missed < MISSED_HEARTBEATS}
            if self.claims_keys:
                self.claim_keys()

    def _count_skipped(self, now: float) -> None:
        """Count the silence before the first stored heartbeat, unless an outage has delayed that heartbeat."""
        if self._skipped_s > self._counted_s and now - self._skipped_s < LATE_S:
            for other in self.others.values():
                other.missed = int(min(SILENT_S, now - other.received_s) / HEARTBEAT_S)

    def node_heartbeat(self, epoch: int, revision: int, now: float) -> None:
        """Record that a node has confirmed the stored heartbeat of its copy."""
        copy = self.others.get(epoch)
        if copy is None:  # It was taken for dead, and may not know that.
            self._doubted_s = now
        elif revision <= copy.revision:  # Otherwise, this view lacks a change.
            copy.received_s = now
            copy.missed = 0
            copy.failed_probes = 0
            self._answered_s.update(dict.fromkeys(copy.requests - self.requests, now))

    def check_node_heartbeats(self, now: float) -> bool:
        """Return whether node heartbeats are enough for this copy, because no copy was silent within `DOUBT_S`."""
        if any(now - each.received_s > SILENT_S for each in self.others.values()) or not self.is_current(now):
            self._doubted_s = now
        return now - self._doubted_s >= DOUBT_S

    def skip_heartbeat(self, now: float) -> bool:
        """Return whether no copy needs this copy's next stored heartbeat. If so, the view stays current without it."""
        others = self.others.values()
        if not self.check_node_heartbeats(now) or not all(each.accepts_node_heartbeats for each in others):
            return False
        self._skipped_s = now
        return True

    def claim_keys(self) -> None:
        """Set `claims_keys` for as long as a copy with fewer methods runs."""
        self.claims_keys = any(each.requests < self.requests for each in self.others.values())

    def is_outranked(self) -> bool:
        """Return whether a copy that has all methods of this copy, and further methods, claims the keys."""
        return any(
            each.claims_keys and each.eligible and self.requests < each.requests for each in self.others.values()
        )

    def probe_failed(self, epoch: int) -> None:
        """Record that the broker has no subscription of a copy."""
        if (copy := self.others.get(epoch)) is not None:
            copy.failed_probes += 1
            if copy.failed_probes >= FAILED_PROBES:
                del self.others[epoch]

    def is_current(self, now: float) -> bool:
        """Return whether this copy has recently received its own heartbeat, or has not needed one."""
        return now - max(self._counted_s, self._skipped_s) < 3 * HEARTBEAT_S

    def suspects(self, now: float) -> list[int]:
        """Return the copies to probe."""
        return [each.epoch for each in self.others.values() if each.failed_probes or now - each.received_s > LATE_S]

    def holder(self, partition: int) -> RunningCopy | None:
        """Return the other copy that reports a partition as its own."""
        return next((each for each in self.others.values() if partition in each.partitions), None)

    def successor(self) -> RunningCopy | None:
        """Return any other copy that accepts partitions."""
        return next((each for each in self.others.values() if each.eligible and not each.failed_probes), None)

    def has_active_others(self) -> bool:
        """Return whether any other copy holds partitions, or is ready to hold them."""
        running = (each for each in self.others.values() if not each.failed_probes)
        return any(each.eligible or each.standby or each.partitions for each in running)

    def successor_for(self, request_type: str, *, or_standby: bool) -> RunningCopy | None:
        """Return a copy at which a request can wait for a holder."""
        able = (each for each in self.others.values() if not each.failed_probes and not each.lacks(request_type))
        willing = (each for each in able if each.eligible or (or_standby and each.standby))
        return max(willing, key=lambda each: each.eligible, default=None)

    def copy_with_method(self, request_type: str) -> RunningCopy | None:
        """Return a copy that is known to answer a type of request, preferably one that accepts partitions."""
        able = (each for each in self.others.values() if not each.failed_probes and request_type in each.requests)
        return max(able, key=lambda each: (each.eligible, -each.missed), default=None)

    def has_answered_lately(self, request_type: str, now: float) -> bool:
        """Return whether another copy has had a method that this copy lacks within `RESTART_S`."""
        return now - self._answered_s.get(request_type, -inf) < RESTART_S

    def expected_types(self, recorded: Sequence[str]) -> list[str]:
        """Return the recorded types, and those that a new release has announced and is about to record."""
        return list({*recorded, *(kind for each in self.others.values() if each.eligible for kind in each.types)})

    def outdated(self, recorded: Sequence[str]) -> list[RunningCopy]:
        """Return the other copies that have not stopped, and are known to lack a recorded type."""
        return [each for each in self.others.values() if each.requests and missing_types(recorded, each.types)]

    def may_be_draining(self, recorded: Sequence[str]) -> bool:
        """Return whether another copy has draining handlers, or has yet to notice that it must drain."""
        has_handlers = any(each.draining_chains for each in self.others.values())
        return has_handlers or any(each.eligible and each.partitions for each in self.outdated(recorded))

    def is_first_draining(self) -> bool:
        """Choose one of the copies with draining handlers, if this copy has such handlers."""
        return all(self._epoch < each.epoch for each in self.others.values() if each.draining_chains)

    def share(self) -> set[int]:
        """Return the partitions that this copy should hold if it is eligible."""
        me = (self._node, self._epoch)
        copies = frozenset({me, *((each.node, each.epoch) for each in self.others.values() if each.eligible)})
        return set(_share(copies, me))


@lru_cache(maxsize=64)
def _share(copies: frozenset[tuple[str, int]], owner: tuple[str, int]) -> tuple[int, ...]:
    return tuple(partition for partition, copy in assign(copies).items() if copy == owner)


@lru_cache(maxsize=16)
def assign(copies: frozenset[tuple[str, int]]) -> dict[int, tuple[str, int]]:
    """Assign the partitions by rendezvous hashing with bounded loads, so that the shares differ by at most one."""
    pairs = sorted(
        (blake2b(f"{partition} {copy[0]}".encode()).digest(), partition, copy)
        for partition, copy in product(range(PARTITIONS), copies)
    )
    owners: dict[int, tuple[str, int]] = {}
    loads: Counter[tuple[str, int]] = Counter()
    for extra, (_, partition, copy) in product((0, 1), pairs):
        if partition not in owners and loads[copy] < PARTITIONS // len(copies) + extra:
            owners[partition] = copy
            loads[copy] += 1
    return owners
