"""Reads and checks an owner's table or list. The errors name lines and cells, and are for the owner alone.

Each cell is read without regard to other rows. If the decimal mark were inferred from the table, one person's row could
change the values of all other rows, and the noise would not hide that person.
"""

from __future__ import annotations

import csv
import io
import os
import re
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from functools import lru_cache, partial
from typing import TextIO

from ..tables import NOTHING, SHOWN, BadInput, Row, Table, cleaned, encoding_of
from ..tables._table_reader import MAX_LINE
from ._questions import NUMBER, Cells
from ._terms import CategoryColumn, NumericColumn, Terms, folded

_GROUPED = {
    mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}(?P<group>[{other}' ])(?:\d{{2,3}}(?P=group))*\d{{3}}(?:[{mark}]\d*)?")
    for mark, other in (".,", ",.")
}
"""Matches a number with thousands separators, by its decimal mark."""
_ROUNDED = re.compile(r"\d(?:[.,]\d+)?[eE]\+\d\d")
_WITH_ZERO = re.compile(r"(-?\d+)[.,]0+")
"""Matches a whole number that a program has saved with decimals."""
_INVISIBLE = re.compile(r"[\s\u00ad\u200b-\u200f\u202a-\u202e\u2060\ufeff]+")
_SUMMARIES = frozenset(("total", "totals", "subtotal", "grandtotal", "sum", "summe", "average"))
_TYPOGRAPHIC = str.maketrans("\u2212\u2019", "-'")

CellReader = Callable[[str], tuple[int | None, str]]
"""Returns what is stored for a cell, and the cell's text in the clean CSV. Raises `ValueError`."""


@dataclass(frozen=True, slots=True)
class PrivateTable:
    """A table in memory.

    Attributes:
        rows: The number of people.
        cells: The columns of the terms.
        clean: All columns as UTF-8 with commas. It is empty unless the terms allow programs.
        warnings: What the owner should know about cells that are left out.
    """

    rows: int
    cells: Cells
    clean: bytes
    warnings: list[str]


def comparable(entry: str) -> str:
    """Return an identifier without spaces, invisible characters and letter case."""
    return _INVISIBLE.sub("", cleaned(entry)).casefold()


def read_table(path: str | os.PathLike[str], terms: Terms) -> PrivateTable:
    """Read a table under its terms. Raises `BadInput`."""
    columns = terms.columns
    cells: dict[str, list[int | None]] = {name: [] for name in columns}
    people: dict[str, int] = {}
    unknown = Counter[str]()
    clean = io.StringIO()
    writer = csv.writer(clean, lineterminator="\n")
    with _opened(path, [terms.person, *(column.name for column in columns.values())]) as table:
        person = table.place(terms.person)
        readers = [(name, table.place(each.name), _reader(each, terms.decimal)) for name, each in columns.items()]
        names = {person: terms.person} | {place: columns[name].name for name, place, _ in readers}
        header = {place: name for place, cell in enumerate(table.header) if (name := names.get(place, cell))}
        writer.writerow(header.values())
        for row in table.rows():
            _add_person(people, row, person, table)
            texts = list(row.cells)
            _check_quotes(row, table)
            for name, place, read in readers:
                try:
                    cell, texts[place] = read(row.cells[place])
                except ValueError as error:
                    found = f"{columns[name].name} is {row.cells[place][:SHOWN]!r}"
                    raise BadInput(f"{table.name}, line {row.line}: {found}, {error}") from None
                cells[name].append(cell)
                unknown[name] += cell is None and bool(texts[place])
            if terms.approvers:
                writer.writerow([texts[place].strip() for place in header])
    warnings = [
        f"column {name!r} has unknown categories in {count} of its cells" for name, count in unknown.items() if count
    ]
    warnings += [f"column {name!r} has no values" for name in columns if cells[name].count(None) == len(people)]
    return PrivateTable(len(people), cells, clean.getvalue().encode() if terms.approvers else b"", warnings)


def read_entries(path: str | os.PathLike[str], column: str) -> list[str]:
    """Return the cells of one column that are not empty. Raises `BadInput`."""
    entries: list[str] = []
    with _opened(path, [column]) as table:
        place = table.place(column)
        for row in table.rows():
            _check_quotes(row, table)
            entry = cleaned(row.cells[place])
            if _ROUNDED.fullmatch(entry):
                raise BadInput(
                    f"{table.name}, line {row.line}: {column} is {entry!r}, which a spreadsheet has rounded. Export "
                    "the column again as text"
                )
            if entry and folded(entry) != folded(table.header[place]):  # joined files repeat their header
                entries.append(entry)
    if entries and all(map(_WITH_ZERO.fullmatch, entries)):
        raise BadInput(f"{path}: {column} has whole numbers with decimals, such as {entries[0]!r}. Export it as text")
    *others, last = entries or [""]
    if comparable(last).rstrip(":") in _SUMMARIES and others and not any(map(str.isalpha, others)):
        raise BadInput(f"{path}: the last {column} is {last!r}, which looks like a summary of other rows. Delete it")
    return entries


@contextmanager
def _opened(path: str | os.PathLike[str], wanted: Sequence[str]) -> Generator[Table]:
    try:
        with open(path, "rb") as file:
            encoding = encoding_of(file)
            file.seek(0)
            guessed = encoding == "cp1252"
            with io.TextIOWrapper(file, "latin-1" if guessed else encoding, newline="") as text:
                yield Table(_decoded_lines(text) if guessed else text, os.fspath(path), wanted)
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror or error}") from None


def _decoded_lines(latin: TextIO) -> Iterator[str]:
    """Decode each line on its own, so that one row in Windows-1252 does not change how rows in UTF-8 are read."""
    for line in iter(partial(latin.readline, MAX_LINE + 1), ""):
        raw = line.encode("latin-1")
        try:
            yield raw.decode()
        except UnicodeDecodeError:
            yield raw.decode("cp1252")


def _add_person(people: dict[str, int], row: Row, place: int, table: Table) -> None:
    person, column = comparable(row.cells[place]), table.header[place]
    if whole := _WITH_ZERO.fullmatch(person):  # Joined files may spell one person as 17 and as 17.0.
        person = whole[1]
    if not person:
        problem = f"{column} is empty. Name the person, or delete the row"
    elif person == comparable(column):
        problem = "the header is repeated. Delete this row"
    elif person.rstrip(":") in _SUMMARIES:
        problem = f"{column} is {row.cells[place]!r}, which looks like a summary of other rows. Delete this row"
    elif (first := people.setdefault(person, row.line)) != row.line:
        problem = f"{column} {row.cells[place][:SHOWN]!r} is also in line {first}. Give each person only one row"
    else:
        return
    raise BadInput(f"{table.name}, line {row.line}: {problem}")


def _check_quotes(row: Row, table: Table) -> None:
    """Refuse a cell that contains other rows, because two stray quotation marks would hide all people between them."""
    separators = len(table.header) - 1
    for cell in row.cells:
        if "\n" in cell and separators:
            lines = cell.split("\n")
            first, *whole, last = (line.count(table.separator) for line in lines)
            if set(whole) == {separators} and first + last == separators:
                raise BadInput(
                    f"{table.name}, line {row.line - len(lines) + 1}: a quoted cell seems to contain the rows up to "
                    f"line {row.line}. Remove the stray quotation marks, or the line breaks in the cell"
                )


def _reader(column: NumericColumn | CategoryColumn, mark: str) -> CellReader:
    if isinstance(column, NumericColumn):
        return lru_cache(1 << 14)(partial(_numeric_cell, column, mark))
    known = {
        folded(category): (index, category) for index, category in enumerate(sorted(column.categories, key=folded))
    }

    def read(text: str) -> tuple[int | None, str]:
        key = folded(text)
        if key not in known and (whole := _WITH_ZERO.fullmatch(key)):
            key = whole[1]
        return known.get(key) or (None, "" if key in NOTHING else text)

    return read


def _numeric_cell(column: NumericColumn, mark: str, text: str) -> tuple[int | None, str]:
    cell = cleaned(text).translate(_TYPOGRAPHIC)
    if cell.casefold() in NOTHING:
        return None, ""
    readings = {number for each in mark or ".," if (number := _number(cell, each)) is not None}
    if not readings:
        kind = f"a number with the decimal mark {mark!r}" if mark else "a number"
        raise ValueError(f"which is not {kind}. Correct the cell, or leave it empty")
    if len(readings) > 1:
        raise ValueError(
            f'which may be {min(readings)} or {max(readings)}. Add decimal = "." or decimal = "," to the terms'
        )
    (number,) = readings
    steps = column.steps(number)
    if steps.denominator > 1 and not column.rounds:
        raise ValueError("which has decimals. Name the column's step in the terms, such as step = 0.1")
    whole, point, fraction = f"{number:f}".partition(".")
    return max(column.low, min(column.high, round(steps))), whole + (point + fraction).rstrip("0").rstrip(".")


def _number(cell: str, mark: str) -> Decimal | None:
    """Read a cell with the given decimal mark, or return None if the cell cannot be read in that way."""
    if grouped := _GROUPED[mark].fullmatch(cell):
        cell = cell.replace(grouped["group"], "")
    if mark == "," and "." in cell:
        return None
    cell = cell.replace(mark, ".")
    return Decimal(cell) if NUMBER.fullmatch(cell) else None
