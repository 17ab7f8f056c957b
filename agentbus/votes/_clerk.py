"""The `Clerk` agent, which collects votes and logs decisions while it is the active clerk of its log."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import OutageLog, retry
from .._concurrency._tasks import cancel_and_wait, restarting, spawn
from .._lowlevel.storage import LeaderElection, check_writable, open_election_bucket
from .._support._validation import shown
from ..agents._agent import Agent
from ..agents._decorators import lifespan, on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError, LedgerInvalid, Unauthorized
from ..ledger import Folder, InBucket, Key, Signer
from ..ledger._log_store import FencedBucket, place_in_realm
from ._charter import Charter, check_charter
from ._clerk_term import ClerkTerm
from ._codec import ClerkReply, ClerkRequest
from ._decision_index import DecisionIndex

HOLD_S = 2.0
"""Seconds after which a clerk replies that it is unavailable. Callers take the first reply, so a clerk that stands by
must not reply sooner than the active clerk."""
AT_ONCE = 16_384
"""The number of requests that may wait at a time. Each proposer and each voter has about one."""
FOLLOW_S = 2.0
"""Seconds between two reads of the log by a clerk that stands by."""
STANDING_BY = "the clerk stands by"


class Clerk(Agent):
    """Collects the votes of a charter's members, and appends accepted proposals to an audit log.

    See docs/guides/voting.md#running-clerks-and-witnesses.

    Only a member's first vote counts. The clerk refuses a contradicting vote (`already voted`), a vote after the end
    (`too late`), a vote for an unknown proposal (`no proposal`), and votes of removed members. Deadlines follow the
    clerk's clock. An open proposal does not block other proposals. Only accepted proposals are logged, but a rejected
    proposal that has an `id` is kept too. Open proposals and votes survive a restart. Voters need a running clerk even
    to read past decisions.

    A standby takes over about 2 s after the active clerk is killed, or about 13 s after it hangs, and the bucket then
    refuses the former clerk's writes. In a realm with sites, the bucket and the lease are at the hub. With identities,
    enroll each clerk's node for an agent that is named like the prefix `InBucket.under`.

    The log's length does not delay a takeover.

    After each start, the clerk accepts nothing until more than two thirds of the witnesses have answered. If cosigned
    records are missing, as in an old backup, it logs an error, and refuses proposals until you restore the complete
    log. An old backup also lacks the newer open and rejected proposals, so their ids can be used again.

    A dishonest clerk can report a proposal as rejected, ignore a deadline, or count a member's second vote. It can also
    put a repeated `id` to the vote again, which an `@enacts` method can detect by `Decision.proposer` and
    `Decision.chosen_id`. Members use the first reply from any clerk, so any agent of the realm can pose as a clerk, and
    delay a proposal or report it as rejected.

    Args:
        charter: The log's first charter.
        store: A `Folder` or `InBucket` for the log, decisions and open proposals, which nothing else uses.
        signer: The log's private key.

    Raises:
        ConfigurationError: The public key of `signer` is not ``charter.log``.
    """

    # A standby verifies the decisions as they are logged. A starting clerk reads a signed index, and verifies only the
    # changes of the charter and the last 255 decisions at most. If the log has no index yet, the clerk verifies every
    # decision once, and writes the index.

    __agentbus_singleton__ = "a log of decisions has one writer"
    __agentbus_no_failover__ = "its copies already stand by for one another"

    def __init__(self, charter: Charter, store: Folder | InBucket, signer: Signer) -> None:
        self._charter = check_charter(charter)
        if not hasattr(store, "beside"):
            raise ConfigurationError(f"{shown(store)} is not a store. Pass Folder(path) or InBucket(name).")
        if not hasattr(signer, "name") or Key.of(signer) != charter.log:
            raise ConfigurationError(f"the signer is not the key of the log {charter.log}. Pass the charter's log key.")
        self._store = store
        self._signer = signer
        self._index = DecisionIndex(charter, signer)
        self._term: ClerkTerm | None = None
        self._active = asyncio.Event()
        self._trouble = STANDING_BY

    @on_start
    async def _begin(self, ctx: Context) -> None:
        """Fail at the start if the store cannot be used."""
        if not isinstance(self._store, InBucket):
            await self._open(self._store, ctx)
            return
        await self._store.open(ctx.transport, ctx.realm)
        try:
            await check_writable(await open_election_bucket(ctx), _lease_key(self._store))
        except Unauthorized as error:
            raise Unauthorized(
                f"this node may not take the clerk's lease. Use InBucket(..., under={ctx.me!r}), and enroll the node "
                "for an agent of that name."
            ) from error

    @on_stop
    async def _end(self, ctx: Context) -> None:
        await self._close()

    @lifespan
    async def _work(self, ctx: Context) -> None:
        """Serve one term after another."""
        failures = 0
        while True:
            started_s = ctx.now()
            try:
                if isinstance(self._store, InBucket):
                    await self._serve_when_elected(self._store, ctx)
                else:
                    await self._serve(self._term or await self._open(self._store, ctx))
            except AgentBusError as error:
                self._trouble = f"the clerk has failed: {error}"
                ctx.log.error("the clerk has stopped working, and will open its log again", error=str(error))
            failures = 0 if ctx.now() - started_s > 60 else failures + 1
            await asyncio.sleep(backoff_s(failures, 0.25, 4.0))

    async def _serve_when_elected(self, store: InBucket, ctx: Context) -> None:
        election = LeaderElection(ctx, await open_election_bucket(ctx), _lease_key(store), f"{ctx.node}/{ctx.me}")

        async def watch_lease() -> None:
            await election.lost()
            raise LedgerInvalid("another clerk has taken over")

        following = spawn(restarting(partial(self._follow, store, ctx)), "clerk: follow the log")
        try:
            try:
                await self._stand_by(election, ctx)
            finally:
                await cancel_and_wait(following)
            await self._serve(await self._open(FencedBucket(store), ctx), watch_lease)
        finally:
            await election.end()

    async def _follow(self, store: InBucket, ctx: Context) -> None:
        """Verify the active clerk's decisions as they are logged, so that little is left to do at a takeover."""
        outage = OutageLog(ctx.log, "the standby clerk cannot read the log", "warning")
        while True:
            await retry(partial(self._index.follow, store), AgentBusError, FOLLOW_S, on_retry=outage.failed)
            outage.ended()
            await asyncio.sleep(FOLLOW_S)

    async def _stand_by(self, election: LeaderElection, ctx: Context) -> None:
        """Wait for the lease. Report when the lease cannot be reached."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(HOLD_S):
                    await election.held()
                    return
            if election.trouble and election.trouble != self._trouble:
                ctx.log.warning("the clerk cannot take its lease", error=election.trouble)
            self._trouble = election.trouble or STANDING_BY

    async def _open(self, store: Folder | InBucket, ctx: Context) -> ClerkTerm:
        term = ClerkTerm(store, self._signer, self._index, ctx)
        await term.open()
        self._term = term
        self._active.set()
        return term

    async def _serve(self, term: ClerkTerm, *others: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a term's tasks until one of them fails."""
        jobs = (term.make_changes, term.keep_cosigned, term.keep_indexed, *others)
        tasks = [spawn(job(), f"clerk: {job.__name__}", expected=Exception) for job in jobs]
        try:
            await asyncio.gather(*tasks)
        finally:
            await cancel_and_wait(*tasks)
            await self._close()

    async def _close(self) -> None:
        term, self._term = self._term, None
        self._active.clear()
        if term is not None:
            await term.close()

    @rpc(ClerkRequest, ClerkReply, concurrency=AT_ONCE)
    async def answer(self, request: ClerkRequest, ctx: Context) -> ClerkReply:
        """Takes proposals and votes, and reports open proposals, outcomes and decisions."""
        if request.log != self._charter.log.public:
            await asyncio.sleep(HOLD_S)
            return ClerkReply(unavailable="the clerk that answered is responsible for a different log")
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while (term := self._term) is None:
                    await self._active.wait()
                try:
                    return await term.answer(request)
                except AgentBusError as error:
                    return ClerkReply(unavailable=f"the clerk cannot read its log: {error}")
        return ClerkReply(unavailable=self._term.trouble if self._term else self._trouble)


def _lease_key(store: InBucket) -> str:
    """Return the key of the lease, which all clerks of one store share whatever their names are."""
    bucket, under = place_in_realm(store)
    return f"{under or 'clerk'}.votes.{bucket}.lease"
