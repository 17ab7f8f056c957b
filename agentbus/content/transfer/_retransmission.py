"""Detect lost pieces and slow holders, and schedule retransmissions. This module does no I/O.

A holder answers in the order of the requests, and its multicasts take the same path. When a unicast piece arrives,
every piece that was requested earlier has therefore either arrived or been lost.
"""

from __future__ import annotations

from collections.abc import Sequence

from ._block_assembly import PartialBlock
from ._download_sources import Source

SILENT_S = 2.0
"""Seconds without a piece after which a holder is replaced."""
ONLY_S = 6.0
"""The same timeout for the only holder, which may just be busy or waiting for other multicast receivers."""
LOST_S = 1.0
"""Seconds after which a piece counts as lost, if pieces that were requested later have arrived."""
PROBE_S = 2.0
"""Seconds after which a late piece is requested again, to find out whether pieces were lost."""
SLOW_S = 1.0
"""Seconds after which an idle holder takes a block over from a slow one."""


def is_silent(source: Source, now: float, *, only: bool) -> bool:
    """Return whether a holder has sent nothing for too long. `only` means that there is no other holder."""
    if source.probed_s > source.last_received_s:
        since_s = source.late_s
    elif source.asked:
        since_s = next(iter(source.asked.values())).asked_s
    else:
        return False
    return now - max(source.last_received_s, since_s) > (ONLY_S if only else SILENT_S)


def forget_lost(source: Source, now: float) -> None:
    """Schedule the lost pieces of a holder to be requested again."""
    for number, asked in list(source.asked.items()):
        if asked.asked_s >= source.answered_s or now - asked.asked_s < LOST_S:
            return
        _forget(source, number)


def probe(source: Source, now: float) -> None:
    """Request the oldest piece again by unicast if it is late. The reply shows which other pieces were lost."""
    if not source.asked:
        return
    number, oldest = next(iter(source.asked.items()))
    if now - max(oldest.asked_s, source.probed_s) > PROBE_S:
        if source.probed_s <= source.last_received_s:
            source.late_s = oldest.asked_s
        source.probed_s = now
        source.probe = oldest.piece.length
        _forget(source, number)


def relieve(sources: Sequence[Source], now: float) -> None:
    """Let each idle holder take over a block from a slow holder. Call this when no unassigned block is left."""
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
    """Return the block that a holder would deliver last."""
    parts = [*(asked.part for asked in source.asked.values()), *source.parts]
    return next((part for part in reversed(parts) if part.source is source and not part.whole), None)


def _forget(source: Source, number: int) -> None:
    asked = source.asked.pop(number)
    source.pace.flying -= asked.piece.length
    asked.part.forget(asked.piece)
    if asked.part.source is source:
        source.parts.appendleft(asked.part)
