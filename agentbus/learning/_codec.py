"""Messages between a coordinator and its learners: values to protobuf and back."""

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
from ._weights import Array, Bytes, Form, Forms, Weights, forms, unpack
from .privacy._policy import OfferedPrivacy

__all__ = [
    "DESCRIBE",
    "EVALUATE",
    "FIT",
    "Freight",
    "FreightRequest",
    "HIDE",
    "LearnReply",
    "LearnRequest",
    "LearnerHere",
    "LearnersQuery",
    "ModelWeights",
    "PREPARE",
    "RECALL",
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
    """The message of some weights, without their numbers."""
    return ModelWeights(forms=[ArrayForm(dtype=dtype, shape=shape) for dtype, shape in forms(weights)])


def to_weights(message: ModelWeights, data: Bytes) -> list[Array]:
    """The weights of a message and their numbers, which they share. Raises `ValueError`."""
    try:
        of: Forms = tuple(Form(each.dtype, tuple(each.shape)) for each in message.forms)
        return unpack(of, data)
    except (TypeError, OverflowError, MemoryError) as error:  # a type that numpy does not know, a shape without end
        raise ValueError(str(error)) from None


def from_plan(values: Mapping[str, Any]) -> str:
    """What a user tells the learners, as text. Raises `ConfigurationError` for what can't travel."""
    try:
        text = json.dumps(dict(values), default=_plain)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(
            f"rounds(...): the learners can be told numbers, texts, lists and dictionaries: {error}"
        ) from None
    return text


def to_plan(text: str) -> dict[str, Any]:
    """What a user tells the learners. Raises `ValueError`."""
    values = json.loads(text or "{}")
    if not isinstance(values, dict):
        raise ValueError("a plan that is no dictionary")
    return cast("dict[str, Any]", values)


def _plain(value: object) -> object:
    """Numbers of numpy as Python's."""
    item = getattr(value, "tolist", None)
    if item is None:
        raise TypeError(f"not a {type(value).__name__}")
    return item()
