"""The states of a partition at one copy, and the decision when it moves to another copy. Does no I/O.

A handover must neither interrupt handlers needlessly, nor let one slow handler block the partition's other keys. The
holder therefore first waits for a quiet moment, and then stops starting handlers. If one of the remaining handlers
turns out to be long, the partition resumes its work, and tries again later. Only a copy that may not keep the partition
cancels handlers.

::

                           REOPENED
                              ^
                              v
    ACTIVE <-> SURPLUS <-> DRAINING -> RELEASING -> RELEASED
      |           |           |            |
      +-----------+-----------+------------+------> LOST

`next_phase` and `may_reopen` decide the steps up to RELEASING. Commits decide the two final states. A partition that
returns to the copy is loaded from its record again, as a new object.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

HANDOVER_S = 2.0
"""Seconds that running tasks get at least before their partition moves to another copy."""
SHORT_HANDLER_S = 10.0
"""A running copy cancels no handler that has run for less time. Any move may delay the other keys for this long."""
REQUEST_HANDOVER_S = 25.0
"""`HANDOVER_S` for work that is not repeated, which is a request or the last attempt of `max_deliver`."""
MAX_PATIENCE_S = 60.0
"""The longest time for which a move that is not urgent may delay the other keys of a partition."""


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
    PartitionState.DRAINING: (
        PartitionState.SURPLUS,
        PartitionState.REOPENED,
        PartitionState.RELEASING,
        PartitionState.LOST,
    ),
    PartitionState.REOPENED: (PartitionState.DRAINING, PartitionState.LOST),
    PartitionState.RELEASING: (PartitionState.RELEASED, PartitionState.LOST),
    PartitionState.RELEASED: (),
    PartitionState.LOST: (),
}


@dataclass(frozen=True, slots=True)
class Phase:
    """A state, the loop time from which its time limit counts, and the time since which the partition should move."""

    state: PartitionState
    since_s: float
    unassigned_s: float = -inf

    def followed_by(self, state: PartitionState, since_s: float) -> Phase:
        return Phase(state, since_s, since_s if self.state is PartitionState.ACTIVE else self.unassigned_s)

    def patience_s(self, now: float) -> float:
        """Return the age from which a handler is long. It grows, so that a partition with slow handlers moves too."""
        return min(max(SHORT_HANDLER_S, (now - self.unassigned_s) / 2), MAX_PATIENCE_S)


@dataclass(frozen=True, slots=True)
class RunningWork:
    """What a handover would interrupt.

    Attributes:
        has_tasks: Whether any lane has a task, which may also be waiting for a slot or a commit.
        oldest_start_s, latest_start_s: The loop times at which those handlers began. They are infinite without one.
        is_repeatable: Whether each handler would run again after a cancellation.
        is_full: Whether the partition has no room for more events. If it were reopened, it would block the reader.
    """

    has_tasks: bool = False
    oldest_start_s: float = inf
    latest_start_s: float = -inf
    is_repeatable: bool = True
    is_full: bool = False

    @property
    def has_handlers(self) -> bool:
        return self.oldest_start_s < inf


@dataclass(frozen=True, slots=True)
class CopyCondition:
    """How urgently a copy must give up its partitions.

    Attributes:
        willing: Whether its agent is running, and is not quarantined.
        eligible: Whether it may also keep partitions. It may not if it lacks a type, or has stepped back.
        handover_s: How long ordinary handlers may delay a release if the copy is not eligible.
        nested_s: How long after the start of its drain a partition may serve nested requests.
        keeps_idle: Whether idle partitions stay for that time too. Another release takes no partition before it can
            take all of them, so nobody else could serve the nested requests for their keys.
    """

    willing: bool
    eligible: bool
    handover_s: float
    nested_s: float = 0.0
    keeps_idle: bool = False


def next_phase(phase: Phase, work: RunningWork, copy: CopyCondition, now: float, *, assigned: bool) -> Phase:
    """Return the next phase of a partition, or `phase` if it must wait. `assigned` means that it should stay here."""
    match phase.state:
        case PartitionState.ACTIVE if not assigned:
            return phase.followed_by(PartitionState.SURPLUS, now)
        case PartitionState.SURPLUS if assigned:
            return phase.followed_by(PartitionState.ACTIVE, now)
        case PartitionState.SURPLUS | PartitionState.DRAINING if _has_long_handler(phase, work, copy, now):
            # Draining would block the other keys until this handler ends, so the wait starts again.
            return phase.followed_by(PartitionState.SURPLUS, now)
        case PartitionState.SURPLUS if _may_drain(phase, work, copy, now):
            return phase.followed_by(PartitionState.DRAINING, now)
        case PartitionState.DRAINING if _may_release(phase, work, copy, now):
            return phase.followed_by(PartitionState.RELEASING, now)
        case PartitionState.REOPENED if not may_reopen(phase, work, copy, now):
            return phase.followed_by(PartitionState.DRAINING, phase.since_s)
        case _:
            return phase


def may_reopen(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    """Return whether a draining partition may serve nested requests."""
    if now - phase.since_s >= copy.nested_s or work.is_full:
        return False
    return not _has_long_handler(phase, work, copy, now) and not _may_release(phase, work, copy, now)


def _has_long_handler(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    """Return whether the move should wait for a better moment."""
    return copy.eligible and now - work.oldest_start_s >= phase.patience_s(now)


def _may_drain(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    return not work.has_handlers or not copy.eligible or now - phase.since_s >= phase.patience_s(now)


def _may_release(phase: Phase, work: RunningWork, copy: CopyCondition, now: float) -> bool:
    drained_s = now - phase.since_s
    if not work.has_tasks:
        return not copy.keeps_idle or drained_s >= copy.nested_s
    if not copy.willing:
        return drained_s >= copy.handover_s
    if not work.has_handlers:
        return drained_s >= HANDOVER_S
    if copy.eligible or now - work.latest_start_s < SHORT_HANDLER_S:
        return False
    return drained_s >= max(copy.handover_s, 0.0 if work.is_repeatable else REQUEST_HANDOVER_S)
