"""The audit log: append-only, with a Merkle tree, signed checkpoints, witnesses and offline audits, so that nobody can
rewrite it unnoticed. The escrow ledger, which keeps money, is in `agentbus.market`.

* keep a log: `Ledger`, `LedgerConfig`, on a `Folder` or `InBucket`; `Record`, `Kind`
* choose what is recorded: `Rules`, `Rule`, `Keep`
* cosign other logs: `Witness`, `Evidence`
* keys: `Signer`, `Ed25519`, `Signing`, `Key`, `COSIGNATURE`
* audit: `download`, `verify`, `Report`, `Finding`, `Reader`, `read_record`; `is_fork`, `open_checkpoint`
"""

from __future__ import annotations

from ._codec import read_record
from ._folder_store import Folder
from ._log import Log
from ._machine import Evidence, Outcome
from ._merkle import leaf_hash, verify_inclusion
from ._model import Keep, Kind, LedgerConfig, Record
from ._reader import Finding, Reader
from ._recording_rules import DEFAULT, Rule, Rules
from ._service import Ledger
from ._signed_checkpoints import Checkpoint, Note, is_fork, open_checkpoint
from ._signers import COSIGNATURE, NOTE, Ed25519, Key, Signer, Signing
from ._store import InBucket
from ._verification import Report, download, verify
from ._witness import Witness

__all__ = [
    "COSIGNATURE",
    "Checkpoint",
    "DEFAULT",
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
    "NOTE",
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
