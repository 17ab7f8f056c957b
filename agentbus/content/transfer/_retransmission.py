"""What to do about pieces that do not come. Pure.

A holder answers in the order in which it was asked, and what it sends to many goes the same way. So when a piece comes
that was asked of it alone, all that was asked for before has come, or is lost.
"""

from __future__ import annotations

from collections.abc import Sequence

from ._block_assembly import PartialBlock
from ._sources import Source

SILENT_S = 2.0
"""Seconds without a piece after which another holder replaces one."""
ONLY_S = 6.0
"""The same where there is no other: it may only be busy, or wait for others that hear the same."""
LOST_S = 1.0
"""Seconds after which a piece is lost, if others that were asked for later have come."""
PROBE_S = 2.0
"""Seconds after which a piece is asked for again, to learn whether it was lost, and others with it."""
SLOW_S = 1.0
"""Seconds after which an idle holder takes a block over from a slow one."""


def is_silent(source: Source, now: float, *, only: bool) -> bool:
    """Whether nothing has come from a holder for too long. `only`: there is no other."""
    if source.probed_s > source.heard_s:
        since_s = source.late_s
    elif source.asked:
        since_s = next(iter(source.asked.values())).asked_s
    else:
        return False
    return now - max(source.heard_s, since_s) > (ONLY_S if only else SILENT_S)


def forget_lost(source: Source, now: float) -> None:
    """Has the pieces asked for again that were lost."""
    for number, asked in list(source.asked.items()):
        if asked.asked_s >= source.answered_s or now - asked.asked_s < LOST_S:
            return
        _forget(source, number)


def probe(source: Source, now: float) -> None:
    """Has the oldest piece asked for again, to this node alone, if it is late. Its answer tells which others are
    lost."""
    if not source.asked:
        return
    number, oldest = next(iter(source.asked.items()))
    if now - max(oldest.asked_s, source.probed_s) > PROBE_S:
        if source.probed_s <= source.heard_s:
            source.late_s = oldest.asked_s
        source.probed_s = now
        source.probe = oldest.piece.length
        _forget(source, number)


def relieve(sources: Sequence[Source], now: float) -> None:
    """Each idle holder takes a block over from one that is slow. Call it when no other block is left to ask for."""
    idle = [source for source in sources if not source.asked and not source.parts]
    slow = [source for source in sources if source.asked and _waits_s(source, now) > SLOW_S]
    for helper in idle:
        slowest = max(slow, key=lambda source: _waits_s(source, now), default=None)
        if slowest is None:
            return
        slow.remove(slowest)
        part = _last(slowest)
        if part is not None:
            part.release()
            part.source = helper
            helper.parts.append(part)


def _waits_s(source: Source, now: float) -> float:
    return now - next(iter(source.asked.values())).asked_s


def _last(source: Source) -> PartialBlock | None:
    """The block that a holder would bring last."""
    parts = [*(asked.part for asked in source.asked.values()), *source.parts]
    return next((part for part in reversed(parts) if part.source is source and not part.whole), None)


def _forget(source: Source, number: int) -> None:
    asked = source.asked.pop(number)
    source.pace.flying -= asked.piece.length
    asked.part.forget(asked.piece)
    if asked.part.source is source:
        source.parts.appendleft(asked.part)
