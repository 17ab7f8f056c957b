"""Gives all peers the same frozen arrays before they train.

Gossip has no coordinator whose copy counts. Peers that already train decide, and otherwise the majority decides. A
peer with another copy fetches the chosen copy once, in chunks, because a frozen array may be larger than a message.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ...agents._handler_context import Context
from ...errors import AgentBusError
from .._weight_serialization import Array, forms, packed, unpack
from ._codec import ArrayChunk, GossipIdentity, LearnerState, LearnerStateQuery
from ._shared_and_frozen_weights import GossipModel, hash_array

CHUNK = 512 << 10
"""Bytes of a frozen array in one reply."""
CHUNK_S = 10.0
"""Seconds that one chunk may take."""


async def agree(model: GossipModel, peers: Mapping[str, GossipIdentity], run: int, ctx: Context) -> None:
    """Replace each frozen array that differs from the chosen copy. An array that no peer provides is thawed."""
    voters: Mapping[str, Sequence[int]] = {name: peer.hashes for name, peer in peers.items() if peer.settled}
    voters = voters or {ctx.me: list(model.hashes)} | {name: peer.hashes for name, peer in peers.items()}
    differing: dict[int, list[str]] = {}
    for place in model.layout.frozen:
        holders: dict[int, list[str]] = {}
        for name in sorted(voters):
            holders.setdefault(voters[name][place], []).append(name)
        chosen = max(holders.values(), key=len)  # in a tie, the first name wins
        if voters[chosen[0]][place] != model.hashes[place]:
            differing[place] = chosen
    if differing:
        names = [model.layout.names[place] for place in differing]
        ctx.log.warning("the frozen arrays differ from those of the other learners, and are fetched", arrays=names[:5])
    failed: set[str] = set()
    for place, chosen in differing.items():
        for name in (name for name in chosen if name not in failed):
            array = await _fetch(place, model.base[place], name, run, ctx)
            if array is not None and hash_array(array) == voters[name][place]:
                model.replace_frozen(place, array)
                break
            failed.add(name)
        else:
            ctx.log.warning("no learner provides a frozen array, so it is averaged", array=model.layout.names[place])
            model.thaw([place])


def chunk(model: GossipModel, wanted: ArrayChunk) -> bytes:
    """Return the requested bytes of an array, or no bytes if the model has no such array."""
    if wanted.place >= len(model.base):
        return b""
    array = model.base[wanted.place]
    first = wanted.offset // array.itemsize
    return bytes(packed([array.reshape(-1)[first : first + CHUNK // array.itemsize]]))


async def _fetch(place: int, like: Array, name: str, run: int, ctx: Context) -> Array | None:
    data = bytearray()
    try:
        for offset in range(0, like.nbytes, CHUNK):
            query = LearnerStateQuery(run=run, chunk=ArrayChunk(place=place, offset=offset))
            data += (await ctx.request(query, LearnerState, to=name, timeout_s=CHUNK_S)).chunk
        return unpack(forms([like]), data)[0]
    except AgentBusError, ValueError:
        return None
