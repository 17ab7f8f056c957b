"""Find the table in a file: its separator, and its header below any titles and notes."""

from __future__ import annotations

import csv
import io
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import partial
from gzip import GzipFile
from itertools import chain, islice, pairwise
from typing import BinaryIO, NamedTuple, TextIO

from ._number_cells import BadInput, cleaned

SEPARATORS = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "bars"}
LOOKED_AT = 50
"""The number of lines that are searched for the header."""
MAX_LINE = 16 << 20
"""The maximum number of characters in one row, and in all lines up to the header."""
_FENCE = "```"
_PADDING = "\0\x1a"
"""Some programs fill the end of a file with NUL or Ctrl-Z."""
_HEADER_LINES = 20
"""The most lines of a header whose cells have line breaks."""
_WRAPPED_NAMED = 10
_NAME_ENCODING = (
    "Specify the file's encoding, such as cp1252, cp1250 or utf-16, with the option `encoding` (--encoding). If the "
    "file is a workbook, save it as CSV. If it is an archive, unpack it"
)


class MissingColumn(LookupError):
    """The cause of the `BadInput` for a file in which no line has all required columns.

    Attributes:
        column: the first required column that the likely header lacks.
        header: the cells of the likely header.
    """

    column: str = ""
    header: Sequence[str] = ()


class Row(NamedTuple):
    """The cells of a row, one per header column, and the number of the line on which the row ends."""

    line: int
    cells: list[str]


class Table:
    """A table that is read once from start to end.

    Args:
        text: all lines of the file, with their line endings, such as the result of `as_text`.
        name: the file's name, for error messages.
        wanted: the required columns, by name or by position counted from 1. With None, the header is the first row that
            has several cells, or else the first row.
        header: the number of the line on which the header starts, counted from 1. By default, the header is searched.
        one_row_per_line: whether to refuse line breaks in cells below the header. A quotation mark in one row then
            cannot change how other rows are read.

    Attributes:
        header: the column names as they appear in the file.
        separator: the character between cells.
        skipped: the number of lines above the header.
        header_end: the number of the header's last line.
        wrapped: the first and the last line of the first ten rows that have several lines.
        wrapped_count: the number of rows with several lines that `rows` has read.

    Raises:
        BadInput: the file cannot be decoded, or no line contains the required columns.
    """

    def __init__(
        self,
        text: Iterable[str],
        name: str,
        wanted: Sequence[str] | None = None,
        *,
        header: int | None = None,
        one_row_per_line: bool = False,
    ) -> None:
        self.name = name
        self._row_length = 0
        self._one_row_per_line = one_row_per_line
        self.wrapped: list[tuple[int, int]] = []
        self.wrapped_count = 0
        lines = self._lines(text)
        above = sum(1 for _ in islice(lines, header - 1)) if header else 0
        first: list[str] = []  # the lines that have been read, which may reach beyond the header
        self.header: list[str] = []
        self.separator, start, count = ",", 0, 1
        for index in range(1 if header else LOOKED_AT):
            first += islice(lines, max(0, index + 1 - len(first)))
            if index < len(first) and (found := self._header_at(first, index, lines, wanted)):
                self.separator, self.header, count = found
                start = index
                break
        else:
            if header and not first:
                raise BadInput(f"{name} has no line {header}. Correct `header`")
            self._check_is_text(first[:1])
            if wanted is not None:
                missing = self._missing(first, wanted, above + 1)
                raise BadInput(str(missing)) from missing
            self.header = _cells(first[:1], self.separator)
        self._check_is_text(self.header)
        self.skipped, self.header_end = above + start, above + start + count
        self._rest = chain(first[start + count :], lines)

    def place(self, column: str) -> int:
        """Return the index of a column, given its name or position. Raises `BadInput`."""
        return _place(self.header, column, self.name)

    def rows(self) -> Generator[Row]:
        """Yield the non-empty rows below the header. Raises `BadInput`."""
        width = len(self.header)
        named = max((place for place, cell in enumerate(self.header, 1) if cell), default=width)
        self._row_length = 0
        for line, cells in self._single_lines() if self._one_row_per_line else self._records():
            self._row_length = 0
            if not any(map(cleaned, cells)) or cells[0].startswith(_FENCE):
                continue
            if len(cells) == 1 and not cells[0].strip(_PADDING):
                continue
            if len(cells) != width:
                if len(cells) < named or any(map(cleaned, cells[width:])):
                    text = f"{len(cells)} values, but the header names {width} columns"
                    if len(cells) > width and self.separator == "," and _has_split_number(cells):
                        text += ". If a number has a comma, put it in quotes, or separate the columns with semicolons"
                    if len(cells) == width + 1 > 2 and line == self.header_end + 1:
                        text += ". If each row starts with a row name, as from R's write.table, add a heading for it"
                    raise BadInput(f"{self.name}, line {line}: {text}")
                cells.extend([""] * (width - len(cells)))  # The header may end with separators.
                del cells[width:]
            yield Row(line, cells)

    def _check_is_text(self, header: Sequence[str]) -> None:
        """Refuse UTF-16 without a byte order mark and the like, which a decoder for UTF-8 may accept."""
        if any("\0" in cell for cell in header):
            raise BadInput(f"{self.name} has NUL characters in its header. {_NAME_ENCODING}")

    def _records(self) -> Iterator[tuple[int, list[str]]]:
        reader = csv.reader(self._rest, delimiter=self.separator, strict=True, skipinitialspace=True)
        line = self.header_end
        try:
            for cells in reader:
                start, line = line + 1, self.header_end + reader.line_num
                if start < line:
                    self.wrapped_count += 1
                    if len(self.wrapped) < _WRAPPED_NAMED:
                        self.wrapped.append((start, line))
                yield line, cells
        except csv.Error as error:
            end = self.header_end + reader.line_num
            cause = f". A quotation mark in line {line + 1} has opened a cell" if line + 1 < end else ""
            raise BadInput(f"{self.name}, line {end}: {error}{cause}") from None

    def _single_lines(self) -> Iterator[tuple[int, list[str]]]:
        for number, line in enumerate(self._rest, self.header_end + 1):
            try:
                for cells in csv.reader([line], delimiter=self.separator, strict=True, skipinitialspace=True):
                    yield number, cells
            except csv.Error as error:
                raise BadInput(
                    f"{self.name}, line {number}: {error}. Each quoted cell must end in its line. Remove the stray "
                    "quotation mark. If cells have line breaks, set one_row_per_line = false (--no-one-row-per-line)"
                ) from None

    def _lines(self, text: Iterable[str]) -> Iterator[str]:
        # Iterating over a file would read a line of any length into memory.
        readline = getattr(text, "readline", None)
        lines = text if readline is None else iter(partial(readline, MAX_LINE + 1), "")
        number = 0
        try:
            for number, line in enumerate(lines, 1):
                self._row_length += len(line)  # a quoted cell can continue a row on the next line
                if self._row_length > MAX_LINE:
                    raise BadInput(
                        f"{self.name}, line {number}: the line is longer than the limit of {MAX_LINE:,} characters. "
                        "Give a CSV file with one record on each line."
                    )
                yield line.removeprefix("\ufeff") if number == 1 else line  # Most codecs keep a byte order mark.
        except UnicodeError as error:
            # The decoder reads ahead of the lines that it has returned.
            ahead = error.object[: error.start] if isinstance(error, UnicodeDecodeError) else b""
            number += 1 + (ahead.count(b"\n") or ahead.count(b"\r"))
            encoding = getattr(text, "encoding", "its encoding").removesuffix("-sig")
            raise BadInput(f"{self.name}, line {number} is not valid text in {encoding}. {_NAME_ENCODING}") from None
        except OSError as error:
            raise BadInput(f"{self.name}: {error.strerror}") from None

    def _header_at(
        self, first: list[str], index: int, more: Iterator[str], wanted: Sequence[str] | None
    ) -> tuple[str, list[str], int] | None:
        """Return the separator, the cells and the number of lines of a header that starts with ``first[index]``."""
        if first[index].casefold().startswith("sep="):
            return None
        quotes, end = first[index].count('"'), index + 1
        while quotes % 2 and end < index + _HEADER_LINES:  # a heading may have a line break
            first += islice(more, max(0, end + 1 - len(first)))
            if end == len(first):
                break
            quotes, end = quotes + first[end].count('"'), end + 1
        for count in dict.fromkeys((1 if quotes % 2 else end - index, 1)):
            if found := self.header_in(first[index : index + count], wanted):
                return *found, count
        return None

    @staticmethod
    def header_in(lines: Sequence[str], wanted: Sequence[str] | None) -> tuple[str, list[str]] | None:
        """Return the separator and the cells of these lines, if they are one row that has the wanted columns."""
        for separator in SEPARATORS:
            cells = _cells(lines, separator)
            if wanted is None:
                if sum(map(bool, cells)) > 1:
                    return separator, cells
            elif _has(cells, wanted):
                return separator, cells
        return None

    def _missing(self, lines: Sequence[str], wanted: Sequence[str], number: int) -> MissingColumn:
        """Build the error for a file that lacks a required column."""
        rows = [row for line in lines for mark in SEPARATORS if len(row := _cells([line], mark)) > 1]
        rows += [[cleaned(line)] for line in lines[:1]]
        header = max(rows or [[""]], key=lambda row: sum(_has(row, [name]) for name in wanted))
        lacking = next((name for name in wanted if not _has(header, [name])), "")
        names = ", ".join(cell or "(no name)" for cell in header)
        there = f"; there are {names[:160]}" if any(header) else ": it is empty"
        error = MissingColumn(f"{self.name}, line {number}: no column {lacking!r}{there}")
        error.column, error.header = lacking, header
        return error


def as_text(source: BinaryIO | GzipFile, encoding: str | None = None) -> TextIO:
    """Decode a binary file for `Table`. Closing the result closes the file.

    Args:
        encoding: the file's encoding. The default is UTF-8, with or without a byte order mark. The encoding is never
            guessed, because a wrong guess would change names without an error.

    Raises:
        BadInput: the encoding is unknown.
    """
    try:
        return io.TextIOWrapper(source, encoding or "utf-8-sig", newline="")
    except LookupError:
        raise BadInput(f"the encoding {encoding!r} is unknown. Use a name such as utf-8, cp1250 or shift_jis") from None


def _cells(lines: Sequence[str], separator: str) -> list[str]:
    """Return the cells of lines that are one row, or else no cells."""
    try:
        rows = list(csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=len(lines) > 1))
    except csv.Error:
        return []
    return [cleaned(cell) for cell in rows[0]] if len(rows) == 1 else []


def _unwrapped(heading: str) -> str:
    return " ".join(heading.casefold().split())


def _has(header: Sequence[str], wanted: Sequence[str]) -> bool:
    known = set(map(_unwrapped, header))
    return all(_unwrapped(name) in known or (name.isdecimal() and 0 < int(name) <= len(header) > 1) for name in wanted)


def _place(header: Sequence[str], column: str, name: str) -> int:
    for spelt in (str, str.casefold, _unwrapped):
        found = [place for place, cell in enumerate(header) if spelt(cell) == spelt(column)]
        if len(found) == 1:
            return found[0]
        if found:
            raise BadInput(f"{name}: {len(found)} columns are called {column!r}: name them by their places, from 1")
    if column.isdecimal() and 0 < int(column) <= len(header):
        return int(column) - 1
    raise BadInput(f"{name}, line 1: no column {column!r}; there are {', '.join(header)}")


def _has_split_number(cells: Sequence[str]) -> bool:
    return any(first[-1:].isdecimal() and second.isdecimal() for first, second in pairwise(cells))
