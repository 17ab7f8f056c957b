"""Key handling for content that is encrypted for a group.

An encrypted file is an ordinary IPFS file, so every node can store and serve it. Its first block holds the content key,
encrypted for each member, and `_encrypted_files` creates the rest. All files of an addition share that first block.

This package does not manage groups. Agents such as `agentbus.security.sealing.GroupMember` implement the protocols
below.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol, runtime_checkable

from ..errors import ConfigurationError, Unauthorized
from ._cid import RAW, Buffer, Cid, cid_of
from ._dag_pb import DagLink, DagNode, NodeKind, read_node
from ._encrypted_files import SealedWalk, Sealer
from ._file_dag import CHUNK, FileWalk, Write

MAGIC = b"agentbus content for a group v1\0"
"""The start of a key block. It is followed by the length of the group's name, the name, and the keys."""


@runtime_checkable
class GroupSender(Protocol):
    """Encrypts keys for the members of a group."""

    group: str

    def seal_content_key(self, key: bytes) -> bytes:
        """Encrypt a key for each current member. Called in a thread. Raises `Unauthorized` for a non-member."""
        ...


@runtime_checkable
class KeyOpener(Protocol):
    """Decrypts content keys."""

    def unseal_content_key(self, group: str, sealed: bytes) -> bytes | None:
        """Decrypt a key, or return None if this agent was not a member at the time. Called in a thread."""
        ...


Hosted = Callable[[], Iterable[object]]
"""Returns the objects that may implement the protocols above: a node's agents and its identity."""


class KeyBlock(NamedTuple):
    """The first block of an encrypted file."""

    group: str
    keys: bytes


def sealer_for(group: str, hosted: Hosted, new_key: bytes, write: Write) -> Sealer:
    """Return a `Sealer` that encrypts files for a group with a new key. This call blocks.

    Raises:
        ConfigurationError: No agent of this node belongs to the group, or the group has too many members.
        Unauthorized: The agent is not a member, or has not received its membership yet.
    """
    sender = next((each for each in hosted() if isinstance(each, GroupSender) and each.group == group), None)
    if sender is None:
        raise ConfigurationError(
            f"group={group!r}: no agent of this node belongs to this group. Add "
            f"agentbus.security.sealing.GroupMember({group!r}, ...) to its agents"
        )
    name = group.encode()
    block = b"".join((MAGIC, len(name).to_bytes(2, "big"), name, sender.seal_content_key(new_key)))
    if len(block) >= CHUNK:
        raise ConfigurationError(
            f"group={group!r}: the members' keys take {len(block):,} bytes, and the limit is {CHUNK:,}. Split the group"
        )
    cid = cid_of(RAW, block)
    write(cid, block)
    return Sealer(new_key, DagLink("", len(block), cid), write)


class GroupKeyring:
    """Opens plain and encrypted files with the group keys of this node, and caches the content keys."""

    def __init__(self, hosted: Hosted) -> None:
        self._hosted = hosted
        self._known: dict[Cid, bytes] = {}

    def walk(self, file: Cid, get: Callable[[Cid], Buffer]) -> FileWalk | SealedWalk:
        """Return a walk over a file whose blocks `get` provides. This call blocks, and raises as `opened` does."""
        if file.codec == RAW:
            return FileWalk(file)
        node = read_node(file, get(file))
        first = lock_of(node)
        return FileWalk(file) if first is None else self.opened(file, node, get(first))

    def opened(self, file: Cid, node: DagNode, first: Buffer) -> FileWalk | SealedWalk:
        """Return a walk over a file that `lock_of` has found to be possibly encrypted. This call blocks.

        Args:
            node: The root node of the file.
            first: The first block of the file.

        Raises:
            Unauthorized: The file is encrypted, and no agent of this node was a member of its group at the time.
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
            f"{file} is encrypted for group {lock.group!r}, and no agent on this node was a member when it was added."
            " Let a member add it again"
        )


def lock_of(node: DagNode) -> Cid | None:
    """Return the address of a file's first block if it may be a `KeyBlock`.

    No other program starts a file of several blocks with such a small block.
    """
    if node.kind != NodeKind.FILE or len(node.links) != 2 or node.data or node.sizes[0] >= CHUNK:
        return None
    first = node.links[0].cid
    return first if first.codec == RAW else None


def read_lock(block: Buffer) -> KeyBlock | None:
    """Decode the first block of a file, or return None if the file is not encrypted."""
    data = bytes(block)
    start = len(MAGIC) + 2
    if not data.startswith(MAGIC) or len(data) < start:
        return None
    end = start + int.from_bytes(data[len(MAGIC) : start], "big")
    return KeyBlock(data[start:end].decode(errors="replace"), data[end:])
