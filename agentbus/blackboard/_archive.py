"""Keep the time of old deletions, so that the last write wins after a partition of any length.

The other side of a partition may have edited a note before this side deleted it. The deleting node never saw that edit,
so only the tombstone's stamp shows which change was later. Old tombstones therefore stay on the board, under a limit of
their own. All boards keep the latest ones, so they converge. Beyond the limit, `_retirement` still rejects every value
that was deleted or overwritten.
"""

from __future__ import annotations

from ._crdt import Board, Note, Stamp


class TombstoneArchive:
    """Limits the old tombstones of one board to `limit` at each sweep, and to twice as many between sweeps."""

    def __init__(self, board: Board, limit: int) -> None:
        self._board = board
        self._limit = limit
        self._oldest = Stamp(0, 0, "")  # The oldest stamp that the last sweep of a full archive has kept.

    def offer(self, tombstone: Note) -> None:
        """Merge an old tombstone, unless the next sweep would drop it. It would otherwise circulate forever."""
        board = self._board
        room = self._limit * (2 if tombstone.stamp >= self._oldest else 1)
        if (board.get(tombstone.id) is not None or len(board.archived) < room) and board.merge(tombstone):
            board.archive(tombstone.id)

    def sweep(self) -> None:
        board = self._board
        if (excess := len(board.archived) - self._limit) >= 0:
            tombstones = sorted(board.archived.values(), key=lambda note: (note.stamp, note.key))
            for tombstone in tombstones[:excess]:
                board.discard(tombstone.id)
            self._oldest = tombstones[excess].stamp
