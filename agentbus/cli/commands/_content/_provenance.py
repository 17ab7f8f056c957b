"""``agentbus content why``: show the provenance of an artifact, or what was made from it.

Content can have several statements, for example if two programs have produced it. A node that fetches the content
receives at least one statement, and as many more as fit into 128 KiB.

``--made-from`` searches through folders. For a file, it also finds what was made from a folder that contains the file.
For a folder, it also finds what was made from the folder's files. The folder must be in the local store, unless the
input was recorded as ``FOLDER_CID/train.csv``, in which case the statement names both the file and the folder.

``--public-key`` takes the Ed25519 key from the envelope itself, so a matching signature does not prove that the signer
is trustworthy. Compare the key with a key that you trust, or pass ``--identity``, which checks that the signer is
enrolled in the realm.
"""

from __future__ import annotations

from argparse import Namespace
from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import suppress

from agentbus.content._cid import Cid, parse_path
from agentbus.content._provenance_signing import attester_of
from agentbus.content.provenance._dsse_envelope import decode_envelope, encode_envelope, signable
from agentbus.content.provenance._lineage import Containment, Lineage, made_from, sources
from agentbus.content.provenance._lineage_output import COLUMNS, records, rows
from agentbus.content.provenance._signed_statements import Check, OriginClaim, read_claim
from agentbus.content.store import BlockStore
from agentbus.errors import ConfigurationError, ContentInvalid, ContentNotFound

from ..._error_output import UsageError
from ..._output import line, note, plain_table, record
from .._why._id_lookup import GUIDES, can_write
from ._local_store import Missing, opened, resolved

ED25519_PREFIX = bytes.fromhex("302a300506032b6570032100")
"""The DER encoding of an Ed25519 public key (RFC 8410) up to the 32 bytes of the key."""


def why(arguments: Namespace) -> int:
    """Show the tree of sources or results, or print the provenance statements."""
    wants_statements = arguments.envelope or arguments.public_key
    if wants_statements and arguments.made_from:
        raise UsageError("--envelope and --public-key print the statements of one address. Leave --made-from out")
    top, _ = parse_path(arguments.address)
    attester = None if arguments.identity is None else attester_of(arguments.identity.guard)
    check = None if attester is None else attester.check
    with opened() as store:
        root = _artifact(store, arguments.address)
        if wants_statements:
            return _print_statements(arguments, root, [each for each, _ in _read(store.statements(root=root), check)])
        if arguments.made_from:
            claims = _claims(store.statements(), check)
            found = made_from(root, claims, Containment(root, {top} - {root}, claims, store.get).related)
        else:
            found = sources(root, lambda cid: _claims(store.statements(root=cid), check))
    return _show(arguments, root, found)


def _artifact(store: BlockStore, address: str) -> Cid:
    try:
        return resolved(store, address)
    except Missing:
        top, _ = parse_path(address)
        note(f"this store lacks the folder {top}, so the answer is about the whole folder")
        return top


def _show(arguments: Namespace, root: Cid, found: Lineage) -> int:
    if all(step.claim is None for step in found.steps):
        what = "that anything was made from" if arguments.made_from else "about the origin of"
        raise ContentNotFound(f"this store has no statement {what} {root}. Record one with put(..., made_from=[...])")
    if arguments.json:
        for each in records(found):
            record(each)
        return 0
    guides = {} if can_write("├└│─") else GUIDES
    drawn = [(made, artifact.translate(guides), *more) for made, artifact, *more in rows(found, arguments.limit)]
    line(plain_table(COLUMNS, drawn))
    if len(found.steps) > arguments.limit:
        note(
            f"there are {len(found.steps):,} artifacts, and the {arguments.limit:,} nearest are shown. Show more "
            "with --limit or --json"
        )
    return 0


def _print_statements(arguments: Namespace, root: Cid, envelopes: list[bytes]) -> int:
    if not envelopes:
        raise ContentNotFound(f"this store has no statement about {root}. Add the content with --made-from ADDRESS")
    keys = dict.fromkeys(key for each in envelopes for key in _keys(each)) if arguments.public_key else {}
    if arguments.public_key and not keys:
        raise ContentNotFound(f"no statement about {root} has a valid signature. Add the content with --identity FILE")
    for each in envelopes if arguments.envelope else ():
        line(encode_envelope(*decode_envelope(each)).decode())  # on one line, however its sender formatted it
    for key in keys:
        pem = f"-----BEGIN PUBLIC KEY-----\n{b64encode(ED25519_PREFIX + key).decode()}\n-----END PUBLIC KEY-----"
        if arguments.json:
            record({"public_key": f"{pem}\n"})
        else:
            line(pem)
    return 0


def _keys(envelope: bytes) -> Iterator[bytes]:
    """Yield the keys of the envelope's valid signatures."""
    payload, signatures = decode_envelope(envelope)
    for signature in signatures:
        from agentbus.security._nkeys import key_of, verified  # an extra, which unsigned statements do not need

        with suppress(ConfigurationError):
            if verified(key := key_of(signature.key_id), signable(payload), signature.value):
                yield key


def _claims(statements: Iterable[tuple[Cid, bytes]], check: Check | None) -> list[OriginClaim]:
    return [claim for _, claim in _read(statements, check)]


def _read(statements: Iterable[tuple[Cid, bytes]], check: Check | None) -> Iterator[tuple[bytes, OriginClaim]]:
    """Yield each envelope once, with its claim. Report and skip invalid envelopes."""
    for root, envelope in dict.fromkeys(statements):
        try:
            yield envelope, read_claim(envelope, root, check)
        except ContentInvalid as error:
            note(f"left out: {error}")
