"""Prints the table and its counts as `entries` records them. `test_table` checks that the cells have these outcomes."""

import sys
from collections import Counter

from .columns import PROMISES
from .kinds import ROWS, direct
from .middleware_columns import PROMISE
from .middleware_kinds import FURTHER_KINDS
from .table import ALL_COLUMNS, CELLS

MEANINGS = {"ok": "right", "inh": "inherent"}


def mark_of(cell):
    return "ok" if cell.entry is None else "inh"


def table_lines():
    marks = {(cell.row, cell.column.name): mark_of(cell) for cell in CELLS}
    rows = ROWS + direct(*FURTHER_KINDS)
    width = max(len(row.name) for row in rows) + 2
    for position, column in enumerate(ALL_COLUMNS):
        yield " " * width + "|   " * position + f"{column.name}: {PROMISES.get(column.promise, PROMISE)}"
    for row in rows:
        yield row.name.ljust(width) + "".join(marks.get((row, column.name), "-").ljust(4) for column in ALL_COLUMNS)


def count_lines():
    counts = Counter(map(mark_of, CELLS))
    yield f"{len(CELLS):4} cells, each with and without signed messages"
    for mark, meaning in MEANINGS.items():
        yield f"{counts[mark]:4} {meaning} ({mark})"


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in (*table_lines(), "", *count_lines()))
