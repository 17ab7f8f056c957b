"""Convert the messages of gossip learning to protobuf and back. Received bytes are not trusted."""

from __future__ import annotations

from hashlib import blake2b
from math import isfinite

import numpy as np

from ...wire.v1.gossip_learning_pb2 import (
    ArrayChunk,
    GossipIdentity,
    LearnerState,
    LearnerStateQuery,
    ModelOrigin,
    ModelShare,
)
from .._model import NOT_FINITE, REFUSED, WRONG_SHAPE
from .._weight_serialization import Forms, Vector
from ._push_sum import PushSumShare

__all__ = [
    "ArrayChunk",
    "GossipIdentity",
    "LearnerState",
    "LearnerStateQuery",
    "ModelOrigin",
    "ModelShare",
    "from_share",
    "from_vector",
    "run_id",
    "short_hash",
    "to_model",
    "to_share",
    "to_vector",
]

MOST_MASS = 1e6
"""An upper bound for a valid mass, above the total mass of all learners."""


def run_id(federation: str, rounds: int, forms: Forms) -> int:
    """Return a number that is equal for all learners that can train together."""
    return short_hash(repr((federation, rounds, [(form.dtype, form.shape) for form in forms])))


def short_hash(text: str) -> int:
    """Return a 64-bit hash of a string."""
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "little")


def from_vector(vector: Vector) -> bytes:
    """Encode a vector as little-endian bytes."""
    return vector.astype(vector.dtype.newbyteorder("<"), copy=False).tobytes()


def to_vector(data: bytes, like: Vector) -> Vector:
    """Decode a read-only vector. Raises `ValueError` unless it has the size of `like`."""
    if len(data) != like.nbytes:
        raise ValueError(WRONG_SHAPE)
    return np.frombuffer(data, like.dtype.newbyteorder("<")).astype(like.dtype, copy=False)


def to_model(data: bytes, like: Vector) -> Vector:
    """Decode a vector of finite numbers. Raises `ValueError` with the outcome for `Done.left_out`."""
    model = to_vector(data, like)
    if not np.isfinite(model).all():
        raise ValueError(NOT_FINITE)
    return model


def from_share(run: int, share: PushSumShare, origin: ModelOrigin) -> ModelShare:
    """Encode a share."""
    return ModelShare(run=run, round=share.number, mass=share.mass, model=from_vector(share.model), origin=origin)


def to_share(message: ModelShare, like: Vector, data: bytes | None = None) -> PushSumShare:
    """Decode a share, with `data` in place of its model if given. Raises `ValueError` with the outcome."""
    if not (isfinite(message.mass) and 0.0 < message.mass <= MOST_MASS):
        raise ValueError(REFUSED)
    return PushSumShare(message.round, message.mass, to_vector(message.model if data is None else data, like))
