"""Keeps a new release from recording itself, and so from excluding the running copies, until its node has started."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..storage._declarations import Refusal
from ._placement import CopyView
from ._types import RecordedTypes

OTHER_RELEASE_S = 10.0
"""How long a starting copy waits for incompatible copies to stop. A dead copy is detected within this time."""
SLOW_START_S = 30.0
"""After this time, a copy that is alone assumes that the start of its node is waiting for it."""
POLL_S = 0.25


class ReleaseGate:
    """Decides when one copy may begin.

    Attributes:
        is_open: Whether the copy may record its release and take partitions.
    """

    def __init__(self, types: RecordedTypes, view: CopyView, now: Callable[[], float]) -> None:
        self._types = types
        self._view = view
        self._now = now
        self._created_s = now()
        self.is_open = False

    def open(self) -> None:
        self.is_open = True

    def open_if_needed(self, *, has_request: bool, has_local_request: bool) -> None:
        """Open early if no other copy can serve an `@on_start` of this node, which would otherwise wait forever."""
        now = self._now()
        alone = self._view.is_current(now) and self._view.successor() is None
        # Another node's request may come from a start hook too, but it does not justify an irreversible change.
        is_needed = has_local_request or (has_request and self._types.is_reversible)
        if alone and (is_needed or now - self._created_s >= SLOW_START_S):
            self.open()

    async def refuse_beside_incompatible_copies(self) -> None:
        """Raise `ReleaseRefused` if this release both adds and removes methods, and an older copy keeps running.

        Such a release pauses the class until the old types are removed. One wrong copy must not stop a working class.
        """
        types = self._types
        deadline_s = self._now() + OTHER_RELEASE_S
        while types.replaces_types:
            other = self._view.successor()
            overdue = self._now() >= deadline_s
            if other is None and (overdue or self._view.is_current(self._now())):
                return
            if other is not None and overdue:
                types.refuse(incompatible_copy(types, f"the copy on {other.node!r}"))
            await asyncio.sleep(POLL_S)


def incompatible_copy(types: RecordedTypes, copy: str) -> Refusal:
    """Return the refusal of a release that both adds and removes methods, while an older `copy` runs."""
    return Refusal(
        f"it adds {', '.join(types.unrecorded_events)} and removes {', '.join(types.missing)}, so it cannot take over "
        f"from {copy}, which skips the new events",
        "Stop all copies of the other release, start this release, and then run `agentbus entity rm-type` for each "
        "removed type.",
    )
