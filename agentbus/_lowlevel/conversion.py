"""The converter behind `from_dict`, for capabilities that build messages from JSON."""

from __future__ import annotations

from ..declared._descriptor_compatibility import OWN_JSON_FORM, is_wrapper
from ..declared._dict_conversion import MessageBuilder
from ..declared._scalar_conversion import FLOAT_MAX, unexpected

__all__ = ["FLOAT_MAX", "OWN_JSON_FORM", "MessageBuilder", "is_wrapper", "unexpected"]
