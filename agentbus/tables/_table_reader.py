"""Find the table in a file: its encoding, its separator, and its header below any titles and notes."""

from __future__ import annotations

import codecs
import csv
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import partial
from gzip import GzipFile
from itertools import chain, islice
from typing import BinaryIO, NamedTuple

from ._binary_file_detection import check_is_text
from ._number_cells import BadInput, cleaned

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
LOOKED_AT = 50
"""The number of lines that are searched for the header."""
MAX_LINE = 16 << 20
"""The maximum number of characters in one row, and in all lines up to the header."""
_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_PART = 1 << 20
_FENCE = "```"


class Row(NamedTuple):
    """The cells of a row, one per header column, and the number of the line on which the row ends."""

    line: int
    cells: list[str]


class Table:
    """A table that is read once from start to end.

    Args:
        text: all lines of the file, with their line endings.
        name: the file's name, for error messages.
        wanted: the required columns, by name or by position counted from 1. With None, the header is the first row that
            has several cells, or else the first row.

    Attributes:
        header: the column names as they appear in the file.
        separator: the character between cells.
        skipped: the number of lines above the header.

    Raises:
        BadInput: no line contains the required columns.
    """

    def __init__(self, text: Iterable[str], name: str, wanted: Sequence[str] | None = None) -> None:
        self.name = name
        self._row_length = 0
        lines = self._lines(text)
        first: list[str] = []
        self.header: list[str] = []
        self.separator, self.skipped = ",", 0
        for line in islice(lines, LOOKED_AT):
            first.append(line)
            if line.casefold().startswith("sep="):
                continue
            found = self._header_in(line, wanted)
            if found is not None:
                self.separator, self.header = found
                self.skipped = len(first) - 1
                break
        else:
            if wanted is not None:
                raise BadInput(self._missing(first, wanted))
            self.header = _cells("".join(first[:1]), self.separator)
            lines = chain(first[1:], lines)
        self._rest = lines

    def place(self, column: str) -> int:
        """Return the index of a column, given its name or position. Raises `BadInput`."""
        return _place(self.header, column, self.name)

    def rows(self) -> Generator[Row, None, None]:
        """Yield the non-empty rows below the header. Raises `BadInput`."""
        reader = csv.reader(self._rest, delimiter=self.separator, strict=True, skipinitialspace=True)
        width = len(self.header)
        self._row_length = 0
        try:
            for cells in reader:
                self._row_length = 0
                line = self.skipped + 1 + reader.line_num
                if not any(map(cleaned, cells)) or cells[0].startswith(_FENCE):
                    continue
                if len(cells) != width:
                    if len(cells) < width or any(map(cleaned, cells[width:])):
                        text = f"{len(cells)} values, but the header names {width} columns"
                        raise BadInput(f"{self.name}, line {line}: {text}")
                    del cells[width:]
                yield Row(line, cells)
        except csv.Error as error:
            raise BadInput(f"{self.name}, line {self.skipped + 1 + reader.line_num}: {error}") from None

    def _lines(self, text: Iterable[str]) -> Iterator[str]:
        # Iterating over a file would read a line of any length into memory.
        readline = getattr(text, "readline", None)
        lines = text if readline is None else iter(partial(readline, MAX_LINE + 1), "")
        try:
            for number, line in enumerate(lines, 1):
                self._row_length += len(line)  # a quoted cell can continue a row on the next line
                if self._row_length > MAX_LINE:
                    raise BadInput(
                        f"{self.name}, line {number}: the line is longer than the limit of {MAX_LINE:,} characters. "
                        "Give a CSV file with one record on each line."
                    )
                yield line
        except UnicodeDecodeError as error:
            raise BadInput(f"{self.name}: not valid text in {error.encoding.upper()}: save it as UTF-8") from None
        except OSError as error:
            raise BadInput(f"{self.name}: {error.strerror}") from None

    def _header_in(self, line: str, wanted: Sequence[str] | None) -> tuple[str, list[str]] | None:
        for separator in SEPARATORS:
            cells = _cells(line, separator)
            if wanted is None:
                if sum(map(bool, cells)) > 1:
                    return separator, cells
            elif _has(cells, wanted):
                return separator, cells
        return None

    def _missing(self, lines: Sequence[str], wanted: Sequence[str]) -> str:
        """Build the error message for a file that lacks a required column."""
        rows = [[cleaned(cell) for cell in line.split(mark)] for line in lines for mark in SEPARATORS if mark in line]
        header = next((row for row in rows if len(row) > 1), [cleaned(line) for line in lines[:1]])
        lacking = next((name for name in wanted if not _has(header, [name])), "")
        there = f"; there are {', '.join(header)[:160]}" if any(header) else ": it is empty"
        return f"{self.name}, line 1: no column {lacking!r}{there}"


def marked_encoding(start: bytes) -> str:
    """Return the encoding that a byte order mark indicates, or UTF-8."""
    return next((encoding for mark, encoding in _MARKS.items() if start.startswith(mark)), "utf-8")


def encoding_of(source: BinaryIO | GzipFile) -> str:
    """Detect the encoding from the whole file. It is UTF-16 or UTF-8, and otherwise Windows-1252.

    Raises:
        BadInput: the file is a workbook, an archive or another binary format.
    """
    start = source.read(_PART)
    check_is_text(start, str(getattr(source, "name", "the input")))
    if (marked := marked_encoding(start)) != "utf-8":
        return marked
    if b"\0" in start[:2]:
        return "utf-16-le" if start[1:2] == b"\0" else "utf-16-be"
    decoder = codecs.getincrementaldecoder("utf-8")()
    try:
        for part in chain((start,), iter(lambda: source.read(_PART), b"")):
            decoder.decode(part)
        decoder.decode(b"", final=True)
    except UnicodeDecodeError:
        return "cp1252"
    return "utf-8"


def _cells(line: str, separator: str) -> list[str]:
    try:
        return [cleaned(cell) for row in csv.reader([line], delimiter=separator, skipinitialspace=True) for cell in row]
    except csv.Error:
        return []


def _has(header: Sequence[str], wanted: Sequence[str]) -> bool:
    known = {cell.casefold() for cell in header}
    return all(name.casefold() in known or (name.isdecimal() and 0 < int(name) <= len(header) > 1) for name in wanted)


def _place(header: Sequence[str], column: str, name: str) -> int:
    for spelt in (str, str.casefold):
        found = [place for place, cell in enumerate(header) if spelt(cell) == spelt(column)]
        if len(found) == 1:
            return found[0]
        if found:
            raise BadInput(f"{name}: {len(found)} columns are called {column!r}: name them by their places, from 1")
    if column.isdecimal() and 0 < int(column) <= len(header):
        return int(column) - 1
    raise BadInput(f"{name}, line 1: no column {column!r}; there are {', '.join(header)}")
