"""Lets several durable frames share one signature, by signing the root of a Merkle tree. This module does no I/O.

Signing and verifying cost more than everything else that happens to an event. So a sender hashes the frames of one loop
iteration into a tree, and signs only the root. Each frame carries the signature and its *proof*: the sibling hashes on
its way to the root. A frame can thus be verified without any other frame, and a receiver that gets several frames of
one tree verifies the signature only once.

A parent is the SHA-256 of `_PARENT` and its two children, with the smaller child first, so a proof needs no positions.
A leaf is a `frame_hash`, whose input starts with the length of the subject. No parent can pass for a leaf, because
`_PARENT` would announce a subject that is longer than the whole input.

Such events may also share one acknowledgement from the stream (NATS ADR-50), which does not show that the stream has
skipped an event as a duplicate. An attacker who could guess an event's id could therefore suppress the event unnoticed.
The ``Nats-Msg-Id`` of such an event is thus the message id, a colon and 16 random hexadecimal digits.

Reference: C. K. Wong and S. S. Lam, "Digital Signatures for Flows and Multicasts" (1999).
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

from ._nkeys import verified
from ._signed_frame_format import HASH_BYTES, MAX_PROOF

ROOT_DOMAIN = b"agentbus frame tree v1\0"
MAX_LEAVES = 1 << MAX_PROOF
"""The number of frames that can share a signature."""
REMEMBERED = 64
"""The number of trees in the cache, each of at most 40 KiB. The frames of a tree usually arrive together."""
_PARENT = b"\xff\xff"


def merkle_tree(leaves: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
    """Return the root of at least one leaf, and the proof of each leaf. A last node without a sibling moves up."""
    if len(leaves) == 1:
        return leaves[0], [b""]
    pairs = list(zip(leaves[::2], leaves[1::2], strict=False))
    parents = [sha256(_PARENT + (left + right if left < right else right + left)).digest() for left, right in pairs]
    root, above = merkle_tree([*parents, *leaves[2 * len(pairs) :]])
    proofs: list[bytes] = []
    for (left, right), rest in zip(pairs, above, strict=False):
        proofs += right + rest, left + rest
    return root, proofs + above[len(pairs) :]


class RootVerifier:
    """Verifies frames with shared signatures.

    For each recent signature, it remembers the nodes that are known to be in the signed tree, each with its own proof.
    A further frame is verified as soon as it reaches such a node, which takes one hash on average. The rest of the
    frame's proof must match too, so that the verdict on a frame never depends on the frames before it.
    """

    __slots__ = ("_trees",)

    def __init__(self) -> None:
        self._trees: dict[bytes, dict[bytes, bytes]] = {}

    def verified(self, key: bytes, signature: bytes, leaf: bytes, proof: bytes) -> bool:
        """Return whether `key` has signed the root to which `proof` leads from `leaf`."""
        known = self._trees.get(key + signature) or {}
        passed: dict[bytes, bytes] = {}
        node = leaf
        while known.get(node) != proof:
            if not proof:
                if not verified(key, ROOT_DOMAIN + node, signature):
                    return False
                if len(self._trees) >= REMEMBERED:
                    del self._trees[next(iter(self._trees))]
                known[node], self._trees[key + signature] = proof, known
                break
            sibling, rest = proof[:HASH_BYTES], proof[HASH_BYTES:]
            passed[node], passed[sibling] = proof, node + rest
            node, proof = sha256(_PARENT + (node + sibling if node < sibling else sibling + node)).digest(), rest
        known.update(passed)
        return True
