"""Warn before a board is full, in the node's log and in its list of problems."""

from __future__ import annotations

from .._lowlevel.telemetry import NodeProblem
from ..agents._handler_context import Context
from ._machine import TALLIES_PER_ENTRY, Gossip

NEARLY_FULL = 0.8
"""The share of either limit at which the problem starts."""
RELIEVED = 0.75
"""The share below which the problem ends. It is lower, so that a board near the threshold warns only once."""


class CapacityMonitor:
    """Compares the size of one board with its limits."""

    def __init__(self, machine: Gossip, ctx: Context) -> None:
        self._board = machine.board
        self._config = machine.config
        self._ctx = ctx
        self._since_s: float | None = None  # When the board became nearly full.

    def check(self) -> None:
        """Start or end the problem."""
        board, config = self._board, self._config
        entries = max(board.entries, board.tally_count / TALLIES_PER_ENTRY)
        share = max(entries / config.max_entries, board.note_weight / config.max_bytes)
        if share < RELIEVED:
            self._since_s = None
        elif share >= NEARLY_FULL and self._since_s is None:
            self._since_s = self._ctx.now()
            self._ctx.log.warning(
                "the blackboard is nearly full",
                usage=self._usage(),
                remedy="delete notes, raise max_entries= and max_bytes= on all nodes, or keep counters in entities",
            )

    def problems(self) -> list[NodeProblem]:
        """Return the problem while it lasts."""
        if self._since_s is None:
            return []
        for_s = self._ctx.now() - self._since_s
        return [NodeProblem(kind="board", agent=self._ctx.me, count=1, for_s=for_s, detail=self._usage())]

    def _usage(self) -> str:
        board, config = self._board, self._config
        entries = f"{board.entries:,} of {config.max_entries:,} entries"
        tallies = f"{board.tally_count:,} of {config.max_entries * TALLIES_PER_ENTRY:,} tallies"
        return f"{entries}, {tallies} and {board.note_weight:,} of {config.max_bytes:,} bytes are used"
