"""Explains the condition of one copy to its callers, in its log, and in its statistics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf

from ..agents._agent_and_node_views import AgentView
from ..errors import Busy
from ..observability._counters import EntityStatistics
from ._changes import Transaction
from ._intake import LogIntake
from ._machine import Partition
from ._placement import CopyView
from ._store import EntityStore
from ._type_entries import KEYS, STATE
from ._types import RecordedTypes

REFUSED_PAUSE_S = 5.0
"""Seconds for which a copy takes no partition after the bucket has refused a commit."""
STALLED_S = 60.0
OVERDUE_S = 5.0
UNSERVED_S = 3.0
"""A copy that lacks a type warns when no copy has accepted partitions for this many seconds."""
DEPLOYMENT_S = 300.0
"""The copy also warns after both releases have run for this many seconds, which is longer than a deployment."""
_TYPES_REMEDY = (
    "If the release that you want to keep handles these types, stop this copy and run that release. Otherwise, stop "
    "the other release and remove the types with `agentbus entity rm-type --keep`."
)
_FENCE_REMEDY = (
    "A newer release has raised state_version or changed a key, and the copies of that release take over all keys. "
    "Replace this copy with the newer release."
)


def missing_types_remedy(missing: Iterable[str]) -> str:
    """Return what an operator can do about a copy that lacks recorded types."""
    return _FENCE_REMEDY if any(each.startswith((STATE, KEYS)) for each in missing) else _TYPES_REMEDY


class CopyStatus:
    """Reads the parts of one copy, and changes none of them."""

    def __init__(
        self, host: AgentView, store: EntityStore, types: RecordedTypes, view: CopyView, held: Mapping[int, Partition]
    ) -> None:
        self._host = host
        self._now = host.port.bus.loop.time
        self._store = store
        self._types = types
        self._view = view
        self._held = held
        self._reported_missing: tuple[str, ...] = ()
        self._missing_s = inf  # the loop time since which those types are missing, or infinity after the warning
        self._served_s = self._now()  # the last loop time at which no missing type paused the entity

    @property
    def bucket_full(self) -> bool:
        """Whether the bucket has refused a commit recently."""
        return self._now() - self._store.full_s < 2 * REFUSED_PAUSE_S

    def refusal(self) -> Exception | None:
        """Return an error if it is useless for a request to wait for a holder."""
        if self._now() - self._store.full_s < REFUSED_PAUSE_S:
            return self._store.full_error()
        if self._is_paused():
            missing = self._types.missing
            return Busy(
                f"no running copy of {self._host.name!r} handles {', '.join(missing)}. {missing_types_remedy(missing)}"
            )
        return None

    def _is_paused(self) -> bool:
        return bool(self._types.missing) and not self._types.can_roll_back and self._view.successor() is None

    def report_missing_types(self) -> None:
        """Log each change of the recorded types that this copy lacks, and warn once if the condition lasts."""
        now = self._now()
        missing = self._types.missing
        if not self._is_paused():
            self._served_s = now
        if missing != self._reported_missing:
            self._reported_missing = missing
            self._missing_s = now if missing else inf
            if missing:
                self._host.log.info("this copy leaves its keys to another release", missing=list(missing))
        if now - self._missing_s >= (UNSERVED_S if now - self._served_s >= UNSERVED_S else DEPLOYMENT_S):
            self._missing_s = inf
            self._host.log.warning(
                "this copy holds no keys, because it does not handle all types that the entity has recorded",
                missing=list(self._reported_missing),
                remedy=missing_types_remedy(self._types.missing),
            )

    def statistics(self, intake: LogIntake, running: Iterable[Transaction], commits: int) -> EntityStatistics:
        """Return a snapshot of this copy's work."""
        partitions = self._held.values()
        late_s = intake.time_s - OVERDUE_S
        lanes = [lane for each in partitions for lane in each.lanes.values()]
        unread = max((intake.end.newest - each.position for each in partitions), default=0)
        spilled = [lane for lane in lanes if lane.resume]
        behind = max(lane.last for lane in spilled) - min(lane.resume for lane in spilled) + 1 if spilled else 0
        overdue = {key for each in partitions for key in each.due.due_before(late_s) if key not in each.lanes}
        return EntityStatistics(
            partitions=tuple(sorted(self._held)),
            backlog=sum(len(lane.events) for lane in lanes) + max(0, unread) + behind,
            retrying=sum(lane.history.has_failed for lane in lanes),
            overdue_reminders=len(overdue)
            + sum(lane.entry is not None and lane.entry.due_s < late_s for lane in lanes),
            stalled_keys=sum(self._now() - each.began_s > STALLED_S for each in running),
            commits=commits,
            missing_types=self._types.missing,
            bucket_full=self.bucket_full or self._now() - self._store.no_room_s < 2 * REFUSED_PAUSE_S,
            error=next(iter(self._store.errors.values()), ""),
        )
