"""Read tables in the many CSV variants that people and spreadsheets produce.

`Table` finds the header, the separator and the encoding. `Numbers` and `Times` parse the cells. An ambiguous cell is
resolved from the rest of the file or from an option. Otherwise it is rejected with an explanation.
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
