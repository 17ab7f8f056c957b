"""Content that is encrypted for a group: who has its keys, and how a file tells that it is encrypted.

Such a file is one of IPFS like any other, so every node can keep and give it. Its first block holds the key, encrypted
for each member; the rest is what `sealed` makes of the file. All files of an addition share the first block.

This package knows no groups. The agents of a node that do fulfil the protocols here, as
`agentbus.security.sealing.GroupMember` does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol, runtime_checkable

from ..errors import ConfigurationError, Unauthorized
from ._cid import RAW, Buffer, Cid, cid_of
from ._dag import DagLink, DagNode, NodeKind, read_node
from ._encrypted_files import SealedWalk, Sealer
from ._file_dag import CHUNK, FileWalk, Write

MAGIC = b"agentbus content for a group v1\0"
"""Begins the block with the keys. The length of the group's name follows, its name, and the keys."""


@runtime_checkable
class GroupSender(Protocol):
    """Encrypts keys for the members of a group."""

    group: str

    def seal_content_key(self, key: bytes) -> bytes:
        """The key, encrypted for each present member. Called in a thread. Raises `Unauthorized`: this is none."""
        ...


@runtime_checkable
class KeyOpener(Protocol):
    """Decrypts keys of content."""

    def unseal_content_key(self, group: str, sealed: bytes) -> bytes | None:
        """A key that was encrypted for the group; None if this was no member then. Called in a thread."""
        ...


Hosted = Callable[[], Iterable[object]]
"""What may fulfil the protocols: a node's agents, and its identity."""


class KeyBlock(NamedTuple):
    """The first block of an encrypted file."""

    group: str
    keys: bytes


def sealer_for(group: str, hosted: Hosted, new_key: bytes, write: Write) -> Sealer:
    """Encrypts files for a group, with a new key. Blocks.

    Raises:
        ConfigurationError: no agent here belongs to the group, or it has too many members.
        Unauthorized: the agent is no member, or has not been told yet.
    """
    sender = next((each for each in hosted() if isinstance(each, GroupSender) and each.group == group), None)
    if sender is None:
        raise ConfigurationError(
            f"group={group!r}: no agent of this node belongs to it: add "
            f"agentbus.security.sealing.GroupMember({group!r}, ...) to its agents"
        )
    name = group.encode()
    block = b"".join((MAGIC, len(name).to_bytes(2, "big"), name, sender.seal_content_key(new_key)))
    if len(block) >= CHUNK:
        raise ConfigurationError(
            f"group={group!r}: its members' keys take {len(block):,} bytes, of {CHUNK:,}: split it"
        )
    cid = cid_of(RAW, block)
    write(cid, block)
    return Sealer(new_key, DagLink("", len(block), cid), write)


class GroupKeyring:
    """Reads files, encrypted or not, with the keys that this node has.

    Args:
        hosted: see `Hosted`.
    """

    def __init__(self, hosted: Hosted) -> None:
        self._hosted = hosted
        self._known: dict[Cid, bytes] = {}

    def walk(self, file: Cid, get: Callable[[Cid], Buffer]) -> FileWalk | SealedWalk:
        """Reads a file whose blocks `get` has. Blocks. Raises as `opened`."""
        if file.codec == RAW:
            return FileWalk(file)
        node = read_node(file, get(file))
        first = lock_of(node)
        return FileWalk(file) if first is None else self.opened(file, node, get(first))

    def opened(self, file: Cid, node: DagNode, first: Buffer) -> FileWalk | SealedWalk:
        """Reads a file that may be encrypted, as `lock_of` says. Blocks.

        Args:
            node: its root.
            first: its first block.

        Raises:
            Unauthorized: it is encrypted for a group, and nobody here was a member of it then.
        """
        lock = read_lock(first)
        if lock is None:
            return FileWalk(file)
        cid = node.links[0].cid
        key = self._known.get(cid)
        if key is None:
            key = self._known[cid] = self._key(file, lock)
        return SealedWalk(file, node.sizes[0], node.size, key)

    def _key(self, file: Cid, lock: KeyBlock) -> bytes:
        for each in self._hosted():
            if isinstance(each, KeyOpener) and (key := each.unseal_content_key(lock.group, lock.keys)) is not None:
                return key
        raise Unauthorized(
            f"{file} is encrypted for group {lock.group!r}, and nobody on this node was a member when it was added: let"
            " a member add it again"
        )


def lock_of(node: DagNode) -> Cid | None:
    """The first block of a file, if it may be a `KeyBlock`: no program starts a longer file with so small a block."""
    if node.kind != NodeKind.FILE or len(node.links) != 2 or node.data or node.sizes[0] >= CHUNK:
        return None
    first = node.links[0].cid
    return first if first.codec == RAW else None


def read_lock(block: Buffer) -> KeyBlock | None:
    """What the first block of a file says; None if the file is not encrypted."""
    data = bytes(block)
    start = len(MAGIC) + 2
    if not data.startswith(MAGIC) or len(data) < start:
        return None
    end = start + int.from_bytes(data[len(MAGIC) : start], "big")
    return KeyBlock(data[start:end].decode(errors="replace"), data[end:])
