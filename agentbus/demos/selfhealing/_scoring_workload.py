"""The work of the self-healing demo: score each record against the previous window of its shard.

The scores come from the half-space trees of `agentbus.demos.shuttle._half_space_trees`. Each record is scored against
the masses of its shard's last complete window, and is counted for the next window. The state and the scores depend only
on the shard's records, and not on time, randomness or other shards.
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass

import numpy as np

from agentbus.demos.shuttle._half_space_trees import (
    LEAVES,
    TREES,
    WINDOW,
    Counts,
    Floats,
    HalfSpaceForest,
    Ranges,
    masses,
)

HEAD = struct.Struct("<QHHH")
"""The header of a batch: the position of its first record, its shard, and the numbers of records and channels."""
SAVED = struct.Struct("<4sHHHB")
"""The header of a checkpoint: a marker, the shard, the records in the window, the channels, and whether a window is
complete.
"""
MARK = b"HST1"
FLOAT, COUNT = np.dtype("<f8"), np.dtype("<u2")
SAVED_BYTES = 1 << 20
"""An upper bound for the size of a checkpoint."""


@dataclass(slots=True)
class ShardModel:
    """The learned state of one shard.

    Attributes:
        shard: the shard's number.
        counted: the number of records in the current window.
        leaves: how many of them ended in each leaf of each tree.
        last: the leaves of the last complete window; None before there is one.
        masses: the mass of every node in the last complete window.
        ranges: the ranges of all records so far; None before the first record.
    """

    shard: int
    counted: int
    leaves: Counts
    last: Counts | None
    masses: Counts | None
    ranges: Ranges | None


class Scoring:
    """Scores batches for any shard. Its only state is the structure of the trees, which is the same everywhere.

    Args:
        channels: the number of values in a record.
    """

    def __init__(self, channels: int) -> None:
        self._channels = channels
        self._forest = HalfSpaceForest(channels)

    def begin(self, shard: int) -> ShardModel:
        """Return the state before the first record."""
        return ShardModel(shard, 0, _no_counts(), None, None, None)

    def step(self, state: ShardModel, batch: bytes) -> bytes:
        """Score a batch, with eight bytes for each record, and update the state."""
        records = unpack(batch).records
        if records.shape[1] != self._channels:
            raise ValueError(f"invalid batch: {records.shape[1]} values per record, not {self._channels}")
        return b"".join(self._take(state, part) for part in _parts(records, WINDOW - state.counted))

    def snapshot(self, state: ShardModel) -> bytes:
        """Encode the state as a checkpoint."""
        channels = 0 if state.ranges is None else len(state.ranges.low)
        body = [state.leaves.astype(COUNT).tobytes()]
        if state.last is not None:
            body.append(state.last.astype(COUNT).tobytes())
        if state.ranges is not None:
            body += [state.ranges.low.astype(FLOAT).tobytes(), state.ranges.high.astype(FLOAT).tobytes()]
        head = SAVED.pack(MARK, state.shard, state.counted, channels, state.last is not None)
        return head + zlib.compress(b"".join(body), 1)

    def restore(self, data: bytes) -> ShardModel:
        """Decode a checkpoint. Raises `ValueError` for any other data."""
        try:
            mark, shard, counted, channels, complete = SAVED.unpack_from(data)
            unpacker = zlib.decompressobj()
            body = unpacker.decompress(data[SAVED.size :], SAVED_BYTES)
        except (struct.error, zlib.error) as error:
            raise ValueError(f"invalid saved state: {error}") from None
        leaves_bytes = TREES * LEAVES * COUNT.itemsize
        expected = leaves_bytes * (2 if complete else 1) + 2 * channels * FLOAT.itemsize
        if mark != MARK or len(body) != expected or not unpacker.eof or counted > WINDOW:
            raise ValueError("invalid saved state: it has another length, or is of another version")
        leaves = _counts(body[:leaves_bytes])
        last = _counts(body[leaves_bytes : 2 * leaves_bytes]) if complete else None
        ranges = None
        if channels:
            edges = np.frombuffer(body[-2 * channels * FLOAT.itemsize :], FLOAT).reshape(2, channels)
            ranges = Ranges(edges[0].copy(), edges[1].copy())
        return ShardModel(shard, counted, leaves, last, None if last is None else masses(last), ranges)

    def _take(self, state: ShardModel, records: Floats) -> bytes:
        forest = self._forest
        seen = Ranges.of(records)
        state.ranges = ranges = seen if state.ranges is None else state.ranges | seen
        paths = forest.walk(ranges.scale(records))
        scores = np.zeros(len(records)) if state.masses is None else forest.score(paths, state.masses)
        state.leaves = state.leaves + forest.count(paths)
        state.counted += len(records)
        if state.counted == WINDOW:
            state.last, state.masses = state.leaves, masses(state.leaves)
            state.leaves, state.counted = _no_counts(), 0
        return scores.astype(FLOAT).tobytes()


@dataclass(frozen=True, slots=True)
class DecodedBatch:
    """A batch with the position of its first record in the stream, its shard, and one row for each record."""

    first: int
    shard: int
    records: Floats


def pack(first: int, shard: int, records: Floats) -> bytes:
    """Encode a batch as the input of a shard."""
    return HEAD.pack(first, shard, *records.shape) + records.astype(FLOAT).tobytes()


def unpack(batch: bytes) -> DecodedBatch:
    """Decode the result of `pack`. Raises `ValueError` for any other data."""
    if len(batch) < HEAD.size or (len(batch) - HEAD.size) % FLOAT.itemsize:
        raise ValueError(f"invalid batch: {len(batch)} bytes")
    first, shard, count, channels = HEAD.unpack_from(batch)
    records = np.frombuffer(batch, FLOAT, offset=HEAD.size)
    if not count or not channels or records.size != count * channels:
        raise ValueError(f"invalid batch: {records.size} values for {count} records of {channels}")
    return DecodedBatch(first, shard, records.reshape(count, channels).astype(np.float64))


def scores_of(result: bytes) -> Floats:
    """Decode the scores in a result, and ignore trailing bytes."""
    return np.frombuffer(result[: len(result) // FLOAT.itemsize * FLOAT.itemsize], FLOAT)


def _parts(records: Floats, first: int) -> list[Floats]:
    """Split the records at the boundaries of windows. The first boundary comes after `first` records."""
    ends = range(first, len(records), WINDOW)
    return [part for part in np.split(records, list(ends)) if len(part)]


def _no_counts() -> Counts:
    return np.zeros((TREES, LEAVES), dtype=np.int64)


def _counts(data: bytes) -> Counts:
    return np.frombuffer(data, COUNT).reshape(TREES, LEAVES).astype(np.int64)
