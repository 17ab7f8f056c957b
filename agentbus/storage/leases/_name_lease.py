"""The lease that lets only one process spend the budget of a name.

Each process counts the budget in its own folder, so two owners of one name would give away two budgets. The lease
differs from the lease of a singleton in two ways. Nothing but its age ends it: a node that is restarted cannot be told
from a second node of the same name, so both wait to see whether the lease is still renewed. And an owner that has seen
another owner at work gives up for good, instead of standing by.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

from ...agents._handler_context import Context
from ...errors import Busy, ConfigurationError, StorageFailed, Unauthorized
from ...messaging._sites._site_placement import site_of
from ...transports._extensions import extensions_of
from .._key_value_bucket import Bucket
from .._store_access import check_writable
from ._leader_election import CONFIG, LeaderElection, bucket_needed_by, open_election_bucket
from ._model import Holder

PROBE_S = 2.0
"""How long a server without JetStream gets to reach the storage of another server."""
RENEWAL_S = 2.0
"""How long a question waits for the renewal of the lease after an outage."""


class NameLease:
    """The lease of one owner. Keep the object across restarts of the agent, so that it remembers another owner."""

    def __init__(self) -> None:
        self._election: LeaderElection | None = None
        self._needed = True
        self._rival = ""

    @asynccontextmanager
    async def held(self, ctx: Context) -> AsyncGenerator[Bucket | None]:
        """Wait for the lease, and release it at the end. Yield its bucket, or None if the broker has no storage.

        Raises:
            ConfigurationError: Another owner has the name.
            StorageFailed, Unauthorized: The broker has storage, but this owner cannot use it.
        """
        if self._rival:
            raise ConfigurationError(self._rival)
        bucket = await _open_bucket(ctx)
        self._needed = bucket is not None
        if bucket is None:
            ctx.log.warning(
                "the broker has no storage, so nothing stops a second owner of this name from starting, and an older "
                "copy of the folder would renew the budget"
            )
            yield None
            return
        # A holder would take the lease at once from an earlier holder of the same name, so each has its own name.
        me = Holder(name=f"{ctx.node}/{ctx.me}/{secrets.token_hex(8)}", epoch=ctx.epoch, node=ctx.node)
        election = self._election = LeaderElection(ctx, bucket, _key(ctx), me, ended_by=None)
        try:
            await self._wait(election, ctx)
            yield bucket
        finally:
            self._election = None
            try:
                await election.leadership.withdraw()
            finally:
                await election.abandon()

    async def _wait(self, election: LeaderElection, ctx: Context) -> None:
        election.leadership.want()
        logged = False
        while not await election.elected(CONFIG.poll_s):
            await self._look_for_rival(election, ctx)
            if self._rival:
                raise ConfigurationError(self._rival)
            if election.revision and not logged:
                ctx.log.info("waiting until the lease of an earlier owner of this name ends", at_most_s=CONFIG.stale_s)
                logged = True

    async def watch(self, ctx: Context) -> None:
        """Run until another owner has taken the name, and then raise `RuntimeError`, which ends the agent."""
        was_held = True
        while not self._rival:
            await asyncio.sleep(CONFIG.poll_s)
            if self._election is None:
                continue
            held = self._election.leadership.sure
            if was_held and not held:
                ctx.log.warning(
                    "the owner cannot renew the lease on its name, so it cannot answer questions. Check the broker "
                    "and its storage. If the broker no longer has storage, restart the owner"
                )
            elif held and not was_held:
                ctx.log.info("the owner holds the lease on its name again")
            if not (was_held := held):
                await self._look_for_rival(self._election, ctx)
        raise RuntimeError(self._rival)  # Supervision would restart this task after an `AgentBusError`.

    async def _look_for_rival(self, election: LeaderElection, ctx: Context) -> None:
        if (holder := await election.find_rival()) is not None:
            election.leadership.leave()
            self._rival = (
                f"another owner is using the name {ctx.me!r} on the node {holder.node!r}, and two owners would "
                "give away two budgets. Stop that owner and use its latest folder, or give other data another name"
            )

    async def check(self, ctx: Context) -> None:
        """Raise `Busy` unless this owner may answer."""
        until_s = ctx.now() + RENEWAL_S
        while self._rival or (self._needed and not (self._election is not None and self._election.leadership.sure)):
            if self._rival or ctx.now() >= until_s:
                raise Busy(f"{ctx.me} does not hold the lease on its name, and gave no answer. Try again later")
            await asyncio.sleep(RENEWAL_S / 20)


def _key(ctx: Context) -> str:
    return f"{ctx.me}.owner"


async def _open_bucket(ctx: Context) -> Bucket | None:
    """Return the bucket of the lease, or None if the broker has no storage."""
    # A server without JetStream may still be a leaf node or a member of a cluster whose other servers have storage.
    doubtful = bool(extensions_of(ctx.transport).uplink_hint) and not site_of(ctx.transport)
    without_storage = (Unauthorized, StorageFailed, TimeoutError) if doubtful else ()
    with suppress(*without_storage), bucket_needed_by(f"the lease on the name of the owner {ctx.me!r}"):
        async with asyncio.timeout(PROBE_S if doubtful else None):
            bucket = await open_election_bucket(ctx)
        await check_writable(bucket, _key(ctx))
        return bucket
    return None
