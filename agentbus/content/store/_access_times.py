"""Which trees were read, so that a collection removes the least recently used first."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from ...errors import ContentFailed
from .._cid import Cid
from ._index import Index

NOTED = 256
"""Blocks after which the index is told which of them are roots."""
EVERY_US = 60 * 1_000_000
"""How exact the time of a tree's last use is."""


class Reads:
    """Notes the blocks that this process reads. Whoever reads a tree begins with its root, so only roots count."""

    def __init__(self, index: Index, now_us: Callable[[], int]) -> None:
        self._index = index
        self._now_us = now_us
        self._noted: dict[Cid, None] = {}
        self._told_us = now_us()

    def note(self, cid: Cid) -> None:
        """A block was read."""
        self._noted[cid] = None
        if len(self._noted) >= NOTED or self._now_us() - self._told_us >= EVERY_US:
            self.tell()

    def tell(self) -> None:
        """Writes the time of use into the index, where it is older than `EVERY_US`."""
        now_us = self._told_us = self._now_us()
        noted, self._noted = self._noted, {}
        if not noted:
            return
        roots = [cid.to_bytes() for cid in noted]
        marks = ", ".join(["?"] * len(roots))
        with suppress(ContentFailed):  # on a full disk, reading goes on
            with self._index.reading() as db:
                query = f"SELECT id FROM trees WHERE root IN ({marks}) AND +used_us <= ?"
                old = db.execute(query, (*roots, now_us - EVERY_US)).fetchall()
            if old:
                with self._index.changing() as db:
                    db.executemany(f"UPDATE trees SET used_us = {now_us} WHERE id = ?", old)
