"""What the owners of tables and lists share: a folder, a lease on their name, spent totals and an audit."""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict
from typing import ClassVar

from .._lowlevel import bus_of, create_once
from .._lowlevel.storage import NameLease
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import AgentBusError, BudgetExceeded, Refused, SchemaMismatch, StorageFailed, error_text
from ._audit_counts import AuditCounts
from ._csv_file import Summary
from ._owner_folder import OwnerFolder, Record
from ._spent_totals import SpentTotals
from ._terms import check_asker


def warn_of_unverified_askers(ctx: Context) -> None:
    """Log a warning if the node cannot verify the names of senders."""
    if bus_of(ctx).guard is None:
        ctx.log.warning("this node has no identity, so anybody can use the name of an asker")


class BudgetOwner(Agent):
    """The base of `TableOwner` and `ListOwner`."""

    named_after_node: ClassVar[bool] = True
    # Restarts are limited, so that `watch_lease` can end the agent.
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")
    _counts: AuditCounts
    _totals: SpentTotals

    def __init__(self, askers: tuple[str, ...], folder: str | os.PathLike[str], new: bool) -> None:
        self._askers = askers
        self._folder = create_once(self, "folder", lambda: OwnerFolder(folder, new=new))
        self._lease = create_once(self, "lease", NameLease)

    @lifespan
    async def watch_lease(self, ctx: Context) -> None:
        """End the agent if another owner takes its name."""
        await self._lease.watch(ctx)

    @asynccontextmanager
    async def _serving(self, summary: Summary, ctx: Context) -> AsyncGenerator[list[Record]]:
        """Take the name and the folder, load the totals, log how the file was read, and yield the records."""
        # The lease comes first, so that a second owner leaves no folder with an unspent budget.
        async with self._lease.held(ctx) as bucket:
            with self._folder.opened() as records:
                self._counts = AuditCounts(self._folder.path, self._askers)
                self._totals = SpentTotals(self._folder, records, bucket)
                await self._totals.synchronize(ctx)
                facts = {name: getattr(summary, name) for name in ("encoding", "header", "rows", "people")}
                ctx.log.info("the file was read", **facts)
                for name, counts in summary.columns.items():
                    ctx.log.info("a column was read", column=name, **asdict(counts))
                for warning in summary.warnings:
                    ctx.log.warning(warning)
                warn_of_unverified_askers(ctx)
                yield records

    @asynccontextmanager
    async def _spending(self, ctx: Context) -> AsyncGenerator[None]:
        """Enclose the recording of an answer, which may be sent only after this block. Raises `StorageFailed`."""
        await self._synchronize(ctx)  # Another owner may have used the name while this owner was cut off.
        yield
        await self._synchronize(ctx)

    async def _synchronize(self, ctx: Context) -> None:
        try:
            await self._totals.synchronize(ctx)
            await self._lease.check(ctx)  # A successor must not have read the totals before this write.
        except AgentBusError as error:
            ctx.log.warning("the owner cannot store its spent total on the broker", error=error_text(error))
            raise StorageFailed(
                f"{ctx.me} cannot store its spent total on the broker, and gave no answer. Try again later"
            ) from error

    @asynccontextmanager
    async def _admitted(self, ctx: Context) -> AsyncGenerator[None]:
        """Check the lease and the asker of a request, and count a refusal."""
        await self._lease.check(ctx)
        reason = "not an asker"
        try:
            check_asker(self._askers, ctx.sender, ctx.me)
            reason = "invalid request"
            yield
        except (Refused, SchemaMismatch) as error:
            about = {"reason": "too little budget" if isinstance(error, BudgetExceeded) else reason}
            with suppress(StorageFailed):  # Nothing is given away, and the asker should get the real cause.
                await ctx.work(self._counts.add, "refusal", ctx.sender, ctx.clock(), about)
            raise
