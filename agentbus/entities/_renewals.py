"""Decides when a copy stores the position of a partition that has nothing to commit. Does no I/O.

Events of any type move the position. An old stored position is harmless while none of the later events belongs to the
class. Such a position is therefore stored rarely.
"""

from __future__ import annotations

from collections.abc import Collection

from ..transports._interface import StreamState
from ._codec import EntityPartition
from ._machine import Partition

RENEW_S = 10.0
"""Seconds between two checks of the records. Writing a record also reveals a takeover."""
IDLE_RENEW_S = 60.0
"""Seconds after which even a harmless position is stored."""
LAG_SHARE = 0.1
"""The share of the log's messages by which a stored position may be behind."""


def position_floor(log: StreamState, newest_event: int) -> int:
    """Return the lowest stored position that is harmless, given the sequence number of the class's newest event."""
    return max(min(newest_event, log.last), log.last - int(LAG_SHARE * log.messages))


def renew_records(partitions: Collection[Partition], floor: int) -> None:
    """Have the next commit write all records of a copy, if any of them is outdated."""
    if any(_is_outdated(each, floor) for each in partitions):
        for partition in partitions:
            partition.renew()


def store_lagging(partitions: Collection[Partition], floor: int) -> bool:
    """Have the next commit write the records that keep finished events in the log. Return whether there are any."""
    lagging = [each for each in partitions if _stored_position(each) < min(floor, each.position)]
    for partition in lagging:
        partition.mark_dirty()
    return bool(lagging)


def _stored_position(partition: Partition) -> int:
    return EntityPartition.FromString(partition.fence.record).position


def _is_outdated(partition: Partition, floor: int) -> bool:
    stored = EntityPartition.FromString(partition.fence.record)
    if partition.recovering or partition.lanes or stored.open:
        return True
    return stored.position < floor or abs(partition.time_s - stored.time_s) >= IDLE_RENEW_S
