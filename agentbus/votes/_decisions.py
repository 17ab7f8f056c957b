"""Verify decisions, alone or as a history. This module does no I/O.

A decision needs three things: a checkpoint that more than two thirds of the witnesses have cosigned, a proof that its
record is in that checkpoint, and enough signed votes in the attachment that the record names by its hash.

All readers of a history must skip the same records. A record is therefore skipped only for a reason that follows from
the bytes that the log has fixed. A bad proof or a missing attachment makes a reader wait instead. For the same
reason, readers do not skip a repeated chosen id. The clerk never logs one.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, cast

from google.protobuf.message import DecodeError, Message

from .._support._message_parsing import parse_message
from .._support._validation import check_bytes
from ..errors import ConfigurationError, LedgerInvalid, SchemaMismatch, Unauthorized
from ..ledger import Checkpoint, leaf_hash, open_checkpoint, read_record, verify_inclusion
from ..ledger._merkle import EMPTY, CompactRange, root_before
from ._ballots import Ballot, chosen_id, tally
from ._charter import Charter, charter_from, check_charter, check_successor, type_name_of
from ._codec import CHARTER_TYPE, RECORD_TYPE, CharterMessage, DecisionProof, ProposalWithVotes, is_understood


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision[T: Message | Charter]:
    """The outcome of a proposal.

    If it was accepted, ``bytes(decision)`` is a proof for `verified_decision`.

    Attributes:
        number: The position in the log, from 0, or -1 if not accepted.
        value: The proposed message or charter.
        id: The proposal's hash, as in ``agentbus vote ls``.
        proposer: The proposing member.
        votes: The logged votes of an accepted proposal, by member.
        reason: The clerk's reason for not accepting it.
        chosen_id: The `id` from `propose`, or empty.
    """

    accepted: bool
    number: int
    value: T
    id: str
    proposer: str
    votes: Mapping[str, bool] = field(default_factory=dict[str, bool])
    reason: str = ""
    chosen_id: str = ""
    _proof: bytes = field(default=b"", repr=False, compare=False)

    def __bytes__(self) -> bytes:
        return self._proof

    def __bool__(self) -> bool:
        return self.accepted


@dataclass(frozen=True, slots=True)
class AcceptedProposal:
    """A proposal whose signatures and votes have been verified.

    Attributes:
        successor: The proposed charter, if the proposal changes the charter.
    """

    ballot: Ballot
    proposer: str
    votes: Mapping[str, bool]
    successor: Charter | None

    def decision[T: Message | Charter](self, kind: type[T], proof: DecisionProof) -> Decision[T]:
        """Decode the proposed value, and return the decision. Raises `SchemaMismatch`."""
        return Decision(
            accepted=True,
            number=proof.number,
            value=value_of(kind, self.ballot.proposal.payload),
            id=self.ballot.id,
            proposer=self.proposer,
            votes=self.votes,
            chosen_id=chosen_id(self.ballot.proposal),
            _proof=proof.SerializeToString(),
        )


def value_of[T: Message | Charter](kind: type[T], payload: bytes) -> T:
    """Decode a proposed message or charter. Raises `SchemaMismatch`."""
    try:
        return cast("T", charter_from(payload) if kind is Charter else cast("Any", kind).FromString(payload))
    except (DecodeError, ConfigurationError) as error:
        raise SchemaMismatch(f"the proposal is not a valid {type_name_of(kind)}: {error}") from None


def verified_decision[T: Message | Charter](content: bytes, charter: Charter, kind: type[T]) -> Decision[T]:
    """Verify ``bytes(decision)`` offline, and return the decision.

    It cannot detect that `charter` had already been replaced, or that the proposal appears earlier in the log. `Voter`
    and ``agentbus vote verify --log`` detect both.

    Args:
        content: The proof to verify, which is the result of ``bytes(decision)``.
        charter: The charter under which the decision was made.
        kind: The expected message class, or `Charter`.

    Raises:
        Unauthorized: The content is not an accepted decision of this type under this charter.
    """
    check_bytes("content", content)
    expected = type_name_of(kind)
    proof, accepted = verified_proof(bytes(content), check_charter(charter))
    if (found := accepted.ballot.proposal.type) != expected:
        raise Unauthorized(f"the decision is about {found}, not about {expected}")
    try:
        return accepted.decision(kind, proof)
    except SchemaMismatch as error:
        raise Unauthorized(str(error)) from None


def verified_proof(content: bytes, charter: Charter) -> tuple[DecisionProof, AcceptedProposal]:
    """Verify a decision of any type. Raises `Unauthorized`."""
    if not content:
        raise Unauthorized("the decision is empty. Only an accepted proposal has a proof.")
    try:
        proof = DecisionProof.FromString(content)
        check_inclusion(proof, witnessed_checkpoint(proof.checkpoint, charter))
        return proof, accepted_in(proof.record, proof.attachment, charter)
    except DecodeError:
        raise Unauthorized("this is not a decision. Pass the unchanged result of bytes(decision).") from None
    except LedgerInvalid as error:
        raise Unauthorized(f"the decision cannot be verified: {error}") from None


def witnessed_checkpoint(content: bytes, charter: Charter) -> Checkpoint:
    """Return the checkpoint in a note that the log and the quorum of witnesses have signed. Raises `LedgerInvalid`."""
    note, checkpoint = open_checkpoint(content, charter.log)
    signed = sum(note.signed_by(key) for key in charter.witnesses.values())
    if signed < charter.quorum:
        raise LedgerInvalid(f"{signed} of the charter's witnesses have cosigned, but {charter.quorum} are needed")
    if len(note.signatures) != signed + 1:
        raise LedgerInvalid("the checkpoint has signatures that do not belong to the log or its witnesses")
    return checkpoint


def check_inclusion(proof: DecisionProof, checkpoint: Checkpoint) -> None:
    """Raise `LedgerInvalid` unless the checkpoint includes the record under its number."""
    path = list(proof.inclusion_proof)
    if not verify_inclusion(leaf_hash(proof.record), proof.number, checkpoint.size, path, checkpoint.root):
        raise LedgerInvalid(f"the cosigned checkpoint does not include this record as number {proof.number}")


def attachment_digest(record: bytes) -> bytes | None:
    """Return the SHA-256 of the proposal and votes that a record names, or None for any other record."""
    try:
        found = read_record(record)
    except LedgerInvalid:
        return None
    return found.digest if found.type == RECORD_TYPE and len(found.digest) == sha256().digest_size else None


def accepted_in(record: bytes, attachment: bytes, charter: Charter) -> AcceptedProposal:
    """Verify the proposal and the votes of a record.

    Raises:
        Unauthorized: The record is not a valid decision under this charter.
        LedgerInvalid: The validity is unknown, because the attachment is missing or needs a newer agentbus.
    """
    digest = attachment_digest(record)
    if digest is None:
        raise Unauthorized("the record is not a decision")
    if sha256(attachment).digest() != digest:
        raise LedgerInvalid(f"the stored proposal and votes with the hash {digest.hex()} are missing or altered")
    stored = parse_message(ProposalWithVotes, attachment, Unauthorized, "the record's proposal cannot be decoded")
    ballot = Ballot(stored.proposal)
    proposer, votes = ballot.check(charter), dict[str, bool]()
    for vote in stored.votes:
        votes.setdefault(ballot.check_vote(charter, vote), vote.yes)
    if not ballot.outcome(charter, stored.votes):
        yes, needed = tally(charter, stored.votes)[0], charter.threshold(stored.proposal.type)
        raise Unauthorized(f"the yes votes have a weight of {yes}, but {needed} is needed")
    return AcceptedProposal(ballot, proposer, votes, successor_in(ballot, charter))


def successor_in(ballot: Ballot, charter: Charter) -> Charter | None:
    """Return the charter that a proposal would adopt, or None for other proposals. Raises as `accepted_in`."""
    if ballot.proposal.type != CHARTER_TYPE:
        return None
    try:
        if not is_understood(CharterMessage, ballot.proposal.payload):
            raise LedgerInvalid("the new charter has fields that this version does not know. Upgrade agentbus.")
        successor = charter_from(ballot.proposal.payload)
        check_successor(charter, successor)
    except (DecodeError, ConfigurationError) as error:
        raise Unauthorized(f"the new charter is invalid: {error}") from None
    return successor


class LogForked(LedgerInvalid):
    """The witnesses have cosigned a history that contradicts the records that were read before."""

    def __init__(self, size: int) -> None:
        super().__init__(
            f"the clerk's first {size} records differ from the records that were read before. Check whether the clerk "
            "and the witnesses have lost data, and restore the complete log."
        )


class DecisionSequence:
    """Reads the records of a log in order, and tracks which charter is in force.

    Args:
        charter: The charter that is in force until a decision replaces it.

    Attributes:
        charter: The charter that is in force after the records so far.
        size: The number of records so far.
        numbers: Maps the id of each accepted proposal to its number.
        charters: All charters that have been in force, by hash.
        roots: The log's root hash at each size so far.
    """

    def __init__(self, charter: Charter) -> None:
        self.charter = charter
        self.size = 0
        self.numbers: dict[str, int] = {}
        self.charters = {charter.hash: charter}
        self.roots = [EMPTY]
        self._tree = CompactRange()
        self._witnessed: tuple[bytes, Checkpoint] | None = None

    def add(self, record: bytes, attachment: bytes) -> AcceptedProposal:
        """Take the next record, and return its decision.

        Raises:
            Unauthorized: The record is not a valid decision, and has been skipped.
            LedgerInvalid: The record has not been taken. See `accepted_in`.
        """
        try:
            accepted = accepted_in(record, attachment, self.charter)
            if (first := self.numbers.setdefault(accepted.ballot.id, self.size)) != self.size:
                raise Unauthorized(f"the proposal was already logged as decision {first}")
        except Unauthorized:
            self._advance(record)
            raise
        self._advance(record)
        self.charter = accepted.successor or self.charter
        self.charters[self.charter.hash] = self.charter
        return accepted

    def add_verified(self, record: bytes, proposal_id: str | None) -> None:
        """Take a record that was verified earlier, and does not change the charter. A skipped record has no id."""
        if proposal_id is not None:
            self.numbers[proposal_id] = self.size
        self._advance(record)

    def _advance(self, record: bytes) -> None:
        self._tree.append(leaf_hash(record))
        self.roots.append(self._tree.root())
        self.size += 1

    def check_checkpoint(self, content: bytes) -> None:
        """Raise `LogForked` if a cosigned checkpoint contradicts the records so far. Longer logs are not checked."""
        checkpoint = open_checkpoint(content)[1]
        if checkpoint.size <= self.size and checkpoint.root != self.roots[checkpoint.size]:
            raise LogForked(witnessed_checkpoint(content, self.charter).size)

    def add_proved(self, proof: DecisionProof) -> AcceptedProposal:
        """Like `add`, but first verify that the witnesses have fixed this record at the next number.

        Raises `LogForked` if the record follows other records than the ones that this sequence has taken.
        """
        if proof.number != self.size:
            raise LedgerInvalid(f"the clerk sent record {proof.number} instead of record {self.size}")
        if self._witnessed is None or self._witnessed[0] != proof.checkpoint:
            self._witnessed = proof.checkpoint, witnessed_checkpoint(proof.checkpoint, self.charter)
        check_inclusion(proof, self._witnessed[1])
        if root_before(proof.number, self._witnessed[1].size, proof.inclusion_proof) != self.roots[-1]:
            raise LogForked(self.size)
        return self.add(proof.record, proof.attachment)
