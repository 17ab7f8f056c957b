"""Convert the weights of a model, a list of numpy arrays, to bytes or to a single vector and back. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from ..errors import ConfigurationError

type Array = NDArray[Any]
type Weights = Sequence[Array]
"""The arrays of a model, in an order that all learners share."""
type Vector = NDArray[np.floating[Any]]
"""All weights in one flat array: float64 if any array needs that precision, otherwise float32."""

type Bytes = bytes | bytearray | memoryview

NUMBERS = frozenset(["b1", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f2", "f4", "f8", "c8", "c16"])
"""The dtypes that can be averaged, without their byte order. Other packages add dtypes that cannot."""


class Form(NamedTuple):
    """The type and shape of an array.

    Attributes:
        dtype: numpy's type string, including the byte order, such as ``<f4``.
        shape: its dimensions.
    """

    dtype: str
    shape: tuple[int, ...]


type Forms = tuple[Form, ...]


def arrays(value: object, what: str) -> list[Array]:
    """Return `value` as a list of arrays. Raises `ConfigurationError` unless it is a list of numeric arrays.

    Args:
        what: the value's name, for the error.
    """
    several = cast("Sequence[Any]", value) if isinstance(value, list | tuple) else ()
    if not several:
        text = "an empty one" if isinstance(value, list | tuple) else f"{type(value).__name__}"
        raise ConfigurationError(f"{what}: use a list of numpy arrays, not {text}")
    found: list[Array] = []
    for number, each in enumerate(several):
        array: Array = np.asarray(each)
        if array.dtype.str[1:] not in NUMBERS:
            raise ConfigurationError(
                f"{what}[{number}]: use an array of numbers of numpy's types up to float64 or complex128, not of "
                f"{array.dtype}: array.astype('f4') converts numbers"
            )
        found.append(array)
    return found


def forms(weights: Weights) -> Forms:
    """Return the type and shape of each array, in the little-endian byte order of the wire."""
    return tuple(Form(each.dtype.newbyteorder("<").str, each.shape) for each in weights)


def pack(weights: Weights) -> bytes:
    """Return the numbers of all arrays as bytes, without types and shapes."""
    return bytes(packed(weights))


def packed(weights: Weights) -> memoryview:
    """Like `pack`, but several times faster, because numpy allocates the memory in huge pages."""
    whole = room(sum(each.nbytes for each in weights))
    at = 0
    for each in weights:
        numbers = np.ascontiguousarray(each, each.dtype.newbyteorder("<"))
        if each.size:
            whole[at : at + each.nbytes] = numbers.data.cast("B")
        at += each.nbytes
    return whole


def room(size: int) -> memoryview:
    """Allocate `size` bytes of uninitialized memory."""
    return np.empty(size, np.uint8).data


def unpack(of: Forms, data: Bytes) -> list[Array]:
    """Return read-only arrays of these forms that share the memory of `data`. Raises `ValueError`."""
    found: list[Array] = []
    at = 0
    for dtype, shape in of:
        kind, count = np.dtype(dtype), prod(shape)
        if kind.str[1:] not in NUMBERS or min(shape, default=0) < 0:
            raise ValueError(f"an array of {dtype} {shape}")
        found.append(np.frombuffer(data, kind, count, at).reshape(shape))
        at += count * kind.itemsize
    if at != len(data):
        raise ValueError(f"{len(data)} bytes for arrays of {at}")
    return found


def flat(weights: Weights) -> Vector:
    """Join all weights into one vector. A complex number takes two places, for its real and imaginary parts."""
    if not weights:
        return np.zeros(0, np.float32)
    kind = np.float64 if any(_is_wide(each.dtype) for each in weights) else np.float32
    rows = [_row(each).astype(kind, copy=False) for each in weights]
    return rows[0] if len(rows) == 1 else np.concatenate(rows)


def shaped(vector: Vector, like: Weights) -> list[Array]:
    """Split a vector into arrays with the types and shapes of `like`.

    Integers and booleans are rounded, and stay within the limits of their types.
    """
    found: list[Array] = []
    at = 0
    for each in like:
        size = each.size * (1 + (each.dtype.kind == "c"))
        part: Array = vector[at : at + size]
        if each.dtype.kind == "c":
            part = part[::2] + 1j * part[1::2]
        elif each.dtype.kind != "f":
            part = np.clip(np.rint(part), *_limits(each.dtype))
        found.append(part.reshape(each.shape).astype(each.dtype))
        at += size
    return found


def fault(weights: Weights, like: Forms) -> str:
    """Check weights against the expected forms. Return ``"wrong shape"``, ``"not finite"`` or an empty string."""
    have = [(each.shape, each.dtype.kind == "c") for each in weights]
    if have != [(shape, "c" in dtype) for dtype, shape in like]:  # a complex number is two numbers
        return "wrong shape"
    if any(each.dtype.kind in "fc" and not np.isfinite(each).all() for each in weights):
        return "not finite"
    return ""


def _is_wide(dtype: np.dtype[Any]) -> bool:
    """Whether float32 can't hold these numbers."""
    return dtype.itemsize > {"i": 2, "u": 2, "c": 8}.get(dtype.kind, 4)


def _row(array: Array) -> Array:
    row: Any = array.reshape(-1)
    return np.stack((row.real, row.imag), 1).reshape(-1) if row.dtype.kind == "c" else row


def _limits(dtype: np.dtype[Any]) -> tuple[int, int]:
    if dtype.kind == "b":
        return 0, 1
    limits = np.iinfo(dtype)
    return limits.min, limits.max
