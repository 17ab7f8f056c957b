"""Makes a change of methods or keys take effect at one sequence number for all keys. Does no I/O.

When a release takes over, the partitions are at different positions, and some keys are further behind. A new method
would therefore receive an old event for one key but not for another, and a new `key=` would move an event to a
partition that has passed it. The release therefore records a *cutover* at the highest position. Each event up to that
position reaches only the successors of the earlier methods, under the earlier keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from .._codec import EntityCutover, EntityMethod, EntityPartition, EntityTypes
from .._model import PARTITIONS
from .._type_entries import is_event, missing_types
from ._keys import keys_differ

_SAME_METHOD: tuple[Callable[[EntityMethod, EntityMethod], bool], ...] = (
    lambda old, new: old.name == new.name and not keys_differ(old, new),
    lambda old, new: old.name == new.name,
    lambda old, new: old.entry == new.entry and not keys_differ(old, new),
    lambda old, new: not keys_differ(old, new),
    lambda old, new: True,
)
"""The signs that a method succeeds another one, strongest first."""


def predecessors(earlier: Iterable[EntityMethod], current: Sequence[EntityMethod]) -> dict[int, EntityMethod]:
    """Match methods that receive the same events. Return the earlier method for each index that is not new."""
    free = [each for each in earlier if not each.kept]
    found: dict[int, EntityMethod] = {}
    for is_same in _SAME_METHOD:
        for index, new in enumerate(current):
            if index not in found and (old := next((each for each in free if is_same(each, new)), None)) is not None:
                found[index] = old
                free.remove(old)
    return dict(sorted(found.items()))


def cutover_after(cutovers: Iterable[EntityCutover], sequence: int, time_s: float) -> EntityCutover | None:
    """Return the cutover whose methods apply to an event, or None if the current methods do."""
    return next((each for each in cutovers if sequence <= each.sequence and time_s <= each.time_s), None)


def settled_position(partitions: Sequence[EntityPartition]) -> int:
    """Return the sequence number up to which all keys have finished their events."""
    if len(partitions) < PARTITIONS and not any(each.is_only for each in partitions):
        return 0
    waiting = (key.first - 1 for each in partitions for key in each.open if key.first)
    return min((*waiting, *(each.position for each in partitions)))


def cut_over(record: EntityTypes, partitions: Sequence[EntityPartition], time_s: float) -> None:
    """Activate the recorded methods. The same write must fence the holders of the outdated partitions."""
    settled = settled_position(partitions)
    outdated = [each for each in partitions if missing_types(record.types, each.types)]
    last = max(outdated, key=lambda each: each.position, default=None)
    if last is not None and cutover_after(record.cutovers, last.position, last.time_s) is None:
        # The partitions name the methods, because a record that an earlier agentbus has stored may lack them.
        known = {each.entry: each for each in record.active_methods}
        entries = dict.fromkeys([*filter(is_event, last.types), *(each.entry for each in known.values() if each.kept)])
        methods = [known.get(entry, EntityMethod(entry=entry)) for entry in entries]
        record.cutovers.add(sequence=last.position, time_s=time_s, methods=methods)
    for passed in [
        each for each in record.cutovers[:-1] if each.sequence <= settled
    ]:  # A starting node reads the last.
        record.cutovers.remove(passed)
    del record.active_methods[:]
    record.active_methods.extend(record.methods)
