"""Keep deleted notes deleted after their tombstones are forgotten.

The oldest tombstones must go, or a board with changing keys would fill up. A node that returns from a long partition
then offers notes that the others lack, and age cannot show whether such a note was deleted or was never seen. Each
writer therefore numbers its notes, and the boards share the ranges of numbers that were overwritten or deleted. A board
that is offered such a note replies with a new tombstone. Any other note is accepted, however old it is.

Reference: the causal context of dots in P. Almeida, A. Shoker, C. Baquero, "Delta state replicated data types" (2018).
"""

from __future__ import annotations

from ._crdt import Board, Note, Retired


class Retirement:
    """Collects the notes that one board has seen replaced, and adds their ranges to the board.

    A range waits for a whole sweep, so that it cannot overtake the note that has replaced its notes.

    Args:
        max_ranges: Beyond this number, the ranges of the oldest writers are dropped.
    """

    def __init__(self, board: Board, max_ranges: int) -> None:
        self._board = board
        self._max_ranges = max_ranges
        self._recent: dict[Retired, None] = {}  # Replaced since the last sweep.
        self._due: dict[Retired, None] = {}  # Replaced before the last sweep.

    def replaced(self, note: Note) -> None:
        if note.serial:
            self._recent[Retired(note.stamp.actor, note.serial, note.serial)] = None

    def sweep(self) -> None:
        board = self._board
        for retired in self._due:
            board.merge(retired)
        self._due = self._recent
        self._recent = {}
        if (excess := board.range_count - self._max_ranges) > 0:
            for retired in sorted((item for item in board if isinstance(item, Retired)), key=_age)[:excess]:
                board.discard(retired.id)

    def flush(self) -> None:
        """Add all ranges, because this board is about to stop."""
        self._due |= self._recent
        self.sweep()


def _age(retired: Retired) -> tuple[int, str, str, int]:
    """Order ranges by their writer's start, in the same way on all boards. An actor is ``NODE@START.TIME``, in hex."""
    start = retired.actor.partition("@")[2].partition(".")[0]
    return len(start), start, retired.actor, retired.first
