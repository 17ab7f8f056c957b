"""Create provenance statements for added content. They are signed if the node has an identity."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from pathlib import PurePath
from typing import Protocol, runtime_checkable

from ..errors import ContentFailed
from ._cid import RAW, Cid, parse_path
from ._dag_pb import NodeKind, read_node
from ._file_dag import FileWalk
from ._group_key_handling import lock_of
from .provenance._in_toto_statement import Origin
from .provenance._signed_statements import EnvelopeSigner, stated


class StatementSigner(EnvelopeSigner, Protocol):
    """The identity of a node, which signs its own statements and verifies the statements of other nodes."""

    @property
    def enrolment(self) -> bytes:
        """The enrolment that proves who owns the key."""
        ...

    def is_signed_by(self, key: bytes, signed: bytes, signature: bytes, signed_s: float) -> bool:
        """Verify a signature of a known public key, unless that key's signatures from this time are revoked."""
        ...

    def check(self, origin: Origin, signed: bytes, signature: bytes) -> bool | None:
        """Verify a signature. See `Check` in `provenance._signed_statements`."""
        ...


@runtime_checkable
class AttestingGuard(Protocol):
    """A frame guard that can also sign statements."""

    @property
    def attester(self) -> StatementSigner: ...


def attester_of(guard: object) -> StatementSigner | None:
    """Return the identity of the node with this guard, or None if the node has no identity."""
    return guard.attester if isinstance(guard, AttestingGuard) else None


def origin_of(
    root: Cid,
    made_from: Sequence[Cid],
    *,
    agent: str = "",
    node: str,
    realm: str,
    made_us: int,
    attester: StatementSigner | None,
    get: Callable[[Cid], bytes | None] | None = None,
    folders: Sequence[Cid] = (),
) -> bytes:
    """Create the statement of who added some content, when, with which program and from which inputs.

    Args:
        made_from: The inputs.
        agent: The agent that added the content, or an empty string for the node itself.
        attester: The node's identity. If None, the statement is not signed.
        get: Reads the blocks of the content, so that the statement of a file can contain its SHA-256.
        folders: The result of `folders_of`.

    Raises:
        ContentInvalid: There are too many inputs.
    """
    origin = Origin(
        cid=root,
        made_from=tuple(dict.fromkeys(made_from)),
        sha256="" if get is None else _file_hash(root, get),
        folders=tuple(folders),
        program=PurePath(sys.argv[0]).name,
        agent=agent,
        node=node,
        realm=realm,
        made_us=made_us,
        enrolment=attester.enrolment if attester is not None else b"",
    )
    return stated(origin, attester)


def folders_of(made_from: str | Iterable[str]) -> tuple[Cid, ...]:
    """The folders of the inputs that are named by a path, such as ``FOLDER/train.csv``."""
    paths = map(parse_path, (made_from,) if isinstance(made_from, str) else made_from)
    return tuple(dict.fromkeys(folder for folder, names in paths if names))


def _file_hash(root: Cid, get: Callable[[Cid], bytes | None]) -> str:
    """Return the SHA-256 of a file of several blocks.

    The result is empty for a folder. It is also empty for an encrypted file, because the hash would let anybody confirm
    a guess of the plaintext.
    """

    def block(cid: Cid) -> bytes:
        if (data := get(cid)) is None:
            raise ContentFailed(f"block {cid} was removed or damaged while {root} was added. Add the content again")
        return data

    if root.codec == RAW or (node := read_node(root, block(root))).kind != NodeKind.FILE or lock_of(node) is not None:
        return ""
    walk, digest = FileWalk(root), sha256()
    while (wanted := walk.wanted) is not None:
        digest.update(walk.take(block(wanted)))
    return digest.hexdigest()
