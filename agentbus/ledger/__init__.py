"""A tamper-evident, append-only audit log that can be audited offline. The log hashes its records into a Merkle tree. A
*checkpoint* states the number of records and the tree's root hash, and is signed in a text format called a *note*.
*Witnesses* are agents that add their own signatures to a checkpoint, or *cosign* it. In storage, a *bundle* is a file
of up to 256 records, a *tile* is a file of up to 256 hashes, and the *journal* holds the records that no checkpoint
covers yet.

The escrow ledger, which holds money, is in `agentbus.market`.

* To keep a log, host a `Ledger` (see `LedgerConfig`) on a `Folder` or `InBucket`. It stores a `Record` for each event.
* To choose what is recorded, use `Rules`, `Rule`, `Kind` and `Keep`.
* To cosign the logs of others, host a `Witness`. It collects `Evidence` of conflicting checkpoints.
* Keys are described by `Signer`, `Ed25519`, `Signing`, `Key` and `COSIGNATURE`.
* To audit a log, call `download` and `verify`, which returns a `Report` with a `Finding` for each fault.
* To inspect a log, use `Reader`, `read_record`, `open_checkpoint` and `is_fork`.
"""

from __future__ import annotations

from ._async_folder_store import Folder
from ._codec import read_record
from ._log_reader import Finding, Reader
from ._log_store import InBucket
from ._log_verification import Report, download, verify
from ._log_writer import Log
from ._merkle import leaf_hash, verify_inclusion
from ._model import Keep, Kind, LedgerConfig, Record
from ._recording_rules import DEFAULT, Rule, Rules
from ._service import Ledger
from ._signed_checkpoints import Checkpoint, Note, is_fork, open_checkpoint
from ._signing_keys import COSIGNATURE, NOTE, Ed25519, Key, Signer, Signing
from ._witness import Witness
from ._witness_machine import Evidence, Outcome

__all__ = [
    "COSIGNATURE",
    "DEFAULT",
    "NOTE",
    "Checkpoint",
    "Ed25519",
    "Evidence",
    "Finding",
    "Folder",
    "InBucket",
    "Keep",
    "Key",
    "Kind",
    "Ledger",
    "LedgerConfig",
    "Log",
    "Note",
    "Outcome",
    "Reader",
    "Record",
    "Report",
    "Rule",
    "Rules",
    "Signer",
    "Signing",
    "Witness",
    "download",
    "is_fork",
    "leaf_hash",
    "open_checkpoint",
    "read_record",
    "verify",
    "verify_inclusion",
]
