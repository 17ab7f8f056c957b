"""Encode folders as blocks with `build_folder`, and read them with `FolderWalk`.

A folder is one node with a link for each entry. Above 256 KiB it becomes a hash array mapped trie (HAMT) of shards. The
first byte of a name's hash selects one of the 256 slots of the root. Names that share a slot move into a child shard,
where the next byte selects the slot. Looking up a name reads only the shards on its path.

Reference: https://specs.ipfs.tech/unixfs/
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from ..errors import ContentInvalid
from ._cid import Buffer, Cid, shown
from ._dag_pb import DagLink, DagNode, NodeKind, encode_link, name_bytes, read_node
from ._file_dag import Write, write_node

SPLIT = 256 << 10
"""The node size in bytes above which a folder is sharded."""
FANOUT = 256
HASH_TYPE = 0x22
"""Murmur3 x64, of which the first 64 bits are used."""
WORD = (1 << 64) - 1

WINDOWS = os.name == "nt"
RESERVED = re.compile(r'[<>:"\\|?*\x00-\x1f]|[. ]$|^(con|prn|aux|nul|com\d|lpt\d)(\.|$)', re.IGNORECASE)
"""Matches names that Windows treats as a path, a device or an alias of another name."""


def check_name(name: str, windows: bool = WINDOWS) -> None:
    """Raise `ContentInvalid` if saving an entry with this name would leave its folder or create no file."""
    if name in {"", ".", ".."} or "/" in name or "\0" in name or (windows and RESERVED.search(name)):
        raise ContentInvalid(
            f"a folder has an entry named {shown(name)}, which is not a valid file name here. Rename it"
        )


def build_folder(entries: Iterable[DagLink], write: Write) -> DagLink:
    """Create the blocks of a folder, and pass them to `write`, children before parents.

    Returns:
        An unnamed link whose size includes all blocks below it.

    Raises:
        ContentInvalid: Two entries have the same name, or a name is not a valid file name.
    """
    links = tuple(entries)
    if len({link.name for link in links}) < len(links):
        raise ContentInvalid("a folder has two entries with the same name. Rename one of them")
    size = 4
    for link in links:
        check_name(link.name, windows=False)
        size += len(encode_link(name_bytes(link.name), link))
    if size <= SPLIT:
        return write_node(DagNode(NodeKind.FOLDER, links), write)
    return _shard([(name_hash(link.name), link) for link in links], 0, write)


def build_symlink(target: str, write: Write) -> DagLink:
    """Create the block of a symbolic link. The target is stored unchanged and unchecked."""
    return write_node(DagNode(NodeKind.SYMLINK, data=name_bytes(target)), write)


def _shard(entries: list[tuple[int, DagLink]], depth: int, write: Write) -> DagLink:
    if depth == 8:
        names = ", ".join(shown(link.name) for _, link in entries[:2])
        raise ContentInvalid(f"two names in a folder have the same hash ({names}). Rename one of them")
    places: dict[int, list[tuple[int, DagLink]]] = {}
    for entry in entries:
        places.setdefault(entry[0] >> (56 - 8 * depth) & 255, []).append(entry)
    links: list[DagLink] = []
    for place, found in places.items():
        link = found[0][1] if len(found) == 1 else _shard(found, depth + 1, write)
        links.append(link._replace(name=f"{place:02X}{link.name}"))
    bits = sum(1 << place for place in places)
    data = bits.to_bytes((bits.bit_length() + 7) // 8, "big")
    return write_node(DagNode(NodeKind.SHARD, tuple(links), data, hash_type=HASH_TYPE, fanout=FANOUT), write)


@dataclass(frozen=True, slots=True)
class _Shard:
    """A shard to read. The hashes of its names must start with `prefix`, which has `bits` bits."""

    cid: Cid
    prefix: int = 0
    bits: int = 0


class FolderWalk:
    """Lists a folder, or finds one entry, without doing I/O.

    The caller fetches the block `wanted`, verifies it against its address, and passes it to `take`, until `wanted` is
    None.

    Each name must be in the shard that its hash selects. No entry can therefore appear twice, and a shard that is
    linked many times fails the walk on its second visit.
    """

    def __init__(self, root: Cid, name: str | None = None, *, windows: bool = WINDOWS) -> None:
        self._left = [_Shard(root)]
        self._name, self._windows = name, windows

    @property
    def wanted(self) -> Cid | None:
        """The block that `take` needs next."""
        return self._left[-1].cid if self._left else None

    def upcoming(self, count: int) -> list[Cid]:
        """`wanted` and some blocks that are needed after it, so that they can be fetched together."""
        return [shard.cid for shard in self._left[: -count - 1 : -1]]

    def take(self, block: Buffer) -> list[DagLink]:
        """Return the entries in this block.

        Raises:
            ContentInvalid: The block is not a folder, or a name would lead out of the folder.
        """
        shard = self._left.pop()
        node = read_node(shard.cid, block)
        if node.kind == NodeKind.SHARD:
            return self._entries(shard, node)
        if node.kind != NodeKind.FOLDER or shard.bits:
            raise ContentInvalid(
                f"{shard.cid} is a {node.kind.name.lower()}, not a folder. Give the address of a folder"
            )
        if len({link.name for link in node.links}) < len(node.links):
            raise ContentInvalid(f"folder {shard.cid} has two entries with the same name. Add it again")
        for link in node.links:
            check_name(link.name, self._windows)
        return [link for link in node.links if self._name in {None, link.name}]

    def _entries(self, shard: _Shard, node: DagNode) -> list[DagLink]:
        step = node.fanout.bit_length() - 1
        if node.hash_type != HASH_TYPE or node.fanout != 1 << step or not 3 <= step <= 10 or shard.bits + step > 64:
            raise ContentInvalid(f"folder {shard.cid} is sharded in an unsupported way. Add it again")
        digits = len(f"{node.fanout - 1:X}")
        sought = None if self._name is None else name_hash(self._name) >> (64 - shard.bits - step)
        found: list[DagLink] = []
        below: list[_Shard] = []
        for link in node.links:
            place, name = link.name[:digits], link.name[digits:]
            if not re.fullmatch(f"[0-9A-F]{{{digits}}}", place) or int(place, 16) >= node.fanout:
                raise ContentInvalid(f"folder {shard.cid} has an entry without a valid slot. Add it again")
            prefix = shard.prefix << step | int(place, 16)
            if not name:
                below.append(_Shard(link.cid, prefix, shard.bits + step))
                continue
            check_name(name, self._windows)
            if name_hash(name) >> (64 - shard.bits - step) != prefix:
                raise ContentInvalid(f"folder {shard.cid} has {shown(name)} in the wrong slot. Add it again")
            found.append(link._replace(name=name))
        places = {link.name[:digits] for link in node.links}
        if len(places) < len(node.links) or (shard.bits and not places):
            raise ContentInvalid(f"folder {shard.cid} has two entries in one slot, or an empty shard. Add it again")
        self._left += [shard for shard in reversed(below) if sought in {None, shard.prefix}]
        return [link for link in found if self._name in {None, link.name}]


def read_folder(root: Cid, get: Callable[[Cid], Buffer], name: str | None = None) -> Iterator[DagLink]:
    """Yield the entries of a folder in block order, or only the entry called `name`. See `FolderWalk`."""
    walk = FolderWalk(root, name)
    while walk.wanted:
        yield from walk.take(get(walk.wanted))


def name_hash(name: str) -> int:
    """The first 64 bits of MurmurHash3 (x64, 128 bits, seed 0) of a name in UTF-8.

    Reference: https://github.com/aappleby/smhasher/blob/master/src/MurmurHash3.cpp (public domain)
    """
    data = name_bytes(name)
    first, second = 0x87C37B91114253D5, 0x4CF5AD432745937F
    h1 = h2 = 0
    whole = len(data) & ~15
    for at in range(0, whole, 16):
        k1 = int.from_bytes(data[at : at + 8], "little") * first & WORD
        h1 ^= _rotated(k1, 31) * second & WORD
        h1 = ((_rotated(h1, 27) + h2) * 5 + 0x52DCE729) & WORD
        k2 = int.from_bytes(data[at + 8 : at + 16], "little") * second & WORD
        h2 ^= _rotated(k2, 33) * first & WORD
        h2 = ((_rotated(h2, 31) + h1) * 5 + 0x38495AB5) & WORD
    k2 = int.from_bytes(data[whole + 8 :], "little") * second & WORD
    h2 ^= _rotated(k2, 33) * first & WORD
    k1 = int.from_bytes(data[whole : whole + 8], "little") * first & WORD
    h1 ^= _rotated(k1, 31) * second & WORD
    h1, h2 = h1 ^ len(data), h2 ^ len(data)
    h1 = (h1 + h2) & WORD
    h2 = (h2 + h1) & WORD
    return (_mixed(h1) + _mixed(h2)) & WORD


def _rotated(word: int, by: int) -> int:
    return (word << by | word >> (64 - by)) & WORD


def _mixed(word: int) -> int:
    word = (word ^ word >> 33) * 0xFF51AFD7ED558CCD & WORD
    word = (word ^ word >> 33) * 0xC4CEB9FE1A85EC53 & WORD
    return word ^ word >> 33
