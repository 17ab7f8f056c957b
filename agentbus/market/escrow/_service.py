"""`EscrowLedger`, the agent that keeps accounts. Of all nodes that host it, one writes and the others stand by.

The writer holds a lease, and the standbys ping it every `WATCH_S`. A standby takes the lease over when the broker
reports no responder for the writer, when the writer stops answering, or when `ctx.peers` reports that it has ended. A
writer that was wrongly declared dead can do no harm, because its next batch conflicts with its successor's.

A successor reads no records in advance, so a takeover is as fast with a million transactions as with none.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import ClassVar

from ..._concurrency._tasks import cancel, cancel_and_wait, spawn
from ..._lowlevel import Handling
from ..._support._subjects import check_name
from ...agents._agent import Agent
from ...agents._decorators import every, on_start, on_stop, rpc
from ...agents._handler_context import Context
from ...agents._supervision import Supervision
from ...errors import (
    AgentBusError,
    Busy,
    ConfigurationError,
    Conflict,
    DeadlineExceeded,
    NoResponders,
    Refused,
    StorageFailed,
    Unauthorized,
)
from ...peers import PeerId
from ...storage import Bucket
from ...storage.leases import Holder, Lease, Leases
from ._codec import (
    EscrowAgain,
    EscrowAnswer,
    EscrowQuery,
    EscrowReply,
    EscrowRequest,
    EscrowWriterReply,
    EscrowWriterRequest,
    from_request,
    to_answer,
    to_reply,
    write_record,
)
from ._machine import LedgerMachine
from ._model import HEAD, LEASE, ROOM, Account, EscrowConfig, Head, account_key, hold_key, is_name, transaction_key
from ._writer import EscrowWriter, fetch, open_ledger

WATCH_S = 0.2
"""Seconds between pings to the writer."""
ASK_S = 1.0
"""The timeout of a ping."""
SILENT = 3
"""Consecutive unanswered pings after which the writer counts as hanging."""


class EscrowLedger(Agent):
    """An agent that keeps double-entry accounts with transfers, holds and settlements.

    Several agents with the same arguments and different names can host one ledger. The *writer* executes the commands
    and the others stand by, so more agents make the ledger more available, but not faster.

    Money cannot move between ledgers. Holds expire by the writer's clock, so synchronize the hosts' clocks, and make
    holds last much longer than the skew.

    With identities, only nodes that are enrolled for the ledger's name may write to its bucket. Declare the ledger with
    ``--escrow`` or ``Layout(escrows=...)``, and enroll its nodes with ``--realm-dir``. By default, the name is
    reserved, so the join key cannot obtain it. Without identities, anyone can write to the bucket, which an audit
    detects but cannot prevent. Clients trust any agent that claims to be the writer, so a malicious agent can confirm
    transactions that were never stored. An audit still shows the true state.

    By default, the ledger has room for about 800,000 transfers or 250,000 settled holds.

    A full ledger refuses every change with `Reason.FULL`. Restart all its agents with a larger `max_bytes`, and with
    identities also run ``agentbus realm change DIR --room LEDGER=2GiB``. If the ledger is too full even for the
    writer's lease, calls raise `DeadlineExceeded` with a message that says so. Reading still works.

    Args:
        ledger: The name of the ledger, which is stored in the bucket ``{realm}_escrow-{ledger}``. A realm can have
            several.
        issuer: The agent that puts money into circulation. Its account exists from the start.
        clock: Returns the Unix time, by which holds expire.
    """

    # Calls that arrive during a commit go into the next commit, so throughput grows with the load. The commits of a
    # replaced writer are refused.
    #
    # The ledger is stored in the bucket ``{realm}_escrow-{ledger}``, under the keys ``tx.{id}``, ``account.{name}``,
    # ``hold.{id}``, ``writer`` and ``lease``. The values are defined in ``protos/agentbus/wire/v1/escrow.proto``. Each
    # transaction id is a key, because the deduplication of NATS forgets ids after two minutes.

    __agentbus_singleton__ = "each host of a ledger needs its own name"
    __agentbus_no_failover__ = "its copies already stand by for one another"
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        ledger: str = "escrow",
        *,
        issuer: str = "issuer",
        config: EscrowConfig | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.ledger = check_name(ledger, "ledger")
        self.issuer = check_name(issuer, "issuer")
        self.config = config or EscrowConfig()
        self.clock = clock
        self._ctx: Context | None = None
        self._bucket: Bucket | None = None
        self._leases: Leases | None = None
        self._lease: Lease | None = None
        self._writer: EscrowWriter | None = None
        self._task: asyncio.Task[None] | None = None
        self._seen: PeerId | None = None  # the holder of the lease when it was last alive
        self._gone: Holder | None = None  # a holder that has ended
        self._watched: Holder | None = None
        self._silent = 0  # consecutive unanswered pings
        self._full = False

    @property
    def writing(self) -> bool:
        """Whether this agent is currently the ledger's writer."""
        return self._writer is not None and not self._writer.over

    # -- lifecycle -------------------------------------------------------------------------------------------------

    @on_start
    async def _open_ledger(self, ctx: Context) -> None:
        self._ctx = ctx
        self._bucket = await open_ledger(ctx.transport, self.ledger, realm=ctx.realm, config=self.config)
        _, head = await fetch(self._bucket, HEAD)
        if head is None:  # if several agents create the ledger at once, only one sets the issuer
            head = Head(token=1, writer=ctx.me, issuer=self.issuer)
            try:
                await self._bucket.create(HEAD, write_record(head, self.ledger))
            except Conflict:
                _, head = await fetch(self._bucket, HEAD, confirmed=True)
            except Unauthorized:
                head = None  # this agent cannot get the lease either, which is reported
        if isinstance(head, Head) and head.issuer != self.issuer:
            raise ConfigurationError(
                f"ledger {self.ledger!r} was created with issuer={head.issuer!r}, not {self.issuer!r}. Use that "
                "issuer, or another ledger"
            )
        self._leases = Leases(
            self._bucket,
            Holder(name=ctx.me, epoch=ctx.epoch, node=ctx.node),
            config=self.config.leases,
            judge=self._over,
            on_acquired=self._acquired,
            on_lost=self._lost,
        )
        self._lease = self._leases.lease(LEASE)
        self._lease.want()

    @on_stop
    async def _close_ledger(self, ctx: Context) -> None:
        await self._put_down()
        if self._leases is not None:
            await self._leases.close()

    @every(WATCH_S)
    async def _watch_writer(self, ctx: Context) -> None:
        lease = self._lease
        if lease is None or self._leases is None:
            return
        if self._leases.full and not self._full:
            ctx.log.error("ledger is full", ledger=self.ledger, remedy=ROOM)
        self._full = self._leases.full
        if self._task is not None and self._task.done():
            task, self._task, self._writer = self._task, None, None
            lease.leave()
            lease.want()  # stand by if another agent holds the lease
            if not task.cancelled():
                task.result()
            return
        holder = lease.holder
        if self._writer is None and holder is not None and holder.name != ctx.me:
            await self._look_for(holder, lease, ctx)

    async def _look_for(self, holder: Holder, lease: Lease, ctx: Context) -> None:
        question = EscrowWriterRequest(ledger=self.ledger)
        if holder != self._watched:
            self._watched, self._silent = holder, 0
        try:
            reply = await ctx.request(question, EscrowWriterReply, to=holder.name, timeout_s=ASK_S)
        except NoResponders:
            self._gone = holder
        except DeadlineExceeded:
            self._silent += 1
            self._gone = holder if self._silent >= SILENT else None
        except AgentBusError:
            return
        else:
            self._silent = 0
            self._gone = holder if reply.epoch > holder.epoch else None
        if self._gone is not None:
            lease.nudge()

    def _over(self, holder: Holder) -> bool:
        """Return whether the lease's holder has ended. A holder that was never seen alive does not count as ended."""
        assert self._ctx is not None
        if holder == self._gone:
            return True
        peer, alive = PeerId(holder.name, holder.epoch), [other.id for other in self._ctx.peers.alive()]
        if peer in alive:
            self._seen = peer
            return False
        return peer == self._seen or any(other.name == peer.name and other.epoch > peer.epoch for other in alive)

    # -- writing ---------------------------------------------------------------------------------------------------

    def _acquired(self, key: str, token: int) -> None:
        assert self._ctx is not None
        assert self._bucket is not None
        cancel(self._task)
        ctx = self._ctx
        machine = LedgerMachine(token, ctx.me, self.issuer, self.config)
        self._writer = EscrowWriter(self._bucket, machine, self.ledger, self.clock, ctx.log)
        self._task = spawn(self._writer.run(), f"{ctx.me}: {self.ledger}", on_failure=Handling(ctx).host.task_failed)
        ctx.log.info("ledger taken over", ledger=self.ledger, token=token)

    def _lost(self, key: str, reason: str) -> None:
        cancel(self._task)
        self._writer = self._task = None

    async def _put_down(self) -> None:
        task, self._task, self._writer = self._task, None, None
        await cancel_and_wait(task)

    # -- requests --------------------------------------------------------------------------------------------------

    @rpc(EscrowRequest, EscrowReply, concurrency=2_048)
    async def _transact(self, request: EscrowRequest, ctx: Context) -> EscrowReply:
        self._check(request.ledger)
        command = from_request(request)
        if self._writer is None or self._writer.over:
            writer = self._writer_name(ctx)
            why = f"the ledger is full: {ROOM}" if self._stuck and not writer else f"{ctx.me} stands by"
            return EscrowReply(again=EscrowAgain(writer=writer, why=why))
        try:
            outcome = await self._writer.do(request.transaction, ctx.sender, command)
        except (Busy, StorageFailed) as error:
            return EscrowReply(again=EscrowAgain(writer=self._writer_name(ctx), why=str(error)))
        return to_reply(outcome, self.ledger)

    @rpc(EscrowQuery, EscrowAnswer, concurrency=1_024)
    async def _look_up(self, query: EscrowQuery, ctx: Context) -> EscrowAnswer:
        self._check(query.ledger)
        assert self._bucket is not None
        match query.WhichOneof("what"):
            case "account":
                key = account_key(query.account)
            case "hold":
                key = hold_key(query.hold)
            case "transaction":
                key = transaction_key(query.transaction)
            case _:
                raise Refused("the query must name an account, a hold or a transaction")
        if not is_name(key.partition(".")[2]):
            return to_answer(None, self.ledger)  # an invalid key: the store would raise
        read = partial(fetch, self._bucket, key, timeout_s=self.config.commit_s)
        _, record = await read() if query.transaction else (0, None)
        if record is None:  # only a receipt never changes, so only a receipt may come from a stale read
            _, record = await read(confirmed=True)
        if record is None and key == account_key(self.issuer):
            record = Account(name=self.issuer, owner=self.issuer, issuer=True)
        return to_answer(record, self.ledger)

    @rpc(EscrowWriterRequest, EscrowWriterReply, concurrency=8)
    async def _tell_writer(self, request: EscrowWriterRequest, ctx: Context) -> EscrowWriterReply:
        self._check(request.ledger)
        writer = self._writer_name(ctx)
        if not writer and self._stuck:
            writer = ctx.me  # so that clients ask it, and get the reason
        return EscrowWriterReply(writer=writer, epoch=ctx.epoch)

    @property
    def _stuck(self) -> bool:
        """Whether the store has no room for a lease, so that there is no writer."""
        return self._leases is not None and self._leases.full

    def _check(self, ledger: str) -> None:
        if ledger != self.ledger:
            raise Refused(f"this is ledger {self.ledger!r}, not {ledger!r}")

    def _writer_name(self, ctx: Context) -> str:
        """The writer, as far as this agent knows; empty for none."""
        if self.writing:
            return ctx.me
        holder = self._lease.holder if self._lease is not None else None
        return "" if holder is None or holder.name == ctx.me or self._over(holder) else holder.name
