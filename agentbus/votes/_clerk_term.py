"""One term of a clerk, which lasts from opening the store until a stop, a failed write or the loss of the lease.

One task makes all changes, in the order of their arrival, so that a caller who leaves cannot interrupt a write. Reads
run beside that task. A repeated request waits for the change that is already queued, so repetitions do not lengthen
the queue. After a failure, the next term opens the store again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import OutageLog, retry
from .._concurrency._tasks import wait_for_event
from ..agents._handler_context import Context
from ..errors import AgentBusError, LedgerInvalid, PayloadTooLarge, Refused, StorageFull, Unauthorized
from ..ledger import Folder, InBucket, Signer
from ..ledger._log_store import FencedBucket
from ._ballot_box import BallotBox
from ._ballots import id_of
from ._codec import ACCEPTED, NOT_ACCEPTED, OPEN, UNKNOWN, ClerkReply, ClerkRequest, DecisionProof, SignedProposal
from ._decision_index import READS, DecisionIndex
from ._decision_log import DecisionLog, announce
from ._refusals import refused

WAIT_S = 1.0
"""Seconds for which a request waits for an outcome. The clerk also checks its clock at this interval."""
PAGE_BYTES = 256 << 10
"""A reply takes no further record or proposal when it has this size."""
PAGE_S = 0.5
"""A reply takes no further record after this many seconds."""
MISSING_S = 5.0
"""Seconds between two attempts to read a missing attachment."""
REPORT_ATTEMPTS = 8
"""The number of failed attempts to reach the witnesses after which the clerk logs an error."""

_Change = Callable[[], Awaitable[None]]


class ClerkTerm:
    """Answers the requests to an active clerk.

    Args:
        store: The store, which `open` opens and `close` closes.
        signer: The log's key.
        index: What the clerk already knows about the log.
        ctx: The clerk's context.
    """

    def __init__(self, store: Folder | InBucket, signer: Signer, index: DecisionIndex, ctx: Context) -> None:
        self._store = store
        self._ctx = ctx
        self._log = DecisionLog(store, signer, index)
        self._box = BallotBox(store, self._log, ctx)
        self._changes: asyncio.Queue[tuple[bytes, _Change]] = asyncio.Queue()
        self._queued: dict[bytes, asyncio.Future[AgentBusError | None]] = {}  # by the serialized request
        self._loaded = asyncio.Event()
        self._trouble = "the clerk is reading its log"
        self._lacks_witnesses = False

    async def open(self) -> None:
        """Open the store and the log. Raises the errors of `DecisionLog.open`."""
        await self._store.open(self._ctx.transport, self._ctx.realm)
        try:
            await self._log.open()
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Close the store."""
        await self._store.close()

    async def keep_cosigned(self) -> None:
        """See `DecisionLog.keep_cosigned`."""
        await self._log.keep_cosigned(self._ctx)

    async def keep_indexed(self) -> None:
        """See `DecisionLog.keep_indexed`."""
        await self._loaded.wait()
        await self._log.keep_indexed()

    async def make_changes(self) -> None:
        """Load the open proposals, and then store proposals and votes. Runs until it is cancelled or a write fails."""
        await self._verify()
        await self._wait_for_witnesses()
        await self._box.load()
        await self._box.settle()
        self._loaded.set()
        self._ctx.log.info("the clerk is active", decisions=self._log.sequence.size, open=len(self._box.open))
        await announce(self._log.sequence.charter, self._ctx)
        while True:
            try:
                async with asyncio.timeout(max(0.001, min(WAIT_S, self._box.next_deadline_s()))):
                    request, change = await self._changes.get()
            except TimeoutError:
                await self._box.forget()
            else:
                await self._make(request, change)
            await self._box.settle()

    async def _verify(self) -> None:
        """Verify the log. Until a missing attachment is back, the charter in force is unknown."""
        outage = OutageLog(self._ctx.log, "a record cannot be verified", "error")

        def failed(error: LedgerInvalid) -> None:
            self._trouble = f"the clerk is waiting at record {self._log.sequence.size}: {error}"
            outage.failed(error, number=self._log.sequence.size)

        await retry(self._log.verify, LedgerInvalid, MISSING_S, on_retry=failed)
        outage.ended()

    async def _wait_for_witnesses(self) -> None:
        """Wait until a quorum confirms the log. Until then, the store may be an old backup that lacks decisions."""
        attempts, quorum = 0, self._log.sequence.charter.quorum
        while not await self._log.confirm_complete(self._ctx):
            self._lacks_witnesses = True
            self._trouble = f"the clerk is waiting for answers from {quorum} of its witnesses"
            await asyncio.sleep(backoff_s(attempts, 0.05, WAIT_S))
            if (attempts := attempts + 1) == REPORT_ATTEMPTS:
                self._ctx.log.error("the clerk decides nothing until its witnesses answer", needed=quorum)
        self._lacks_witnesses = False

    async def _make(self, request: bytes, change: _Change) -> None:
        try:
            await change()
        except (Refused, Unauthorized, StorageFull, PayloadTooLarge) as error:  # The state has not changed.
            self._queued.pop(request).set_result(error)
        else:
            self._queued.pop(request).set_result(None)

    # -- requests ------------------------------------------------------------------------------------------------------

    async def answer(self, request: ClerkRequest) -> ClerkReply:
        """Answer a request. The caller must limit the wait, because the term may end meanwhile."""
        action = request.WhichOneof("action")
        if action == "read":
            return await self._read(request.read)
        if self._lacks_witnesses and action in ("propose", "propose_once"):
            return ClerkReply(state=UNKNOWN, reason=self._trouble)  # The proposer repeats it until its deadline.
        await self._loaded.wait()
        try:
            match action:
                case "propose":
                    return await self._submit(request, request.propose) or await self._state(id_of(request.propose))
                case "propose_once":
                    return await self._submit(request, request.propose_once) or await self._first(request.propose_once)
                case "find_first":
                    return await self._first(request.find_first)
                case "cast":
                    await self._change(request, partial(self._box.cast, request.cast.id, request.cast.vote))
                    return ClerkReply()
                case "outcome":
                    return await self._outcome(request.outcome)
                case "list_open":
                    return self._list(set(request.list_open.known))
                case "show":
                    return ClerkReply(proposals=[self._box.find(request.show).stored])
                case _:
                    raise refused("bad request", "the ClerkRequest has no known action. Set one of its actions.")
        except (StorageFull, PayloadTooLarge) as error:
            text = f"the clerk has no room for this request: {error}"
            if action == "cast":  # A voter keeps sending its vote until there is room.
                return ClerkReply(unavailable=text)
            return _refusal(refused("clerk full" if isinstance(error, StorageFull) else "too large", text))
        except (Refused, Unauthorized) as error:
            # A clerk that was replaced does not know the newest proposals and charters, but an outcome is final.
            final = request.cast.id in self._log.sequence.numbers or request.cast.id in self._box.ended
            if not final and isinstance(self._store, FencedBucket):
                await self._store.confirm()
            return _refusal(error) if isinstance(error, Refused) else ClerkReply(unauthorized=True, reason=str(error))

    @property
    def trouble(self) -> str:
        """The reason why a request may have had no answer in time."""
        return "the clerk's store is slow" if self._loaded.is_set() else self._trouble

    async def _submit(self, request: ClerkRequest, proposal: SignedProposal) -> ClerkReply | None:
        """Store a proposal. If that takes long, return a reply that makes the proposer repeat its request."""
        try:
            async with asyncio.timeout(WAIT_S):
                if not self._box.knows(proposal):
                    await self._change(request, partial(self._box.submit, proposal))
        except TimeoutError:
            return ClerkReply(state=UNKNOWN, reason=self.trouble)
        return None

    async def _change(self, request: ClerkRequest, change: _Change) -> None:
        if (key := request.SerializeToString()) not in self._queued:
            self._queued[key] = asyncio.get_running_loop().create_future()
            self._changes.put_nowait((key, change))
        if (error := await asyncio.shield(self._queued[key])) is not None:
            raise error

    async def _state(self, proposal_id: str) -> ClerkReply:
        if (number := self._log.sequence.numbers.get(proposal_id)) is not None:
            note = self._log.witnessed
            if note is None or number >= note.checkpoint.size:
                return ClerkReply(state=ACCEPTED)
            return ClerkReply(state=ACCEPTED, records=[await self._log.proof(number, note)])
        if proposal_id in self._box.ended:
            return ClerkReply(state=NOT_ACCEPTED, reason=self._box.ended[proposal_id][0])
        return ClerkReply(state=OPEN if proposal_id in self._box.open else UNKNOWN)

    async def _first(self, proposal: SignedProposal) -> ClerkReply:
        """Describe the first proposal with the same proposer and chosen id."""
        first = await self._box.first(proposal)
        if first is None:
            if isinstance(self._store, FencedBucket):
                await self._store.confirm()  # A successor may have taken the proposal.
            return ClerkReply(state=UNKNOWN)
        reply = await self._state(id_of(first))
        if not reply.records:  # A proof contains the proposal, and a reply has no room for two copies.
            reply.proposals.add(proposal=first)
        if first.charter_hash != proposal.charter_hash:
            reply.charter = bytes(self._log.sequence.charters.get(first.charter_hash, b""))
        return reply

    async def _outcome(self, proposal_id: str) -> ClerkReply:
        until_s = self._ctx.now() + WAIT_S
        while True:
            changed = self._log.changed
            reply = await self._state(proposal_id)
            if reply.records or reply.state in (NOT_ACCEPTED, UNKNOWN) or self._ctx.now() >= until_s:
                return reply
            if not await wait_for_event(changed, until_s - self._ctx.now()):
                return await self._state(proposal_id)

    async def _read(self, first: int) -> ClerkReply:
        reply, note, size = ClerkReply(), self._log.witnessed, 0
        if note is None:
            return reply
        reply.checkpoint, until_s = bytes(note), self._ctx.now() + PAGE_S
        proofs: deque[DecisionProof] = deque()
        for number in range(first, note.checkpoint.size):
            if size >= PAGE_BYTES or (size and not proofs and self._ctx.now() > until_s):
                reply.more = True
                break
            if not proofs:  # Read as many records at once as are likely to fit.
                fitting = 1 + (PAGE_BYTES - size) * len(reply.records) // max(size, 1)
                numbers = range(number, note.checkpoint.size)[: min(fitting, READS)]
                proofs += await asyncio.gather(*(self._log.proof(each, note) for each in numbers))
            reply.records.append(proofs.popleft())
            size += reply.records[-1].ByteSize()
        return reply

    def _list(self, known: set[str]) -> ClerkReply:
        reply, size = ClerkReply(open=list(self._box.open), log_size=self._log.sequence.size), 0
        for proposal_id, each in self._box.open.items():
            if proposal_id not in known:
                if size >= PAGE_BYTES:
                    reply.more = True
                    break
                reply.proposals.append(each.stored)
                size += each.stored.ByteSize()
        return reply


def _refusal(error: Refused) -> ClerkReply:
    return ClerkReply(refused=True, refusal=error.reason, reason=str(error))
