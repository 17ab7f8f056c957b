"""The clerk's audit log, with one record for each accepted proposal, and the proposals that are stored beside it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import sha256

from google.protobuf.message import DecodeError

from ..agents._handler_context import Context
from ..errors import AgentBusError, ConfigurationError
from ..ledger import Folder, InBucket, Kind, LedgerConfig, Log, Note, Record, Signer
from ..ledger._codec import write_record
from ..ledger._cosignatures import CosignatureCollector
from ..ledger._log_store import ATTACHED, attachment_path
from ._ballots import ChosenIds
from ._charter import Charter
from ._codec import RECORD_TYPE, ClerkChanged, DecisionProof, ProposalWithVotes
from ._decision_index import DecisionIndex
from ._decisions import DecisionSequence

CONFIG = LedgerConfig()


class DecisionLog:
    """Appends decisions to an audit log that holds nothing else, gets them cosigned, and proves them.

    Args:
        store: The open store.
        signer: The log's key.
        index: What the clerk already knows about the log.

    Attributes:
        chosen_ids: The chosen ids in the log. The ballot box adds those of the other proposals.
        changed: An event that is set and replaced when further records have been cosigned.
    """

    def __init__(self, store: Folder | InBucket, signer: Signer, index: DecisionIndex) -> None:
        charter = index.sequence.charter
        self.chosen_ids = ChosenIds()
        self.changed = asyncio.Event()
        self._store = store
        self._log = Log(store, signer)
        self._cosignatures = CosignatureCollector(self._log, store, charter.witnesses, charter.quorum, CONFIG.cosign_s)
        self._index = index
        self._appended = asyncio.Event()

    @property
    def sequence(self) -> DecisionSequence:
        """The records that have been verified."""
        return self._index.sequence

    async def open(self) -> None:
        """Read the log.

        Raises:
            ConfigurationError: The log's decisions were made under charters that do not include the given one.
            LedgerInvalid, StorageFailed: The store holds another log, is damaged, or cannot be read.
        """
        await self._log.open()
        await self._cosignatures.open()
        await self._index.read(self._log)
        self.chosen_ids = ChosenIds(self._index.chosen_ids)
        if not self.sequence.numbers:
            await self._check_charter()

    async def _check_charter(self) -> None:
        charter, foreign = self.sequence.charter, False
        for number in range(len(self._index.records)):
            with suppress(DecodeError):
                proposal = ProposalWithVotes.FromString(await self._attachment(number)).proposal
                if charter.hash in (proposal.charter_hash, sha256(proposal.payload).digest()):
                    return
                foreign = foreign or bool(proposal.charter_hash)
        if foreign:
            raise ConfigurationError(
                f"this version of the charter {charter.name!r} was never in force in this log. Start the clerk with "
                "the first charter, and change the charter with propose()."
            )

    async def verify(self) -> None:
        """Verify all records, to find the charter in force. Raises `LedgerInvalid` at a missing attachment."""
        await self._index.verify(self._store)

    async def keep_indexed(self) -> None:
        """See `DecisionIndex.keep_saved`."""
        await self._index.keep_saved(self._store)

    async def confirm_complete(self, ctx: Context) -> bool:
        """Return whether a quorum of witnesses confirms that the store has all the records that they have cosigned.

        Raises `LedgerInvalid` if records are missing, as after restoring an old backup. Appending to such a store would
        sign a second history.
        """
        return await self._cosignatures.confirm_complete(self.sequence.charter.log, ctx)

    async def append(self, accepted: ProposalWithVotes, ctx: Context) -> None:
        """Store an accepted proposal, and then append its hash. After an error, the log must be opened again."""
        attachment = accepted.SerializeToString(deterministic=True)
        digest = sha256(attachment).digest()
        await self._store.write([(attachment_path(digest), attachment)])
        facts = Record(
            at_us=int(ctx.clock() * 1e6),
            kind=Kind.DECIDED,
            agent=ctx.me,
            node=ctx.node,
            subject=ATTACHED,
            type=RECORD_TYPE,
        )
        record = write_record(facts, len(attachment), digest)
        await self._log.append([record])
        self._index.append(record, attachment)
        self._appended.set()

    async def keep_cosigned(self, ctx: Context) -> None:
        """Get each new record cosigned at once, and notify the voters. Runs until it is cancelled or a write fails."""
        try:
            while True:
                self._appended.clear()
                if self.cosigned == len(self._index.records):
                    await self._appended.wait()
                before = self.cosigned
                await self._log.seal()
                await self._cosignatures.collect(ctx)
                if self._cosignatures.fenced:
                    raise self._cosignatures.fenced
                if self.cosigned > before:
                    self.notify()
                    await announce(self.sequence.charter, ctx)
                else:
                    ctx.log.error("a decision is waiting for its witnesses", missing=list(self._cosignatures.missing))
                    await asyncio.sleep(CONFIG.cosign_s)
        finally:
            await self._cosignatures.close()

    def notify(self) -> None:
        """Wake the requests that wait for an outcome."""
        self.changed.set()
        self.changed = asyncio.Event()

    @property
    def witnessed(self) -> Note | None:
        """The newest checkpoint that the quorum has cosigned."""
        return self._cosignatures.witnessed

    @property
    def cosigned(self) -> int:
        """The number of records that the quorum has cosigned."""
        return 0 if self.witnessed is None else self.witnessed.checkpoint.size

    async def proof(self, number: int, note: Note) -> DecisionProof:
        """Return the proof of a record that the witnessed note includes."""
        return DecisionProof(
            number=number,
            record=self._index.records[number],
            inclusion_proof=await self._log.prove_inclusion(number, note.checkpoint.size),
            checkpoint=bytes(note),
            attachment=await self._attachment(number),
        )

    async def accepted(self, proposal_id: str) -> ProposalWithVotes | None:
        """Return a proposal and the votes that were logged with it, or None if the proposal is not in the log."""
        number = self.sequence.numbers.get(proposal_id)
        return None if number is None else ProposalWithVotes.FromString(await self._attachment(number))

    async def _attachment(self, number: int) -> bytes:
        return await self._index.attachment(self._store, number)


async def announce(charter: Charter, ctx: Context) -> None:
    """Notify the voters of a change. They also poll, so a failure only delays them."""
    with suppress(AgentBusError):
        await ctx.publish(ClerkChanged(), topic=charter.name)
