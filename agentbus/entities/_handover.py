"""The states of a partition at one copy, and the decision when it moves to another copy. Does no I/O.

A handover must neither interrupt handlers needlessly, nor let one slow handler block the partition's other keys. The
holder therefore first waits for a quiet moment, then stops starting handlers, and only then cancels the remaining ones.

::

                          REOPENED
                             ^
                             v
    ACTIVE <-> SURPLUS -> DRAINING -> RELEASING -> RELEASED
      |           |          |            |
      +-----------+----------+------------+------> LOST

`next_phase` and `may_reopen` decide the steps up to RELEASING. Commits decide the two final states. A partition that
returns to the copy is loaded from its record again, as a new object.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

HANDOVER_S = 2.0
"""Seconds that running handlers get before their partition moves to another copy."""
SHORT_HANDLER_S = 10.0
"""A healthy copy cancels no handler that has run for less time. Waiting longer would delay the other keys too much."""
REQUEST_HANDOVER_S = 25.0
"""`HANDOVER_S` for a request, which is not repeated. A new release waits `STORAGE_S` for older copies' partitions."""
LAST_ATTEMPT_HANDOVER_S = 240.0
"""`HANDOVER_S` for the last attempt of `max_deliver`. It is below the five minutes for which other requests wait."""
POSTPONE_S = 10.0
"""Seconds for which a healthy holder waits for a moment without running handlers, before it stops starting new ones."""


class PartitionState(Enum):
    """What a copy may do with a partition that it has taken."""

    ACTIVE = auto()
    """It reads events and starts handlers."""
    SURPLUS = auto()
    """The partition is assigned to another copy, but this copy still serves it until a quiet moment."""
    DRAINING = auto()
    """Running handlers may finish, but none starts. Requests wait for the next holder."""
    REOPENED = auto()
    """It is draining, but serves `_nested_requests`, and handles the earlier events and reminders of their keys."""
    RELEASING = auto()
    """The remaining handlers are cancelled. The record that contains the last outcome names no holder."""
    RELEASED = auto()
    """That record is stored."""
    LOST = auto()
    """The copy has discarded its uncommitted work, after a takeover, a failed commit, a rewind or an abort."""


TRANSITIONS: Mapping[PartitionState, tuple[PartitionState, ...]] = {
    PartitionState.ACTIVE: (PartitionState.SURPLUS, PartitionState.LOST),
    PartitionState.SURPLUS: (
        PartitionState.ACTIVE,
        PartitionState.SURPLUS,
        PartitionState.DRAINING,
        PartitionState.LOST,
    ),
    PartitionState.DRAINING: (PartitionState.REOPENED, PartitionState.RELEASING, PartitionState.LOST),
    PartitionState.REOPENED: (PartitionState.DRAINING, PartitionState.LOST),
    PartitionState.RELEASING: (PartitionState.RELEASED, PartitionState.LOST),
    PartitionState.RELEASED: (),
    PartitionState.LOST: (),
}


@dataclass(frozen=True, slots=True)
class Phase:
    """A state, and the loop time from which its time limit counts."""

    state: PartitionState
    since_s: float


@dataclass(frozen=True, slots=True)
class RunningWork:
    """What a handover would interrupt. Each time is a loop time, and is infinite if there is no such handler.

    Attributes:
        has_tasks: Whether any lane has a task, which may also be waiting for a slot or a commit.
        latest_start_s: The start of the newest handler.
        oldest_request_s: The arrival of the oldest running request.
        oldest_last_attempt_s: The start of the oldest attempt after which `max_deliver` allows no other.
        is_full: Whether the partition has no room for more events. If it were reopened, it would block the reader.
    """

    has_tasks: bool = False
    latest_start_s: float = -inf
    oldest_request_s: float = inf
    oldest_last_attempt_s: float = inf
    is_full: bool = False

    def has_short_handler(self, now: float) -> bool:
        """Return whether a handler has run for less than `SHORT_HANDLER_S`."""
        return now - self.latest_start_s < SHORT_HANDLER_S


@dataclass(frozen=True, slots=True)
class CopyCondition:
    """How urgently a copy must give up its partitions.

    Attributes:
        willing: Whether its agent is running, and is not quarantined.
        eligible: Whether it may also keep partitions. It may not if it lacks a type, or has stepped back.
        handover_s: How long ordinary handlers may delay a release.
        nested_s: How long after the start of its drain a partition may serve nested requests.
        keeps_idle: Whether idle partitions stay for that time too. Another release takes no partition before it can
            take all of them, so nobody else could serve the nested requests for their keys.
        grace_s: How long each handler may run before a move to a new copy cancels it, if that is longer than
            `SHORT_HANDLER_S`. A deployment starts the new copy before it stops the old copy, so handlers would
            otherwise be cancelled without getting the node's drain time.
    """

    willing: bool
    eligible: bool
    handover_s: float
    nested_s: float = 0.0
    keeps_idle: bool = False
    grace_s: float = 0.0


def next_phase(phase: Phase, work: RunningWork, copy: CopyCondition, now: float, *, assigned: bool) -> Phase:
    """Return the next phase of a partition, or `phase` if it must wait. `assigned` means that it should stay here."""
    match phase.state:
        case PartitionState.ACTIVE if not assigned:
            return Phase(PartitionState.SURPLUS, now)
        case PartitionState.SURPLUS if assigned:
            return Phase(PartitionState.ACTIVE, now)
        case PartitionState.SURPLUS:
            return _after_surplus(phase, work, copy, now)
        # Even if it is assigned again, a draining partition does not return, because its lanes have stopped.
        case PartitionState.DRAINING if _may_release(phase, work, copy, now):
            return Phase(PartitionState.RELEASING, now)
        case PartitionState.REOPENED if not may_reopen(phase, work, copy, now):
            return Phase(PartitionState.DRAINING, phase.since_s)
        case _:
            return phase


def may_reopen(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    """Return whether a draining partition may serve nested requests."""
    return now - phase.since_s < copy.nested_s and not work.is_full and not _may_release(phase, work, copy, now)


def _after_surplus(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> Phase:
    unrepeatable_s = min(work.oldest_request_s, work.oldest_last_attempt_s)
    quiet = unrepeatable_s == inf and not work.has_short_handler(now)
    if quiet or not copy.eligible:
        return Phase(PartitionState.DRAINING, now)
    if unrepeatable_s <= now - POSTPONE_S:
        # Draining would block the other keys until this long handler ends, so the wait starts again.
        return Phase(PartitionState.SURPLUS, now)
    return Phase(PartitionState.DRAINING, now) if phase.since_s <= now - POSTPONE_S else phase


def _may_release(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    if not work.has_tasks:
        return not copy.keeps_idle or now - phase.since_s >= copy.nested_s
    if copy.willing and (work.has_short_handler(now) or now - work.latest_start_s < copy.grace_s):
        return False
    return now - phase.since_s >= _drain_limit_s(work, copy)


def _drain_limit_s(work: RunningWork, copy: CopyCondition) -> float:
    if not copy.willing:
        return copy.handover_s
    if work.oldest_last_attempt_s < inf:
        return LAST_ATTEMPT_HANDOVER_S if copy.eligible else REQUEST_HANDOVER_S
    return REQUEST_HANDOVER_S if work.oldest_request_s < inf else copy.handover_s
