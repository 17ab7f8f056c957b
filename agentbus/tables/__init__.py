"""Read tables in the many CSV variants that people and spreadsheets produce.

`as_text` decodes a file, and `Table` finds its header and its separator. `Numbers` parses numeric cells. An
ambiguous cell is resolved from the rest of the file or from an option. Otherwise it is rejected with an explanation.
"""

from __future__ import annotations

from ._number_cells import BadInput, Numbers, cleaned
from ._table_reader import Table, as_text

__all__ = ["BadInput", "Numbers", "Table", "as_text", "cleaned"]
