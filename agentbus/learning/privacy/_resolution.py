"""Choose the precision of secure aggregation, and check that a sum is as exact as the model's arrays. No I/O.

The coordinator knows the largest rounding error of a sum, although it sees no single update. If that error could change
a new weight by more than the machine epsilon of its type, the round fails. A weight near zero cannot be distinguished
from one that was rounded to zero, so the tolerance stops shrinking below `TINY`.
"""

from __future__ import annotations

import numpy as np

from ...errors import ConfigurationError
from .._weight_layout import ArrayKind, ModelLayout
from .._weight_serialization import Vector

TINY = 1e-6
"""Smaller values have the same tolerance as this value."""
SINGLE, DOUBLE, SMALL_MODEL = 48, 96, 160
"""The precision of a sum in bits: for float32, for float64, and for a model whose size does not matter."""
FEW = 256
"""The most weights of a small model. Such a model often holds unscaled statistics of very different sizes."""


def precision_for(layout: ModelLayout, size: int) -> int:
    """Return the bits that the sum of a model's trained arrays needs. The model has `size` shared weights."""
    if size <= FEW:
        return SMALL_MODEL
    trained = [place for place in layout.shared if layout.kinds[place] is ArrayKind.TRAINED]
    return DOUBLE if any(_float_type(layout, place).bits > 32 for place in trained) else SINGLE


def check_resolution(layout: ModelLayout, vector: Vector, error: Vector | float) -> None:
    """Raise `ConfigurationError` if the rounding `error` is too large for one of the new weights in `vector`."""
    errors = layout.split(np.broadcast_to(error, vector.shape))
    for place, values in layout.split(vector).items():
        tolerance = float(_float_type(layout, place).eps) * np.maximum(np.abs(values), TINY)
        if (errors[place] > tolerance).any():
            name = layout.names[place] if layout.names else f"start[{place}]"
            raise ConfigurationError(
                f"secure aggregation cannot compute the small values of {name} exactly, because other changes in the "
                "round are too large. Scale the values to similar sizes, or use float64 arrays"
            )


def _float_type(layout: ModelLayout, place: int) -> np.finfo[np.floating]:
    return np.finfo(np.result_type(layout.forms[place].dtype, np.float32))
