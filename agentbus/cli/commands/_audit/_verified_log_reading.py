"""Read the files of an audit log for ``audit verify``, ``prove``, ``show`` and ``tail``."""

from __future__ import annotations

import os
import time
from argparse import Namespace
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._interrupts import run_async
from agentbus._text._strings import plural
from agentbus._text._terminal_escaping import shell_word
from agentbus.errors import ConfigurationError, LedgerInvalid
from agentbus.ledger import (
    NOTE,
    Checkpoint,
    Finding,
    Key,
    Note,
    Reader,
    Record,
    Report,
    open_checkpoint,
    read_record,
    verify,
)
from agentbus.ledger._log_directory import content_of
from agentbus.ledger._merkle import leaf_hash, verify_inclusion

from ... import _output as output
from ..._error_output import UsageError, printable
from ..._types._message_type_registry import KnownTypes, load_types
from ._record_output import COLUMNS, NUMBERS, as_json, row

if TYPE_CHECKING:
    from agentbus.chain._anchor import AnchoredRoot

FOLLOW_S = 0.5
"""Seconds between two polls of the checkpoint."""
LISTED = 20
"""The maximum number of findings in text output."""
PAYLOAD = 200
"""The maximum number of payload characters in a table."""


def verify_folder(arguments: Namespace) -> int:
    """Verify the whole log. Return 1 if a check fails."""
    keys = _keys(arguments.keys)
    witnesses = sum(key.kind != NOTE for key in keys)
    if arguments.quorum is not None and arguments.quorum > witnesses:
        raise ConfigurationError(
            f"--quorum {arguments.quorum}: the keys of {witnesses} witnesses are given. Add more keys with --key"
        )
    folder = _folder(arguments)
    anchor = _read_anchor(arguments) if arguments.anchor else None  # This comes first, because the log may be growing.
    report = verify(folder, keys, [_content(name) for name in arguments.checkpoints], quorum=arguments.quorum)
    anchored = 0
    if anchor is not None:
        if conflict := anchor.audit(folder, report.checkpoint):
            report = replace(report, findings=(Finding(conflict), *report.findings))
        elif report.ok:
            anchored = anchor.size
    signed = any(key.kind == NOTE for key in keys)
    if arguments.json:
        output.record({**_report_as_json(report, signed), **({} if anchor is None else {"anchored": anchored})})
    else:
        for line in _lines(report, signed, anchored):
            output.line(printable(line))
    return 0 if report.ok else 1


def _read_anchor(arguments: Namespace) -> AnchoredRoot:
    from agentbus.chain._anchor import AnchoredRoot
    from agentbus.chain._client import Chain, DeployedContract

    chain = Chain(arguments.rpc, chain_id=arguments.chain_id)
    return run_async(AnchoredRoot.read(DeployedContract(chain, "anchor", arguments.anchor)))


def prove(arguments: Namespace) -> int:
    """Print an inclusion proof and verify it. Return 1 if the proof is invalid."""
    note, checkpoint, reader = _open(arguments)
    index = arguments.index
    entry = reader.record(index)
    proof = reader.prove_inclusion(index, checkpoint.size)
    holds = verify_inclusion(leaf_hash(entry), index, checkpoint.size, proof, checkpoint.root)
    if arguments.json:
        output.record(
            {
                "index": index,
                "size": checkpoint.size,
                "entry": b64encode(entry).decode(),
                "leaf": leaf_hash(entry).hex(),
                "proof": [each.hex() for each in proof],
                "root": checkpoint.root.hex(),
                "checkpoint": bytes(note).decode(),
                "holds": holds,
            }
        )
    else:
        output.line(printable(f"record {index} of {checkpoint.size}, {checkpoint.origin}"))
        output.line(f"leaf  {leaf_hash(entry).hex()}")
        for each in proof:
            output.line(f"with  {each.hex()}")
        output.line(f"root  {checkpoint.root.hex()}")
        output.line(
            "the proof holds" if holds else "the proof does not hold: run agentbus audit verify to find the damage"
        )
    return 0 if holds else 1


def show(arguments: Namespace) -> int:
    """Print records from INDEX, or from the start. Return 1 if a record was altered."""
    shown, known = VerifiedRecords(arguments), types_for(arguments)
    print_records(arguments, shown.records(arguments.index or 0, arguments.count), known, head=True)
    return shown.ended()


def tail(arguments: Namespace) -> int:
    """Print the newest records, and with ``--follow`` all later ones. Return 1 if a record was altered."""
    shown, known = VerifiedRecords(arguments), types_for(arguments)
    print_records(arguments, shown.records(max(0, shown.size - arguments.count), arguments.count), known, head=True)
    while arguments.follow:
        time.sleep(FOLLOW_S)
        first = shown.size
        shown.look()
        print_records(arguments, shown.records(first, shown.size - first), known, head=False)
    return shown.ended()


# -- reading -----------------------------------------------------------------------------------------------------------


def _open(arguments: Namespace) -> tuple[Note, Checkpoint, Reader]:
    folder = _folder(arguments)
    key = next((key for key in _keys(arguments.keys) if key.kind == NOTE), None)
    note, checkpoint = open_checkpoint(_content(str(folder / "checkpoint")), key)
    return note, checkpoint, Reader(folder, checkpoint.size)


def types_for(arguments: Namespace) -> KnownTypes:
    """Load the message types that are used to decode the log's payloads."""
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    known.add_own()
    return known


def _folder(arguments: Namespace) -> Path:
    folder = Path(arguments.folder)
    if not folder.is_dir():
        raise UsageError(f"no folder {arguments.folder!r}")
    return folder


def _content(name: str) -> bytes:
    try:
        return content_of(Path(name))
    except OSError as error:
        raise ConfigurationError(f"{name}: {error.strerror}") from None


def _keys(words: Iterable[str]) -> list[Key]:
    """Parse the ``--key`` arguments. Each is a key or the name of a file of keys."""
    keys: list[Key] = []
    for word in words:
        try:
            texts = _content(word).decode().splitlines() if os.path.isfile(word) else [word]
        except UnicodeDecodeError:
            raise ConfigurationError(f"{word} is not a file of keys, because it is not text") from None
        keys.extend(Key.parse(text) for text in texts if text.strip() and not text.startswith("#"))
    return keys


class VerifiedRecords:
    """Reads the records of a log, and verifies each against the checkpoint before it is shown.

    Attributes:
        size: the number of records that the checkpoint covers.
    """

    def __init__(self, arguments: Namespace) -> None:
        self._arguments = arguments
        self._signed = any(key.kind == NOTE for key in _keys(arguments.keys))
        self._wrong = 0
        self.look()

    def look(self) -> None:
        """Read the checkpoint again."""
        _, self._checkpoint, self._reader = _open(self._arguments)
        self.size = self._checkpoint.size

    def records(self, first: int, count: int) -> Iterator[tuple[int, Record]]:
        """Yield the intact records, and report the altered records on standard error."""
        for index, entry in self._reader.records(first):
            if index >= first + count:
                return
            if not self._as_logged(index, entry):
                self._wrong += 1
                output.note(f"record {index} is not shown, because it was altered after it was logged")
                continue
            try:
                yield index, read_record(entry)
            except LedgerInvalid as error:
                output.note(f"record {index}: {error}")

    def entries(self) -> Iterator[tuple[int, bytes]]:
        """Yield the bytes of all records without verification. Use this only for searching."""
        return self._reader.records()

    def _as_logged(self, index: int, entry: bytes) -> bool:
        try:
            proof = self._reader.prove_inclusion(index, self.size)
        except LedgerInvalid:
            return False
        return verify_inclusion(leaf_hash(entry), index, self.size, proof, self._checkpoint.root)

    def ended(self) -> int:
        """Report what could not be verified, and return the exit status."""
        if self._wrong:
            output.note(f"the log was altered: agentbus audit verify {shell_word(self._arguments.folder)}")
        elif not self._signed:
            output.note("the checkpoint's signature was not verified: give the log's key with --key")
        return 1 if self._wrong else 0


# -- showing -----------------------------------------------------------------------------------------------------------


def _lines(report: Report, signed: bool, anchored: int) -> Iterator[str]:
    checkpoint = report.checkpoint
    if checkpoint is not None:
        yield f"{checkpoint.origin}: {plural(checkpoint.size, 'record')}"
    if not signed:
        yield "signatures were not verified: give the log's key with --key"
    if report.witnessed:
        yield f"as witnesses have cosigned it at {plural(report.witnessed, 'record')}"
    elif report.agreed:
        yield (
            f"a checkpoint confirms {plural(report.agreed, 'record')}, but its signer was not verified. "
            "Give the witness's "
            "key with --key"
        )
    if anchored:
        yield f"as the chain has anchored it at {plural(anchored, 'record')}"
    if report.pending and checkpoint is None:
        yield f"there is no checkpoint yet; the journal has {plural(report.pending, 'record')}"
    elif report.pending:
        yield f"{report.pending} more records are not covered by a checkpoint yet"
    for finding in report.findings[:LISTED]:
        yield f"wrong: {finding.text}"
    if len(report.findings) > LISTED:
        yield f"wrong: and {len(report.findings) - LISTED} more findings"
    if report.ok and checkpoint is not None:
        yield _confirmed(max(report.witnessed, anchored), checkpoint.size)
    elif report.first_broken is not None:
        yield f"first broken record: {report.first_broken}"


def _confirmed(witnessed: int, size: int) -> str:
    """Describe how much of an intact log is confirmed. The log's own key could also have signed another history."""
    if witnessed >= size:
        return "all is as it was logged"
    if witnessed:
        rest = size - witnessed
        return f"records 0 to {witnessed - 1} are as they were logged; no witness has confirmed the last {rest}"
    return "its files agree with its checkpoint; no witness has confirmed that the log was not rewritten"


def _report_as_json(report: Report, signed: bool) -> Mapping[str, Any]:
    checkpoint = report.checkpoint
    return {
        "ok": report.ok,
        "origin": checkpoint.origin if checkpoint else None,
        "size": checkpoint.size if checkpoint else None,
        "root": checkpoint.root.hex() if checkpoint else None,
        "signatures_verified": signed,
        "agreed": report.agreed,
        "witnessed": report.witnessed,
        "pending": report.pending,
        "first_broken": report.first_broken,
        "findings": [{"text": each.text, "index": each.index, "path": each.path} for each in report.findings],
    }


def print_records(
    arguments: Namespace, records: Iterable[tuple[int, Record]], known: KnownTypes, *, head: bool
) -> None:
    """Print records as JSON objects or table rows. If `head` is true, print the column names first."""
    if arguments.json:
        for index, record in records:
            output.record(as_json(index, record, known))
        return
    rows = [row(index, record, known, PAYLOAD) for index, record in records]
    if head:
        output.table(COLUMNS, rows, NUMBERS)
    else:
        for cells in rows:
            output.line("  ".join(printable(cell) or "-" for cell in cells))
