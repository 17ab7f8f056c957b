"""Mask the credentials in the error texts of a view. Ids and messages stay exact, because people act on them."""

from __future__ import annotations

from typing import Any, cast

from ..._text._secret_masking import mask_credentials

ERROR_FIELDS = frozenset({"error", "reason", "stack", "traceback", "text", "tree", "notices", "unseen", "unreadable"})
"""The fields whose strings can quote an error, at any depth."""


def with_masked_errors(value: Any, *, is_error: bool = False) -> Any:
    """Return a masked copy of a JSON value."""
    if isinstance(value, str):
        return mask_credentials(value) if is_error else value
    if isinstance(value, dict):
        fields = cast("dict[str, Any]", value).items()
        return {name: with_masked_errors(each, is_error=is_error or name in ERROR_FIELDS) for name, each in fields}
    if isinstance(value, list | tuple):
        return [with_masked_errors(each, is_error=is_error) for each in cast("list[Any]", value)]
    return value
