"""All rows."""

from . import checkpoint_rows

ROWS = (*checkpoint_rows.ROWS,)
