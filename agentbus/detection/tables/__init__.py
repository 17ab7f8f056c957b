"""Tables of readings as people save them: read as they are meant, or refused with the cause.

`Table` finds the header, the separator and the encoding; `Numbers` and `Times` read cells. What has two meanings is
decided by the rest of the file, by an option, or not at all.
"""

from __future__ import annotations

from ._number_cells import NOTHING, SHOWN, BadInput, Numbers, cleaned
from ._table_reader import SEPARATORS, Row, Table, encoding_of, marked_encoding
from ._time_cells import ORDERS, UNITS, Times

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
