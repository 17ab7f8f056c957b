"""What a clerk must know about its log before it can decide: the charter in force, and the ids of all decisions.

Reading and verifying every decision takes minutes for a long log, and two things avoid that work. A standby follows the
store, so a takeover verifies only the last few records. And the active clerk stores the result for each full bundle of
records as a *segment*, which a starting clerk reads in place of the decisions.

A segment's path is a hash of everything that determines its content, and the log's key signs the path and the content.
A segment is only a cache. If it is missing or invalid, the decisions are verified, and the segment is written again.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256

from google.protobuf.message import DecodeError

from ..errors import PayloadTooLarge, StorageFull, Unauthorized
from ..ledger import Log, Signer, open_checkpoint
from ..ledger._log_store import BESIDE, CHECKPOINT, Files, attachment_path, read_unconfirmed
from ..ledger._merkle import verify_consistency
from ..ledger._merkle_tiles import BUNDLE, WIDTH, File, TileAddress, decode_bundle, encode_bundle
from ..ledger._signing_keys import SIGNATURE_BYTES
from ._ballots import ChosenIds, chosen_id, id_of
from ._charter import Charter
from ._codec import DecisionSegment, ProposalWithVotes
from ._decisions import DecisionSequence, attachment_digest

READS = 32
"""The number of attachments that are read at once."""


class DecisionIndex:
    """The verified state of a log, which outlasts the terms of a clerk. Every method can be cancelled and repeated.

    Args:
        charter: The charter that the clerk was started with.
        signer: The log's key.

    Attributes:
        records: The records that have been read.
        sequence: The records that have been verified.
        chosen_ids: The chosen ids in the verified records.
    """

    def __init__(self, charter: Charter, signer: Signer) -> None:
        self._first = charter
        self._signer = signer
        self._completed = asyncio.Event()
        self._clear()

    def _clear(self) -> None:
        self.records: list[bytes] = []
        self.sequence = DecisionSequence(self._first)
        self.chosen_ids = ChosenIds()
        self._entries: list[DecisionSegment.Entry] = []  # The verified part of the current bundle.
        self._unsaved: deque[File] = deque()

    async def read(self, log: Log) -> None:
        """Read the new records of an open log. Start over if the log lacks verified records, as after a restore."""
        checkpoint, size = (await log.seal()).checkpoint, self.sequence.size
        if size > checkpoint.size:
            self._clear()
        elif size:
            proof = await log.prove_consistency(size, checkpoint.size)
            if not verify_consistency(size, checkpoint.size, self.sequence.roots[-1], checkpoint.root, proof):
                self._clear()
        self.records[self.sequence.size :] = await log.sealed_records(self.sequence.size)

    async def follow(self, store: Files) -> None:
        """Read and verify the records that another clerk has added. Nothing is written."""
        content = await read_unconfirmed(store, CHECKPOINT)
        size = 0 if content is None else open_checkpoint(content, self._first.log)[1].size
        while len(self.records) < size:
            number, known = divmod(len(self.records), WIDTH)
            bundle = await store.read(TileAddress(BUNDLE, number, min(WIDTH, size - number * WIDTH)).path)
            if not (records := decode_bundle(bundle or b"")[known:]):
                break  # The active clerk has replaced a partial bundle.
            self.records += records
        await self.verify(store)

    async def verify(self, store: Files) -> None:
        """Verify all records that have been read. Raises `LedgerInvalid` at a missing attachment."""
        while self.sequence.size < len(self.records):
            first = self.sequence.size - len(self._entries)
            end = min(first + WIDTH, len(self.records))
            if end - first == WIDTH:
                await self._load_segment(store, first)
            for start in range(self.sequence.size, end, READS):
                numbers = range(start, min(start + READS, end))
                for attachment in await asyncio.gather(*(self.attachment(store, number) for number in numbers)):
                    self._verify_next(attachment)
                    await asyncio.sleep(0)  # Verifying a long history must not block the node.

    def append(self, record: bytes, attachment: bytes) -> None:
        """Take a record that this clerk has logged."""
        self.records.append(record)
        self._verify_next(attachment)

    async def attachment(self, store: Files, number: int) -> bytes:
        """Return the proposal and the votes that a record names. The result is empty if they are missing."""
        digest = attachment_digest(self.records[number])
        return b"" if digest is None else await store.read(attachment_path(digest)) or b""

    async def keep_saved(self, store: Files) -> None:
        """Write the segments that the store lacks. Runs until it is cancelled or a write fails."""
        while True:
            while self._unsaved:
                path, content = self._unsaved[0]
                if await read_unconfirmed(store, path) != content:
                    with suppress(StorageFull, PayloadTooLarge):
                        await store.write([(path, content)])
                self._unsaved.popleft()
            self._completed = asyncio.Event()
            await self._completed.wait()

    def _verify_next(self, attachment: bytes) -> None:
        entry, sequence = DecisionSegment.Entry(), self.sequence
        with suppress(Unauthorized):
            accepted = sequence.add(self.records[sequence.size], attachment)
            entry.id, entry.valid, entry.new_charter = accepted.ballot.id, True, accepted.successor is not None
        with suppress(DecodeError):  # A clerk that was given a later charter skips records that voters enact.
            proposal = ProposalWithVotes.FromString(attachment).proposal
            if chosen_id(proposal):
                entry.id, entry.nonce, entry.proposer = id_of(proposal), proposal.nonce, proposal.proposer
                if charter := sequence.charters.get(proposal.charter_hash):
                    entry.member = charter.member_of(proposal.proposer) or ""
        self._register(entry)
        if len(self._entries) == WIDTH:
            path, body = self._path(sequence.size - WIDTH), DecisionSegment(entries=self._entries).SerializeToString()
            self._entries = []
            self._unsaved.append((path, self._signer.sign(_signed(path, body)) + body))
            self._completed.set()

    def _register(self, entry: DecisionSegment.Entry) -> None:
        self._entries.append(entry)
        if entry.nonce:
            self.chosen_ids.register(entry.id, entry.nonce, entry.proposer, entry.member)

    async def _load_segment(self, store: Files, first: int) -> None:
        """Take the rest of the bundle that starts at `first` from its segment, if the store has a valid one."""
        path = self._path(first)
        content = await read_unconfirmed(store, path) or b""
        signature, body = content[:SIGNATURE_BYTES], content[SIGNATURE_BYTES:]
        if not self._first.log.verifies(_signed(path, body), signature):
            return
        entries: Sequence[DecisionSegment.Entry] = DecisionSegment.FromString(body).entries[len(self._entries) :]
        for number, entry in enumerate(entries, self.sequence.size):
            if entry.new_charter:
                self.sequence.add(self.records[number], await self.attachment(store, number))
            else:
                self.sequence.add_verified(self.records[number], entry.id if entry.valid else None)
            self._register(entry)
        self._entries = []

    def _path(self, first: int) -> str:
        """Return the path of a bundle's segment. An audit ignores other files in this folder."""
        inputs = self._first.hash + self.sequence.roots[first] + encode_bundle(self.records[first : first + WIDTH])
        return f"attached/{sha256(inputs).hexdigest()}.index{BESIDE}"


def _signed(path: str, body: bytes) -> bytes:
    """Return the bytes that the log's key signs. They have no newline, so they cannot be taken for a checkpoint."""
    return f"agentbus.votes.index {path} {sha256(body).hexdigest()}".encode()
