"""Choose the columns of a user's table that the demos score, and read their numbers. This module does no I/O."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from agentbus.tables import BadInput, Numbers, Table, cleaned
from agentbus.tables._number_cells import readings
from agentbus.tables._table_reader import Row

from ._half_space_trees import Floats

DETECT_COLUMNS = ("timestamp", "value")
"""The columns that ``agentbus detect`` reads by default."""
TIME_NAMES = frozenset(("time", "date", "datetime", "t", "ts", "epoch"))
"""A column with such a name holds times if its numbers never fall. Otherwise it may hold durations."""
LARGEST = 1e150
"""Larger values are clipped, as in the detectors, so that the width of a range stays finite."""


def read_columns(
    table: Table, rows: Sequence[Row], places: Sequence[int], *, chosen: bool, decimal: str
) -> dict[int, Floats]:
    """Return the values of the columns to score, by their index. A missing reading is NaN.

    Args:
        places: the indices of the candidate columns.
        chosen: whether the user has named these columns. If not, times, text and empty columns are left out.
        decimal: the decimal mark, if the user has named it.

    Raises:
        BadInput: a column of numbers has an invalid cell, or no column remains.
    """
    names = [name.casefold() for name in table.header]
    if "timestamp" in names:
        _refuse_totals(table, rows, names.index("timestamp"))
    if not chosen:
        places = [place for place in places if names[place] not in ("", "timestamp")]
        places = [place for place in places if any(_is_numeric(row.cells[place]) for row in rows)]
    numbers = Numbers(table.separator if len(names) > 1 else "", decimal)  # One heading shows no separator.
    numbers.learn(row.cells[place] for row in rows for place in places)
    columns: dict[int, Floats] = {}
    for place in places:
        try:
            values = _read_column(table, rows, place, numbers)
        except BadInput:
            if chosen or names[place] == "value" or not set(DETECT_COLUMNS) <= set(names):
                raise
            continue  # `agentbus detect` accepts anything in the other columns.
        if chosen or names[place] not in TIME_NAMES or any(later < value for value, later in pairwise(values)):
            columns[place] = values
    if not columns:
        raise BadInput(f"{table.name}: no column holds plain numbers to score. Remove units and symbols from the cells")
    return columns


def fill_gaps(values: Floats) -> Floats:
    """Replace each NaN with the previous reading, or at the start with the first reading."""
    present = ~np.isnan(values)
    return values[present][np.maximum(0, np.cumsum(present) - 1)]


def _refuse_totals(table: Table, rows: Sequence[Row], time_place: int) -> None:
    for line, cells in rows:
        if not any(map(str.isdigit, cells[time_place])):
            raise BadInput(f"{table.name}, line {line}: the row has no timestamp. Remove rows with totals or notes")


def _is_numeric(cell: str) -> bool:
    """Return whether a cell is a number with either decimal mark."""
    return bool(readings(cleaned(cell)))


def _read_column(table: Table, rows: Sequence[Row], place: int, numbers: Numbers) -> Floats:
    values: list[float] = []
    for line, cells in rows:
        try:
            values.append(numbers.read(cells[place])[0])
        except ValueError as error:
            raise BadInput(f"{table.name}, line {line}: column {table.header[place]!r} {error}") from None
    if all(map(math.isnan, values)):
        raise BadInput(f"{table.name}: column {table.header[place]!r} has no number")
    return np.clip(np.array(values), -LARGEST, LARGEST)
