# pragma version 0.4.3
# pragma evm-version shanghai
"""
@title Anchor of an audit log
@notice Stores the size and the Merkle root of one log. A new root needs a consistency proof (RFC 9162, 2.1.4.2).
        This contract is not audited.
"""

event Anchored:
    size: uint64
    root: bytes32

owner: address
origin: bytes32  # SHA-256 of the log's name, which the first anchor sets
size: uint64
root: bytes32


@deploy
def __init__():
    self.owner = msg.sender
    self.root = sha256(b"")


@external
@view
def head() -> (address, bytes32, uint64, bytes32):
    return self.owner, self.origin, self.size, self.root


@external
def advance(origin: bytes32, size: uint64, root: bytes32, proof: DynArray[bytes32, 65]):
    assert msg.sender == self.owner, "only the deploying key may anchor"
    held: uint64 = self.size
    assert size > held, "the log has not grown"
    if held == 0:
        self.origin = origin
    else:
        assert origin == self.origin, "this is another log"
        assert self._consistent(convert(held, uint256), self.root, convert(size, uint256), root, proof), "this is another history"
    self.size = size
    self.root = root
    log Anchored(size=size, root=root)


@internal
@pure
def _consistent(old_size: uint256, old_root: bytes32, size: uint256, root: bytes32, proof: DynArray[bytes32, 65]) -> bool:
    # `index` and `last` are the positions of the two trees' last nodes on the current level.
    index: uint256 = old_size - 1
    last: uint256 = size - 1
    for level: uint256 in range(64):
        if index & 1 == 0:
            break
        index >>= 1
        last >>= 1

    # If the old tree is a complete subtree, its root starts the path. Otherwise the proof's first hash does.
    used: uint256 = 0
    before: bytes32 = old_root
    if index != 0:
        if len(proof) == 0:
            return False
        before = proof[0]
        used = 1
    after: bytes32 = before

    for level: uint256 in range(64):
        if last == 0:
            break
        if index & 1 == 1 or index < last:  # Otherwise the node has no sibling on this level.
            if used == len(proof):
                return False
            if index & 1 == 1:
                before = sha256(concat(x"01", proof[used], before))
                after = sha256(concat(x"01", proof[used], after))
            else:
                after = sha256(concat(x"01", after, proof[used]))
            used += 1
        index >>= 1
        last >>= 1
    return used == len(proof) and before == old_root and after == root
