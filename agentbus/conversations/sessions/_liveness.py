"""Finds out whether the node of another turn has ended."""

from __future__ import annotations

from ...agents._context import Context
from ...storage.leases._liveness import NodeJudge

LOOKS = 12
"""Looks at which nobody may listen on a node that is there: it may have lost its link."""


class Judge(NodeJudge):
    """Watches the holder of one lease."""

    def __init__(self, ctx: Context) -> None:
        super().__init__(ctx._port(), ctx.peers, looks=LOOKS)  # pyright: ignore[reportPrivateUsage]
