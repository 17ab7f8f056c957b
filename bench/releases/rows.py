"""All rows."""

from . import checkpoint_rows, entity_rows

ROWS = (*checkpoint_rows.ROWS, *entity_rows.ROWS)
