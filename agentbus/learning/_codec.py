"""Convert the messages between a coordinator and its learners to protobuf and back."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, cast

from ..errors import ConfigurationError
from ..wire.v1.learning_pb2 import (
    LEARN_KIND_DESCRIBE,
    LEARN_KIND_EVALUATE,
    LEARN_KIND_FIT,
    LEARN_KIND_HIDE,
    LEARN_KIND_PREPARE,
    LEARN_KIND_RECALL,
    ArrayForm,
    Freight,
    FreightRequest,
    LearnerHere,
    LearnersQuery,
    LearnReply,
    LearnRequest,
    ModelWeights,
    PrivacyOffer,
)
from ._weight_serialization import Array, Bytes, Form, Forms, Weights, forms, unpack
from .privacy._privacy_requirements import OfferedPrivacy

__all__ = [
    "DESCRIBE",
    "EVALUATE",
    "FIT",
    "HIDE",
    "PREPARE",
    "RECALL",
    "Freight",
    "FreightRequest",
    "LearnReply",
    "LearnRequest",
    "LearnerHere",
    "LearnersQuery",
    "ModelWeights",
    "from_offer",
    "from_plan",
    "from_weights",
    "to_offer",
    "to_plan",
    "to_weights",
]

FIT, EVALUATE, HIDE = LEARN_KIND_FIT, LEARN_KIND_EVALUATE, LEARN_KIND_HIDE
PREPARE, DESCRIBE, RECALL = LEARN_KIND_PREPARE, LEARN_KIND_DESCRIBE, LEARN_KIND_RECALL


def from_offer(offer: OfferedPrivacy) -> PrivacyOffer:
    """Encode the privacy that a coordinator offers."""
    return PrivacyOffer(scheme=offer.scheme, threshold=offer.threshold, sigma=offer.sigma, clip=offer.clip)


def to_offer(message: PrivacyOffer) -> OfferedPrivacy:
    """Decode the privacy that a coordinator offers."""
    return OfferedPrivacy(message.scheme, message.threshold, message.sigma, message.clip)


def from_weights(weights: Weights) -> ModelWeights:
    """Encode the types and shapes of the weights, without their numbers."""
    return ModelWeights(forms=[ArrayForm(dtype=dtype, shape=shape) for dtype, shape in forms(weights)])


def to_weights(message: ModelWeights, data: Bytes) -> list[Array]:
    """Decode weights into arrays that share the memory of `data`. Raises `ValueError`."""
    try:
        of: Forms = tuple(Form(each.dtype, tuple(each.shape)) for each in message.forms)
        return unpack(of, data)
    except (TypeError, OverflowError, MemoryError) as error:  # an unknown dtype, or a huge shape
        raise ValueError(str(error)) from None


def from_plan(values: Mapping[str, Any]) -> str:
    """Encode a plan as JSON. Raises `ConfigurationError` for a value that JSON cannot hold."""
    try:
        text = json.dumps(dict(values), default=_plain)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(
            f"rounds(...): cannot send the plan ({error}). Use numbers, strings, lists and dictionaries."
        ) from None
    return text


def to_plan(text: str) -> dict[str, Any]:
    """Decode a plan. Raises `ValueError` unless the text is a JSON object."""
    values = json.loads(text or "{}")
    if not isinstance(values, dict):
        raise ValueError("the plan is not a dictionary")
    return cast("dict[str, Any]", values)


def _plain(value: object) -> object:
    """Convert numpy numbers and arrays to Python numbers and lists."""
    item = getattr(value, "tolist", None)
    if item is None:
        raise TypeError(f"not a {type(value).__name__}")
    return item()
