"""Reads and checks an owner's table or list. The errors name lines and cells, and are for the owner alone.

Each cell is read without regard to other rows. If the decimal mark were inferred from the table, one person's row could
change the values of all other rows, and the noise would not hide that person.
"""

from __future__ import annotations

import csv
import io
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from functools import lru_cache, partial
from math import floor
from typing import NamedTuple

from ..tables._number_cells import SHOWN, TYPOGRAPHIC, BadInput, cleaned, readings
from ..tables._table_reader import MissingColumn, Row, Table
from ._csv_file import EXAMPLES, MARKERS, CellCounts, CsvFile, CsvFormat, Summary, folded, opened
from ._questions import NUMBER, Cells
from ._terms import CategoryColumn, Column, NumericColumn, Terms

_ROUNDED = re.compile(r"\d(?:[.,]\d+)?[eE]\+\d\d")
_WITH_ZERO = re.compile(r"(-?\d+)[.,]0+")
"""Matches a whole number that a program has saved with decimals."""
_INVISIBLE = re.compile(r"[\s\u00ad\u200b-\u200f\u202a-\u202e\u2060\ufeff]+")
_SUMMARY = re.compile(r"(?:(?:grand|sub)?totals?|sum|summe|gesamt(?:summe)?|average)(?:\(.*\))?:*")
"""Matches the label of a row that summarizes other rows, such as ``Total (n=3)``, in its comparable form."""
_DECORATED = re.compile(r"""(?:'|=")?(?:0(?=\d))*+(\d[\d.,']*)"?""")
"""Matches a number with leading zeros, thousands separators or a spreadsheet's marks for text."""
_THOUSANDS = re.compile(r"[.,'](?=\d{3}(?!\d))")
_SUSPICIOUS = {
    "are whole numbers with decimals, such as 1.0": _WITH_ZERO,
    "look like numbers with thousands separators": re.compile(r"[1-9]\d{0,2}([.,'])\d{3}(?:\1\d{3})*"),
    "start with ' or =, which spreadsheets use to mark text": re.compile("'[^']+|=\".*\""),
    "look like numbers that a spreadsheet has rounded": _ROUNDED,
    "are errors of a spreadsheet": re.compile(r"#[a-z/0]+[!?]|#{3,}", re.IGNORECASE),
    "have control characters": re.compile(r"[^\x00-\x08\x0e-\x1b]*[\x00-\x08\x0e-\x1b].*", re.DOTALL),
}
_KEEP_WORDS = "If such a word is a real value, add an empty string to `missing` to turn off the default markers"
_WITHOUT_IDS = "If the table has no ids and each row is a different person, replace `person` with row_is_person = true"
_SET_DECIMAL = 'Add decimal = "." or decimal = "," to the terms'


class Cell(NamedTuple):
    """What is stored for a cell, and the cell's text in the clean CSV, which is empty for a missing value."""

    value: int | None
    text: str
    out_of_bounds: bool = False


_MISSING = Cell(None, "")


@dataclass(frozen=True, slots=True)
class PrivateTable:
    """A table in memory.

    Attributes:
        cells: The columns of the terms.
        clean: All columns as UTF-8 with commas. It is empty unless the terms allow programs.
    """

    cells: Cells
    clean: bytes
    summary: Summary


def comparable(entry: str) -> str:
    """Return an identifier without spaces, invisible characters and letter case."""
    return _INVISIBLE.sub("", cleaned(entry)).casefold()


def read_table(path: str | os.PathLike[str], terms: Terms) -> PrivateTable:
    """Read a table under its terms. Raises `BadInput`."""
    columns = terms.columns
    cells: dict[str, list[int | None]] = {name: [] for name in columns}
    counts = {name: CellCounts() for name in columns}
    keys: list[tuple[int, str]] = []  # the index and the person of each example
    clean = io.StringIO()
    writer = csv.writer(clean, lineterminator="\n")
    wanted = [name for name in (terms.person, *(column.name for column in columns.values())) if name]
    with opened(path, wanted or None, terms.csv_format) as file:
        table = _table_with_ids(file, terms.person, 'write person = "1" in the terms', _WITHOUT_IDS)
        summary = file.summary
        if terms.row_is_person and terms.decimal == "," and len(table.header) == 1:
            table.separator = ";"  # A single heading does not show the separator.
        people = _RowsAsPeople(table) if terms.row_is_person else _People(terms, table)
        readers = [(name, table.place(each.name), _reader(each, terms)) for name, each in columns.items()]
        names = {table.place(name): name for name in wanted}
        header = {place: name for place, cell in enumerate(table.header) if (name := names.get(place, cell))}
        writer.writerow(header.values())
        for row in file.rows():
            texts = list(row.cells)
            try:
                key = people.add(row)
                for name, place, read in readers:
                    cell = _read_cell(read, row, place, columns[name], counts[name])
                    cells[name].append(cell.value)
                    texts[place] = cell.text
            except ValueError as error:
                raise BadInput(f"{table.name}, line {row.line}: {error}") from None
            keys[EXAMPLES - 1 :] = [(summary.rows - 1, key)]
            if terms.approvers:
                writer.writerow([texts[place].strip() for place in header])
    if isinstance(people, _RowsAsPeople):
        people.check_last_row(table.name)
    else:
        people.check_spellings(table.name)
    for index, key in keys:
        values = (f"{each.name}={_shown(each, cells[name][index])}" for name, each in columns.items())
        summary.examples.append(", ".join([f"{terms.person or 'line'}={key}", *values]))
    summary.people = len(people)
    summary.columns = {columns[name].name: each for name, each in counts.items()}
    summary.warnings += [*people.doubts(), *_column_warnings(counts, summary.rows)]
    return PrivateTable(cells, clean.getvalue().encode() if terms.approvers else b"", summary)


def read_list(path: str | os.PathLike[str], column: str, settings: CsvFormat) -> tuple[list[str], Summary]:
    """Return the cells of one column that are not missing. Raises `BadInput`."""
    entries: list[str] = []
    counts, marked = CellCounts(), 0
    with opened(path, [column], settings) as file:
        place = _table_with_ids(file, column, 'pass --column 1 (column="1")').place(column)
        summary = file.summary
        heading = folded(file.table.header[place])
        for row in file.rows():
            entry = cleaned(row.cells[place])
            if _ROUNDED.fullmatch(entry):
                raise BadInput(
                    f"{file.name}, line {row.line}: {column} is {entry!r}, which a spreadsheet has rounded. Export "
                    "the column again as text"
                )
            if _is_missing(entry, settings.markers):
                counts.missing += 1
                marked += bool(entry) and folded(entry) not in (settings.missing or ())
            elif folded(entry) != heading:  # joined files repeat their header
                entries.append(entry)
        _check_entries(entries, f"{path}: ", column)
    keys = dict.fromkeys(map(comparable, entries))
    summary.people, summary.columns = len(keys), {column: counts}
    for key in keys:
        summary.show(key)
    if marked:
        summary.warnings.append(
            f"column {column!r} has a word such as NULL or NA in {marked:,} of its cells, which are left out. List "
            f"these words in `missing` to confirm that they are missing values. {_KEEP_WORDS}"
        )
    summary.warnings += entry_warnings(keys) if keys else ["the list has no entries"]
    return entries, summary


def read_any(path: str | os.PathLike[str], settings: CsvFormat) -> Summary:
    """Summarize a file whose use is not known. Each row counts as a person. Raises `BadInput`."""
    with opened(path, None, settings) as file:
        summary = file.summary
        counts = [CellCounts() for _ in file.table.header]
        for row in file.rows():
            for each, cell in zip(counts, row.cells, strict=True):
                each.missing += _is_missing(cell, settings.markers)
            summary.show(", ".join(map(comparable, row.cells)))
        summary.people = summary.rows
        summary.columns = {name: each for name, each in zip(file.table.header, counts, strict=True) if name}
    return summary


def entry_warnings(keys: Collection[str]) -> list[str]:
    """Warn of entries that an export seems to have changed. They stay, because 250.0 and 250 may be different codes."""
    counts = {text: sum(map(bool, map(pattern.fullmatch, keys))) for text, pattern in _SUSPICIOUS.items()}
    return [
        f"{count:,} of the entries {text}, and match only entries with the same spelling. Export the column as text"
        for text, count in counts.items()
        if count
    ]


def _table_with_ids(file: CsvFile, column: str, use_first: str, *remedies: str) -> Table:
    """Find the header. If it lacks the column with the ids, the error explains how to use a column without a name."""
    try:
        return file.table
    except BadInput as error:
        missing = error.__cause__
        if not (column and isinstance(missing, MissingColumn) and missing.column == column and any(missing.header)):
            raise
        if not missing.header[0]:
            remedy = "give it a heading" if "1" in missing.header else use_first  # A name goes before a position.
            remedies = (f"The first column has no name. If it has ids and not just row numbers, {remedy}", *remedies)
        raise BadInput(". ".join([str(error), *remedies])) from None


def _is_missing(cell: str, markers: Collection[str]) -> bool:
    return folded(cell) in markers or not comparable(cell)


def _check_entries(entries: list[str], where: str, column: str) -> None:
    if entries and all(map(_WITH_ZERO.fullmatch, entries)):
        raise BadInput(f"{where}{column} has whole numbers with decimals, such as {entries[0]!r}. Export it as text")
    *others, last = entries or [""]
    if _SUMMARY.fullmatch(comparable(last)) and others and not any(map(str.isalpha, others)):
        raise BadInput(f"{where}the last {column} is {last!r}, which looks like a summary of other rows. Delete it")


class _RowsAsPeople:
    """Counts the people of a table without ids, and checks for rows that are not people."""

    def __init__(self, table: Table) -> None:
        self._header = [folded(cell) for cell in table.header]
        self._count = 0
        self._summaries: list[int] = []  # the indexes of the rows that start with a word such as Total
        self._without_values: list[int] = []

    def __len__(self) -> int:
        return self._count

    def add(self, row: Row) -> str:
        """Return the row's line, which stands for the person. Raises `ValueError`."""
        repeats = all(folded(cell) == heading for cell, heading in zip(row.cells, self._header, strict=True))
        if repeats and not all(map(NUMBER.fullmatch, self._header)):  # Numbered headings may equal a real row.
            raise ValueError("the header is repeated. Delete this row")
        if all(_is_missing(cell, MARKERS) for cell in row.cells):
            self._without_values.append(row.line)
        if _SUMMARY.fullmatch(comparable(next(filter(None, row.cells), ""))):
            self._summaries.append(self._count)
        self._count += 1
        return str(row.line)

    def check_last_row(self, name: str) -> None:
        """Raise `BadInput` if only the last row starts with a word such as Total. In other rows, it is a value."""
        if self._summaries == [self._count - 1]:
            raise BadInput(
                f"{name}: the last row looks like a summary of other rows. Delete that row. If it describes a "
                "person, move it up instead"
            )

    def doubts(self) -> Iterator[str]:
        """Warn of rows that may not be people."""
        if lines := self._without_values:
            yield f"{len(lines):,} of the rows have only missing values, but count as people. Check line {lines[0]}"


class _People:
    """Checks that each row names a person, and that no person has more rows than the terms allow."""

    def __init__(self, terms: Terms, table: Table) -> None:
        self._place = table.place(terms.person)
        heading = table.header[self._place]
        self._column, self._heading = heading or f"column {self._place + 1}", comparable(heading)
        self._most, self._decimal = terms.rows_per_person, terms.decimal
        # A code such as 99 is meant for the other columns, and people are often numbered.
        self._markers = {marker for marker in terms.csv_format.markers if not _readings(marker, "")}
        self._listed = terms.csv_format.missing or ()
        self._lines: dict[str, list[int]] = {}  # the lines of each person's rows
        self._warnings: list[str] = []

    def __len__(self) -> int:
        return len(self._lines)

    def add(self, row: Row) -> str:
        """Return the person as it is compared. Raises `ValueError`."""
        cell, line = row.cells[self._place], row.line
        person, found = comparable(cell), f"{self._column} is {cell[:SHOWN]!r}"
        # Joined files may spell one person as 17 and as 17.0, but 17.000 may be seventeen thousand.
        if (whole := _WITH_ZERO.fullmatch(person)) and _readings(person, self._decimal) <= {Decimal(whole[1])}:
            person = whole[1]
        if not person:
            raise ValueError(f"{self._column} is empty. Name the person, or delete the row")
        if _is_missing(cell, self._markers):
            remedy = f"Name the person, or delete the row. {_KEEP_WORDS}"
            # With one row for each person, a single NA may well be somebody's initials, and a second NA is refused.
            if self._most > 1 or folded(cell) in self._listed:
                raise ValueError(f"{found}, which stands for a missing value. {remedy}")
            self._warnings.append(f"the person in line {line} is a word that stands for a missing value. {remedy}")
        if person == self._heading:
            raise ValueError("the header is repeated. Delete this row")
        if _SUMMARY.fullmatch(person):
            raise ValueError(f"{found}, which looks like a summary of other rows. Delete this row")
        lines = self._lines.setdefault(person, [])
        if lines and _ROUNDED.fullmatch(person):
            raise ValueError(
                f"{found}, as in line {lines[0]}. A spreadsheet has rounded this number, so different people may "
                "have the same id. Export the column again as text"
            )
        if len(lines) == self._most:
            raise ValueError(
                f"{self._column} {cell[:SHOWN]!r} is also in line {lines[0]}, and has more rows than the "
                f"{self._most:,} that the terms allow. Delete rows of this person, or raise `rows_per_person`"
            )
        lines.append(line)
        return person

    def doubts(self) -> Iterator[str]:
        """Warn of rows that may not be people."""
        yield from self._warnings

    def check_spellings(self, name: str) -> None:
        """Raise `BadInput` if two ids may be one person, whom the noise would then not hide."""
        first: dict[str, int] = {}
        pairs: list[tuple[int, int]] = []
        for person, (line, *_) in self._lines.items():
            if (number := _DECORATED.fullmatch(person)) and (
                other := first.setdefault(_THOUSANDS.sub("", number[1]), line)
            ) != line:
                pairs.append((other, line))
        if pairs:
            raise BadInput(
                f"{name}: {len(pairs):,} of the person ids differ from another id only in leading zeros, separators or "
                f"quotation marks, as in the lines {pairs[0][0]} and {pairs[0][1]}. Use one spelling for each person. "
                "If these are different people, put a letter before each id"
            )
        for whole in () if self._decimal else filter(None, map(_WITH_ZERO.fullmatch, self._lines)):
            if whole[1] in self._lines:
                raise BadInput(
                    f"{name}: the ids in the lines {self._lines[whole[1]][0]} and {self._lines[whole[0]][0]} are equal "
                    f"if the three zeros are decimals. {_SET_DECIMAL}"
                )


def _read_cell(read: Callable[[str], Cell], row: Row, place: int, column: Column, counts: CellCounts) -> Cell:
    try:
        cell = read(row.cells[place])
    except ValueError as error:
        raise ValueError(f"{column.name} is {row.cells[place][:SHOWN]!r}, {error}") from None
    counts.missing += not cell.text
    counts.in_no_category += cell.value is None and bool(cell.text)
    counts.out_of_bounds += cell.out_of_bounds
    return cell


def _shown(column: Column, value: int | None) -> str:
    if value is None:
        return "(left out)"
    return column.text(value) if isinstance(column, NumericColumn) else column.keys[value]


def _column_warnings(counts: dict[str, CellCounts], rows: int) -> Iterable[str]:
    for name, each in counts.items():
        if each.in_no_category:
            yield f"column {name!r} has unknown categories in {each.in_no_category:,} of its cells"
        if each.out_of_bounds:
            yield (
                f"column {name!r} is out of bounds in {each.out_of_bounds:,} of its {rows:,} cells, which count as the "
                "nearest bound. Check the column's unit, and set `missing` if a number stands for a missing value"
            )
        if each.missing + each.in_no_category == rows:
            yield f"column {name!r} has no values"


def _reader(column: Column, terms: Terms) -> Callable[[str], Cell]:
    """Return the function that reads a cell of this column. The function raises `ValueError`."""
    given = frozenset(terms.csv_format.missing or ())
    if isinstance(column, NumericColumn):
        # -99 is also -99.0. A TOML number has a decimal point, whatever the table has.
        meanings = (_readings(each, terms.decimal or ".") or _readings(each, "") for each in given)
        numbers = frozenset(number for each in meanings for number in each)
        return lru_cache(1 << 14)(partial(_numeric_cell, column, terms.decimal, MARKERS | given, numbers))
    return lru_cache(1 << 14)(partial(_category_cell, _categories(column), terms.decimal, MARKERS | given))


def _categories(column: CategoryColumn) -> dict[str, Cell]:
    return {folded(each): Cell(index, each) for index, each in enumerate(sorted(column.categories, key=folded))}


def _category_cell(known: dict[str, Cell], mark: str, markers: Collection[str], text: str) -> Cell:
    key = folded(text)
    if key not in known and key not in markers and not key.isdecimal():
        # A numbered category may be saved with decimals or with thousands separators.
        meanings = _readings(key, mark)
        found = sorted(known.keys() & {str(int(number)) for number in meanings if number == int(number)})
        if len(found) > 1:
            raise ValueError(f"which may be {found[0]} or {found[1]}. {_SET_DECIMAL}")
        if found:
            key = found[0]
        elif (whole := _WITH_ZERO.fullmatch(key)) and (not meanings or Decimal(whole[1]) in meanings):
            key = whole[1]
    return known.get(key) or (_MISSING if key in markers else Cell(None, text))


def _numeric_cell(
    column: NumericColumn, mark: str, markers: Collection[str], numbers: Collection[Decimal], text: str
) -> Cell:
    if folded(text.translate(TYPOGRAPHIC)) in markers:
        return _MISSING
    meanings = _readings(cleaned(text), mark)
    if not meanings:
        kind = f"a number with the decimal mark {mark!r}" if mark else "a number"
        raise ValueError(f"which is not {kind}. Correct the cell, leave it empty, or list it in `missing`")
    if len(meanings) > 1:
        raise ValueError(f"which may be {min(meanings)} or {max(meanings)}. {_SET_DECIMAL}")
    (number,) = meanings
    if number in numbers:
        return _MISSING
    steps = column.steps(number)
    if steps.denominator > 1 and not column.rounds:
        raise ValueError("which has decimals. Name the column's step in the terms, such as step = 0.1")
    rounded = floor(steps + Fraction(1, 2))  # Rounding halves to even steps would make the even bins fuller.
    value = max(column.low, min(column.high, rounded))
    whole, point, fraction = f"{number:f}".partition(".")
    return Cell(value, whole + (point + fraction).rstrip("0").rstrip("."), value != rounded)


def _readings(cell: str, mark: str) -> set[Decimal]:
    """Return the numbers that a cell can mean. Without a decimal mark, there may be two. `NUMBER` limits their size."""
    return {Decimal(number) for number in readings(cell, mark).values() if NUMBER.fullmatch(number)}
