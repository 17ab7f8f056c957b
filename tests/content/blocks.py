"""Blocks in memory, for the tests of content."""

from __future__ import annotations

from agentbus.content._cid import DAG_PB, Buffer, Cid, cid_of, verify, write_number
from agentbus.content._dag_pb import NodeKind
from agentbus.content._file_dag import FileWalk


class Blocks(dict[Cid, bytes]):
    """A store: `write` puts a block into it, `get` takes it out and checks it."""

    def write(self, cid: Cid, data: Buffer) -> None:
        self[cid] = bytes(data)

    def get_checked(self, cid: Cid) -> bytes:
        verify(cid, self[cid])
        return self[cid]

    def node(self, data: bytes) -> Cid:
        """Adds a node as it is, sound or not."""
        cid = cid_of(DAG_PB, data)
        self[cid] = data
        return cid

    def read(self, root: Cid, start: int = 0, end: int | None = None) -> bytes:
        """A file, or a range of its bytes."""
        walk = FileWalk(root, start, end)
        found = bytearray()
        while walk.wanted:
            found += walk.take(self.get_checked(walk.wanted))
        return bytes(found)


def field(number: int, value: int | bytes) -> bytes:
    """A field of a protobuf message."""
    if isinstance(value, int):
        return write_number(number << 3) + write_number(value)
    return write_number(number << 3 | 2) + write_number(len(value)) + value


def link(cid: Cid, name: str = "", size: int = 1) -> bytes:
    """A link of a node."""
    return field(2, field(1, cid.to_bytes()) + field(2, name.encode()) + field(3, size))


def unixfs(kind: NodeKind, *more: bytes) -> bytes:
    """What a node says of itself."""
    return field(1, field(1, kind) + b"".join(more))
