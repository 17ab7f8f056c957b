"""Encode and decode DAG nodes in the IPFS format dag-pb, with UnixFS data.

A file of one piece is stored as a raw block. Larger files, folders and symbolic links are nodes, which consist of links
to other blocks and a few fields. The bytes of a node determine its address, so `encode_node` uses a canonical encoding:
links come first, sorted by name.

References: https://ipld.io/specs/codecs/dag-pb/spec/, https://specs.ipfs.tech/unixfs/
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from ..errors import ContentInvalid
from ._cid import DAG_PB, MAX_BLOCK, RAW, SHA2_256, Buffer, Cid, read_number, write_number


class DagLink(NamedTuple):
    """A named reference to another block and its descendants."""

    name: str
    """The name of the entry in a folder, or an empty string in a file."""
    size: int
    """The size in bytes of all blocks below the link, including nodes (Tsize in IPFS). The value is not verified."""
    cid: Cid


class NodeKind(IntEnum):
    """The UnixFS type of a node."""

    RAW = 0
    """A piece of a file, as some IPFS programs write it."""
    FOLDER = 1
    FILE = 2
    METADATA = 3
    SYMLINK = 4
    """`DagNode.data` holds the target of the link."""
    SHARD = 5
    """A part of a large folder (see `_folder_dag`)."""


@dataclass(frozen=True, slots=True)
class DagNode:
    """A decoded node. The sizes that it declares are checked only when its links are followed."""

    kind: NodeKind
    links: tuple[DagLink, ...] = ()
    data: bytes = b""
    """In a file, the bytes that precede the linked pieces."""
    size: int = 0
    """The size of the whole file in bytes, or 0 if the node is not a file."""
    sizes: tuple[int, ...] = ()
    """Bytes of the file below each link."""
    hash_type: int = 0
    fanout: int = 0
    """The number of slots in a shard."""


def encode_node(node: DagNode) -> bytes:
    """Encode a node as a block. Raises `ContentInvalid` if a name is not valid Unicode."""
    fields = bytearray((8, node.kind))
    if node.data:
        fields += b"\x12%b%b" % (write_number(len(node.data)), node.data)
    if node.kind in {NodeKind.FILE, NodeKind.RAW}:
        fields += b"\x18" + write_number(node.size)
    for size in node.sizes:
        fields += b"\x20" + write_number(size)
    if node.kind == NodeKind.SHARD:
        fields += b"\x28%b\x30%b" % (write_number(node.hash_type), write_number(node.fanout))
    named = sorted(((name_bytes(link.name), link) for link in node.links), key=lambda pair: pair[0])
    links = b"".join([encode_link(name, link) for name, link in named])
    return b"%b\x0a%b%b" % (links, write_number(len(fields)), fields)


def encode_link(name: bytes, link: DagLink) -> bytes:
    """Encode one link of a node."""
    fields = b"\x0a\x24%b\x12%b%b\x18%b" % (link.cid.to_bytes(), write_number(len(name)), name, write_number(link.size))
    return b"\x12%b%b" % (write_number(len(fields)), fields)


def name_bytes(name: str) -> bytes:
    """Encode a name as UTF-8. Raises `ContentInvalid` if the name is not valid Unicode, which Linux allows."""
    try:
        return name.encode()
    except UnicodeEncodeError:
        raise ContentInvalid(f"the name {name!a} is not valid Unicode. Rename the entry, and add it again") from None


def decode_node(data: Buffer) -> DagNode:
    """Decode a block. Raises `ContentInvalid` if it is too large, or is not a file, folder or symbolic link."""
    if len(data) > MAX_BLOCK:
        raise ContentInvalid(
            f"a block has {len(data):,} bytes, more than the limit of {MAX_BLOCK:,}. Add its content again"
        )
    links: list[DagLink] = []
    content: bytes | None = None
    for field, value in _fields(data):
        if field == 2 and isinstance(value, bytes):
            links.append(_link(value))
        elif field == 1 and isinstance(value, bytes) and content is None:
            content = value
        else:
            raise _damaged(f"field {field}")
    if content is None:
        raise _damaged("its type is missing")
    return _unixfs(content, tuple(links))


def read_node(cid: Cid, data: Buffer) -> DagNode:
    """Decode a node, or describe a raw block without copying its bytes into `DagNode.data`.

    Raises:
        ContentInvalid: see `decode_node`.
    """
    return DagNode(NodeKind.RAW, size=len(data)) if cid.codec == RAW else decode_node(data)


def links(cid: Cid, data: Buffer) -> tuple[DagLink, ...]:
    """Return the links of a block. A raw block has none. Raises `ContentInvalid`."""
    return () if cid.codec == RAW else decode_node(data).links


def _link(data: bytes) -> DagLink:
    if data[:3] == b"\x0a\x24\x01" and data[4:6] == SHA2_256 and data[38:39] == b"\x12" and len(data) > 40:
        name_end = 40 + data[39]  # Nearly all links have this layout, and this path reads them three times as fast.
        if data[39] < 128 and data[name_end : name_end + 1] == b"\x18" and data[3] in {RAW, DAG_PB}:
            size, end = read_number(data, name_end + 1)
            if end == len(data):
                return DagLink(_text(data[40:name_end]), size, Cid(data[3], data[6:38]))
    name, size, cid = "", 0, None
    for field, value in _fields(data):
        if field == 1 and isinstance(value, bytes):
            cid, end = Cid.read(value)
            if end != len(value):
                raise _damaged("extra bytes follow an address")
        elif field == 2 and isinstance(value, bytes):
            name = _text(value)
        elif field == 3 and isinstance(value, int):
            size = value
        else:
            raise _damaged(f"field {field} of a link")
    if cid is None:
        raise _damaged("a link without an address")
    return DagLink(name, size, cid)


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _damaged("a name is not valid Unicode") from None


def _unixfs(content: bytes, links: tuple[DagLink, ...]) -> DagNode:
    numbers: dict[int, int] = {}
    sizes: list[int] = []
    data = b""
    for field, value in _fields(content):
        if isinstance(value, bytes):
            if field == 2:
                data = value
            elif field == 4:  # Some programs use the packed encoding.
                sizes.extend(_numbers(value, len(links)))
        elif field == 4:
            sizes.append(value)
        else:
            numbers[field] = value  # Unknown fields, such as the file mode, are kept once each.
        if len(sizes) > len(links) or len(numbers) > 16:
            raise _damaged("more sizes than links")
    kind = numbers.get(1, -1)
    if kind not in NodeKind.__members__.values():
        raise _damaged(f"kind {kind}")
    is_file = kind in {NodeKind.FILE, NodeKind.RAW}
    if is_file and (len(sizes) != len(links) or numbers.get(3, len(data) + sum(sizes)) != len(data) + sum(sizes)):
        raise _damaged("the file's size differs from the sum of its pieces")
    size = len(data) + sum(sizes) if is_file else 0
    return DagNode(NodeKind(kind), links, data, size, tuple(sizes), numbers.get(5, 0), numbers.get(6, 0))


def _fields(data: Buffer) -> Iterator[tuple[int, int | bytes]]:
    """Yield the field number and the value of each field of a protobuf message."""
    at = 0
    while at < len(data):
        tag, at = read_number(data, at)
        value, at = read_number(data, at)
        if tag & 7 == 0:
            yield tag >> 3, value
        elif tag & 7 == 2:
            if value > len(data) - at:
                raise _damaged("a field longer than the block")
            yield tag >> 3, bytes(data[at : at + value])
            at += value
        else:
            raise _damaged(f"a field of type {tag & 7}")


def _numbers(data: bytes, limit: int) -> Sequence[int]:
    found: list[int] = []
    at = 0
    while at < len(data) and len(found) <= limit:
        value, at = read_number(data, at)
        found.append(value)
    return found


def _damaged(what: str) -> ContentInvalid:
    return ContentInvalid(
        f"the block is damaged: it is not a valid file or folder node ({what}). Get it from another source"
    )
