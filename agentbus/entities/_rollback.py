"""Completes a rollback without an operator, if the later release never used the types that it added.

A release records its types when it starts, so that no older copy skips their events. Each added type is also listed as
*unused* until just before the first commit that depends on it. When no copy of the later release is left, a copy of an
earlier release removes the unused types, and takes over. Nothing shows whether the later release is only restarting, so
its methods stay *awaited* until that release returns, or until an operator removes their types.

An event of an awaited method waits under its own key. That is impossible if only the method can compute the key, or if
the running release has a method for the event too. No partition then passes the event, and its type counts as used.

A used type is never removed automatically. Its release may only have crashed, and its events must keep their order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..agents._agent_and_node_views import AgentView
from ..errors import Refused
from ._placement import CopyView
from ._store import EntityStore
from ._type_entries import missing_types
from ._types import RecordedTypes

GRACE_S = 0.5
"""How long the later release must have been absent. The heartbeat of a starting copy arrives within this time."""


class AutomaticRollback:
    """Removes the unused types that keep one copy from holding partitions.

    Args:
        is_ready: Returns whether the copy could hold partitions if it lacked no type.
    """

    def __init__(
        self, host: AgentView, store: EntityStore, types: RecordedTypes, view: CopyView, is_ready: Callable[[], bool]
    ) -> None:
        self._log = host.log
        self._now = host.port.bus.loop.time
        self._store = store
        self._types = types
        self._view = view
        self._is_ready = is_ready
        self._due = asyncio.Event()

    def check(self) -> None:
        """Start the removal if it is due. Call this whenever the record or the other copies have changed."""
        if self._is_due():
            self._due.set()

    def _is_due(self) -> bool:
        if not (self._types.can_roll_back and self._is_ready() and self._view.is_current(self._now())):
            return False
        missing = self._types.missing
        return all(missing_types(missing, each.types) == missing for each in self._view.others.values())

    async def remove_unused_types(self) -> None:
        """Run each removal that `check` starts."""
        while True:
            await self._due.wait()
            await asyncio.sleep(GRACE_S)
            await self._store.persist(self._remove)
            self._due.clear()

    async def _remove(self) -> None:
        if not self._is_due():
            return
        missing = list(self._types.missing)
        try:
            await self._types.roll_back()
        except Refused as error:  # `CopyStatus` warns if no other copy takes over.
            self._log.info("the rollback needs an operator", cause=str(error))
        if not self._types.missing:
            self._log.info(
                "the rollback has removed types that were never used",
                types=missing,
                remedy="Events of these types will wait for the later release. If you do not deploy that release "
                "again, run `agentbus entity rm-type`.",
            )
