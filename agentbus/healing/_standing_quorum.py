"""Count the standings that other nodes report, so that a standing is adopted only if enough nodes agree.

At least one of f + 1 distinct nodes is honest. That node has either observed the fault itself, or received f + 1
reports. This module does no I/O.
"""

from __future__ import annotations

from ..peers import Standing
from ._config import HealingConfig
from ._model import Belief

MAX_TOLD = 1024
"""The maximum number of reported standings that wait for a quorum."""
MAX_VOICES = 64

_Key = tuple[str, str, int, Standing]


class ReportQuorum:
    """Tracks which nodes have reported each standing."""

    def __init__(self, config: HealingConfig) -> None:
        self._config = config
        self._reports: dict[_Key, dict[str, float]] = {}
        self._settled: dict[tuple[str, int], None] = {}

    def hear(self, belief: Belief, by: str, now: float) -> tuple[str, ...]:
        """Count a report, and return all nodes that have reported the same standing within the window."""
        key = (belief.life.agent, belief.life.node, belief.life.epoch, belief.standing)
        voices = self._reports.pop(key, {})
        voices[by] = now
        since = now - self._config.window_s
        self._reports[key] = voices = {who: at for who, at in list(voices.items())[-MAX_VOICES:] if at >= since}
        if len(self._reports) > MAX_TOLD:
            del self._reports[next(iter(self._reports))]
        return tuple(sorted(voices))

    def adds(self, belief: Belief, known: Belief | None) -> bool:
        """Return whether to adopt a reported standing.

        A probation is adopted only for an agent that has never had a standing on this node. Probations end at slightly
        different times on different nodes, and a late report must not start one again.
        """
        if belief.standing is Standing.QUARANTINED:
            return known is None or known.standing is not Standing.QUARANTINED
        if belief.standing is not Standing.PROBATION or known is not None:
            return False
        key = (belief.life.agent, belief.life.epoch)
        if key in self._settled:
            return False
        self.settle(belief)
        return True

    def settle(self, belief: Belief) -> None:
        """Record that an agent has had a standing on this node."""
        self._settled[belief.life.agent, belief.life.epoch] = None
        if len(self._settled) > MAX_TOLD:
            del self._settled[next(iter(self._settled))]
