"""Check a decision against all earlier records in a log's folder."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from ..errors import LedgerInvalid, Unauthorized
from ..ledger import Reader, leaf_hash, open_checkpoint, verify_inclusion
from ..ledger._log_directory import content_of
from ..ledger._log_store import CHECKPOINT, attachment_path
from ._charter import Charter
from ._codec import DecisionProof
from ._decisions import AcceptedProposal, DecisionSequence, attachment_digest, verified_proof, witnessed_checkpoint


def verified_in_log(
    content: bytes, charter: Charter, folder: Path
) -> tuple[DecisionProof, AcceptedProposal, Charter, int]:
    """Verify a decision under the charter that was in force at its number.

    Args:
        content: ``bytes(decision)``.
        charter: The log's first charter.
        folder: The log's folder, which is not trusted.

    Returns:
        The proof, the proposal, the charter that was in force, and the number of earlier records that were skipped.

    Raises:
        Unauthorized: The decision does not count.
        LedgerInvalid: The folder does not have the earlier records and their attachments.
    """
    try:
        proof = DecisionProof.FromString(content)
        checkpoint = witnessed_checkpoint(proof.checkpoint, charter)
    except (DecodeError, LedgerInvalid) as error:
        raise Unauthorized(f"this is not a decision of the charter's log: {error}") from None
    try:
        reader = Reader(folder, open_checkpoint(content_of(folder / CHECKPOINT), charter.log)[1].size)
    except OSError as error:
        raise LedgerInvalid(f"there is no log in {folder}: {error.strerror}. Pass the clerk's folder.") from None
    if reader.size < checkpoint.size:
        raise LedgerInvalid(f"the log in {folder} is older than the decision. Copy the log again.")
    sequence = DecisionSequence(charter)
    for number, record in reader.records():
        if number > proof.number or number >= checkpoint.size:
            break
        path = reader.prove_inclusion(number, checkpoint.size)
        if not verify_inclusion(leaf_hash(record), number, checkpoint.size, path, checkpoint.root):
            raise LedgerInvalid(f"record {number} in {folder} is not in the decision's history", index=number)
        if number == proof.number:
            break
        with suppress(Unauthorized):
            sequence.add(record, _attachment(folder, record))
    skipped = sequence.size - len(sequence.numbers)
    in_force = sequence.charter
    verified_proof(content, in_force)
    return proof, sequence.add(proof.record, proof.attachment), in_force, skipped


def _attachment(folder: Path, record: bytes) -> bytes:
    digest = attachment_digest(record)
    try:
        return b"" if digest is None else content_of(folder / attachment_path(digest))
    except OSError:
        return b""
