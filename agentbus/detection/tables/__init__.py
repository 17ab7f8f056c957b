"""The released path of `agentbus.tables`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from ..._moved import released_name
from ...tables import (
    NOTHING,
    ORDERS,
    SEPARATORS,
    SHOWN,
    UNITS,
    BadInput,
    Numbers,
    Row,
    Table,
    Times,
    cleaned,
    encoding_of,
    marked_encoding,
)

__all__ = [
    "NOTHING",
    "ORDERS",
    "SEPARATORS",
    "SHOWN",
    "UNITS",
    "BadInput",
    "Numbers",
    "Row",
    "Table",
    "Times",
    "cleaned",
    "encoding_of",
    "marked_encoding",
]

if not TYPE_CHECKING:
    __getattr__ = partial(released_name, __name__)
