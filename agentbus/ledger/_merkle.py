"""The Merkle tree of RFC 6962: hashes, roots, proofs and their verification. This module does no I/O.

The root of an empty tree is the hash of the empty string. A leaf is hashed with the prefix 0 and a node with the prefix
1, so that they cannot be confused. A proof is computed in two steps. First `inclusion_ranges` or `consistency_ranges`
gives the ranges of leaves whose hashes it needs. Then the owner of the tree, which may be stored in pieces, reads and
hashes these.

Reference: RFC 6962, section 2.1; RFC 9162, section 2.1 (verification).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import reduce
from hashlib import sha256

HASH_BYTES = 32
EMPTY = sha256(b"").digest()
"""The root of a tree without leaves."""

Range = tuple[int, int]
"""The leaves in the half-open interval ``[begin, end)``."""
Node = Callable[[int, int], bytes]
"""The hash of the perfect subtree at a level (0: leaves) and an index within it."""


def leaf_hash(entry: bytes) -> bytes:
    """Return the Merkle leaf hash of a record's bytes."""
    return sha256(b"\x00" + entry).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of the parent of two subtrees."""
    return sha256(b"\x01" + left + right).digest()


def root_of(hashes: Sequence[bytes]) -> bytes:
    """The root over the hashes of leaves, or of equal perfect subtrees of which the last may be smaller."""
    if not hashes:
        return EMPTY
    row = hashes
    while len(row) > 1:
        above = [sha256(b"\x01" + left + right).digest() for left, right in zip(row[::2], row[1::2], strict=False)]
        if len(row) & 1:
            above.append(row[-1])
        row = above
    return row[0]


class CompactRange:
    """A tree that keeps only the roots of its perfect subtrees, at most one for each level.

    Attributes:
        size: The number of leaves.
    """

    __slots__ = ("_peaks", "size")

    def __init__(self) -> None:
        self.size = 0
        self._peaks: list[bytes] = []  # The largest subtree is first.

    def append(self, leaf: bytes) -> None:
        """Append the hash of the next leaf."""
        rest = self.size
        while rest & 1:
            leaf = node_hash(self._peaks.pop(), leaf)
            rest >>= 1
        self._peaks.append(leaf)
        self.size += 1

    def root(self) -> bytes:
        """Return the root hash over all leaves so far."""
        if not self._peaks:
            return EMPTY
        *others, last = self._peaks
        for peak in reversed(others):
            last = node_hash(peak, last)
        return last


def inclusion_ranges(index: int, size: int) -> list[Range]:
    """Return the ranges whose hashes prove that leaf `index` is in the tree of `size` leaves.

    There are at most ceil(log2(size)) ranges, ordered from the leaf upwards.
    """
    begin, end = 0, size
    found: list[Range] = []
    while end - begin > 1:
        middle = begin + _split(end - begin)
        if index < middle:
            found.append((middle, end))
            end = middle
        else:
            found.append((begin, middle))
            begin = middle
    return found[::-1]


def consistency_ranges(old: int, new: int) -> list[Range]:
    """Return the ranges whose hashes prove that the tree of `old` leaves is a prefix of the tree of `new` leaves."""
    begin, end = 0, new
    found: list[Range] = []
    if not 0 < old < new:
        return found
    while old != end:
        middle = begin + _split(end - begin)
        if old <= middle:
            found.append((middle, end))
            end = middle
        else:
            found.append((begin, middle))
            begin = middle
    if begin:  # Otherwise the old tree is a subtree of the new tree, and the verifier has its root.
        found.append((begin, end))
    return found[::-1]


def perfect(begin: int, end: int) -> Iterator[tuple[int, int]]:
    """The perfect subtrees, as (level, index), that a range of a proof is made of; the largest first."""
    while begin < end:
        level = (end - begin).bit_length() - 1
        yield level, begin >> level
        begin += 1 << level


def range_hash(begin: int, end: int, node: Node) -> bytes:
    """The hash of a range of a proof."""
    *others, last = (node(level, index) for level, index in perfect(begin, end))
    for left in reversed(others):
        last = node_hash(left, last)
    return last


def verify_inclusion(leaf: bytes, index: int, size: int, proof: Sequence[bytes], root: bytes) -> bool:
    """Return whether `proof` shows that a record is in a log, at position `index` (RFC 9162, section 2.1.3.2).

    `leaf` is the record's `leaf_hash`. `size` and `root` come from a checkpoint of the log.
    """
    if not 0 <= index < size or not _are_hashes(leaf, root, *proof):
        return False
    # `at` is the node's index on its level, and `last` is the index of the level's last node. A right child has its
    # sibling on the left. So does the last node, which moves up unchanged until it is a right child.
    at, last, found = index, size - 1, leaf
    for sibling in proof:
        if last == 0:
            return False
        if at & 1 or at == last:
            found = node_hash(sibling, found)
            while at and not at & 1:
                at >>= 1
                last >>= 1
        else:
            found = node_hash(found, sibling)
        at >>= 1
        last >>= 1
    return last == 0 and found == root


def root_before(index: int, size: int, proof: Sequence[bytes]) -> bytes:
    """Return the root of the first `index` leaves, given a verified inclusion proof of leaf `index`.

    The hashes to the left of the leaf's path cover exactly those leaves.
    """
    left = [sibling for (_, end), sibling in zip(inclusion_ranges(index, size), proof, strict=True) if end <= index]
    return reduce(lambda right, sibling: node_hash(sibling, right), left) if left else EMPTY


def verify_consistency(old: int, new: int, old_root: bytes, new_root: bytes, proof: Sequence[bytes]) -> bool:
    """Return whether the proof shows that the tree of `old` leaves is a prefix of the new tree (RFC 9162, 2.1.4.2)."""
    if not 0 <= old <= new or not _are_hashes(old_root, new_root, *proof):
        return False
    if old in (0, new):
        return not proof and old_root == (EMPTY if old == 0 else new_root)
    path = list(proof)
    if old & (old - 1) == 0:  # The old tree is a subtree of the new tree, so its root starts the path.
        path.insert(0, old_root)
    if not path:
        return False
    at, last = old - 1, new - 1
    while at & 1:
        at >>= 1
        last >>= 1
    # One pass computes both roots. Nodes on the left belong to both trees, and nodes on the right only to the new tree.
    before = after = path[0]
    for sibling in path[1:]:
        if last == 0:
            return False
        if at & 1 or at == last:
            before, after = node_hash(sibling, before), node_hash(sibling, after)
            while at and not at & 1:
                at >>= 1
                last >>= 1
        else:
            after = node_hash(after, sibling)
        at >>= 1
        last >>= 1
    return last == 0 and before == old_root and after == new_root


def _split(size: int) -> int:
    """The largest power of two below `size`."""
    return 1 << (size - 1).bit_length() - 1


def _are_hashes(*hashes: bytes) -> bool:
    return all(len(each) == HASH_BYTES for each in hashes)
