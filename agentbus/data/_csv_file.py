"""Opens the CSV file of a table or a list, and reports how the file was read.

Nobody but the owner can see the file, so nobody else can notice a misreading. An ambiguous file is therefore refused,
and the error names the setting that decides. Errors may quote cells. Warnings never do, because they are logged.

If the file is invalid, the owner does not start, and the error names the line and the cause.
"""

from __future__ import annotations

import codecs
import csv
import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import islice
from typing import Any, TextIO

from .._support._validation import listed, shown, whole
from ..errors import ConfigurationError
from ..tables._number_cells import NOTHING, BadInput, cleaned
from ..tables._table_reader import LOOKED_AT, MAX_LINE, Row, Table, as_text

FORMAT_SETTINGS = ("encoding", "header", "missing", "one_row_per_line")
EXAMPLES = 3
MARKERS = NOTHING | {"\\n", "<na>", "(null)", "[null]", "<null>"}
"""The folded cells that are missing by default. Databases export ``\\N``, and pandas prints ``<NA>``."""
_SET_HEADER = "Set `header` to the number of the header's line"


def folded(name: str) -> str:
    """Return the form in which names of columns and categories are compared."""
    return " ".join(cleaned(name).casefold().split())


@dataclass(frozen=True)
class CsvFormat:
    """The settings for reading a file. `Terms` describes them, and `of` checks them."""

    encoding: str | None = None
    header: int | None = None
    missing: tuple[str, ...] | None = None
    one_row_per_line: bool = True

    @classmethod
    def of(cls, encoding: object, header: object, missing: object, one_row_per_line: object) -> CsvFormat:
        """Check a user's settings, and give each one spelling. Raises `ConfigurationError`."""
        line = None if header is None or isinstance(header, bool) else whole(header)
        if header is not None and (line is None or not 0 < line < 1 << 31):
            raise ConfigurationError(f"header={shown(header)} is invalid. Use the number of a line, counted from 1")
        if not isinstance(one_row_per_line, bool):
            raise ConfigurationError(f"one_row_per_line={shown(one_row_per_line)} is invalid. Use true or false")
        return cls(
            None if encoding is None else _codec_name(encoding),
            line,
            None if missing is None else _markers(missing),
            one_row_per_line,
        )

    @property
    def given(self) -> dict[str, Any]:
        """The settings that differ from their defaults."""
        return {name: value for name in FORMAT_SETTINGS if (value := getattr(self, name)) != getattr(CsvFormat, name)}

    @cached_property
    def markers(self) -> frozenset[str]:
        """The folded cells that stand for a missing entry or person. See `Terms`."""
        if self.missing is None:
            return MARKERS
        listed_only = not self.missing or "" in self.missing
        return frozenset(("", *self.missing)) if listed_only else MARKERS.union(self.missing)


def _codec_name(encoding: Any) -> str:
    try:
        "".encode(encoding)  # also refuses codecs such as base64, which are not for text
        return codecs.lookup(encoding).name
    except LookupError, TypeError, ValueError:
        raise ConfigurationError(
            f'encoding={shown(encoding)} is unknown. Use a name such as "utf-8", "cp1250" or "shift_jis"'
        ) from None


def _markers(missing: object) -> tuple[str, ...]:
    found = [missing] if isinstance(missing, str | int | float) else listed(missing)
    if found is None or not all(isinstance(each, str | int | float) and not isinstance(each, bool) for each in found):
        raise ConfigurationError(f'missing={shown(missing)} is invalid. Use a list of strings, such as ["NA", "-99"]')
    return tuple(sorted({folded(str(each)) for each in found}))


@dataclass(slots=True)
class CellCounts:
    """The numbers of a column's cells that are missing, were replaced by a bound, or are in no category."""

    missing: int = 0
    out_of_bounds: int = 0
    in_no_category: int = 0


@dataclass(slots=True)
class Summary:
    """How a file was read. It is for the owner alone, and only `examples` has the content of cells.

    Attributes:
        header: The number of the line on which the header starts.
        people: The number of different people, or of a list's different entries.
        examples: The first two entries or rows and the last one, as they are compared.
    """

    encoding: str = ""
    header: int = 0
    rows: int = 0
    people: int = 0
    columns: dict[str, CellCounts] = field(default_factory=dict[str, CellCounts])
    examples: list[str] = field(default_factory=list[str])
    warnings: list[str] = field(default_factory=list[str])

    def show(self, example: str) -> None:
        """Add an example. The latest one is kept, because totals and footnotes are at the end of a file."""
        self.examples[EXAMPLES - 1 :] = [example]


class _AmbiguousHeader(BadInput):
    """The file has two readings. The message already describes both."""


class CsvFile:
    """An open file. Get it from `opened`. The `summary` is complete when `rows` has been read to its end."""

    def __init__(self, text: TextIO, name: str, wanted: Sequence[str] | None, settings: CsvFormat) -> None:
        self.name = name
        self._settings = settings
        self._wanted = wanted
        self._text = text
        self.summary = Summary(settings.encoding or "utf-8")

    @cached_property
    def table(self) -> Table:
        """The table below the header. Raises `BadInput`."""
        settings = self._settings
        return Table(
            self._text, self.name, self._wanted, header=settings.header, one_row_per_line=settings.one_row_per_line
        )

    def rows(self) -> Iterator[Row]:
        """Yield the rows. Raises `BadInput`."""
        table, summary = self.table, self.summary
        summary.header = table.skipped + 1
        for row in table.rows():
            _check_quotes(row, table)
            summary.rows += 1
            yield row
        if ambiguities := self._ambiguities():
            raise _AmbiguousHeader(f"{self.name}: {'. '.join(ambiguities)}")
        summary.warnings += self.doubts()
        if table.wrapped_count:
            lines = ", ".join(f"{first} to {last}" for first, last in table.wrapped)
            more = table.wrapped_count - len(table.wrapped)
            summary.warnings.append(
                f"quoted cells join the lines {lines}{f' and those of {more:,} more rows' if more else ''}. A stray "
                "quotation mark hides the rows up to the next one. Check these lines, or remove the line breaks and "
                "the setting `one_row_per_line`"
            )

    def doubts(self) -> list[str]:
        """Describe each guess, which may also be the cause of an error."""
        found: list[str] = []
        if "table" not in vars(self):
            if "missing" in (self._wanted or ())[1:]:
                found.append(
                    "`missing` is read as a column. If you meant the setting, move it above the line [columns]"
                )
            return found
        headings = [folded(cell) for cell in self.table.header]
        for column in dict.fromkeys(self._wanted or ()):
            if headings.count(folded(column)) > 1 == self.table.header.count(column):
                found.append(
                    f"several headings differ from {column!r} only in letter case or spaces, and column "
                    f"{self.table.header.index(column) + 1} is read. Rename the other columns"
                )
        return found + self._ambiguities()

    def _ambiguities(self) -> list[str]:
        """Describe the doubts that make the owner refuse the file."""
        found: list[str] = []
        headings = [folded(cell) for cell in self.table.header]
        if "1" in (self._wanted or ()) and "1" in headings and not headings[0]:
            found.append(
                "the column with the heading '1' is read, and not the first column, which has no name. Give the first "
                "column a heading"
            )
        if self._settings.header is None and (other := self._other_header()):
            header = self.table.skipped + 1
            found.append(f"line {header} is read as the header, but line {other} could be the header. {_SET_HEADER}")
        return found

    def _other_header(self) -> int | None:
        """Return a later line that also names the wanted columns. A row must not move the header."""
        table, wanted = self.table, self._wanted
        if not wanted or all(map(str.isdecimal, wanted)):
            return None
        header = [folded(cell) for cell in table.header if cell]
        self._text.seek(0)
        lines = enumerate(iter(partial(self._text.readline, MAX_LINE), ""), 1)
        with suppress(UnicodeError):  # `Table` reports it.
            for number, line in islice(lines, table.header_end, LOOKED_AT):
                found = table.header_in([line], wanted)
                if found is not None and [folded(cell) for cell in found[1] if cell] != header:
                    return number
        return None


@contextmanager
def opened(path: str | os.PathLike[str], wanted: Sequence[str] | None, settings: CsvFormat) -> Generator[CsvFile]:
    """Open a file that has the `wanted` columns. Raises `BadInput`, and adds the guesses to each such error."""
    # The csv module limits all cells of the process. A cell that cannot leave its line needs only the limit of a line.
    limit = csv.field_size_limit()
    try:
        if settings.one_row_per_line:
            csv.field_size_limit(max(limit, MAX_LINE))
        with open(path, "rb") as file, as_text(file, settings.encoding) as text:
            if file.peek().startswith(codecs.BOM_UTF8) and not text.encoding.startswith("utf-8"):
                raise BadInput(
                    f"{path} starts with the byte order mark of UTF-8, but `encoding` is {text.encoding}. "
                    "Remove that option"
                )
            source = CsvFile(text, os.fspath(path), wanted, settings)
            try:
                yield source
            except _AmbiguousHeader:
                raise
            except BadInput as error:
                raise BadInput(". Note that ".join([str(error), *source.doubts()])) from None
    except OSError as error:
        raise BadInput(f"cannot read {path}: {error.strerror or error}") from None
    finally:
        csv.field_size_limit(limit)


def _check_quotes(row: Row, table: Table) -> None:
    """Refuse a cell that contains other rows, because two stray quotation marks would hide all people between them."""
    separators = len(table.header) - 1
    for cell in row.cells:
        if "\n" in cell and separators:
            lines = cell.split("\n")
            first, *inner, last = (line.count(table.separator) for line in lines)
            if set(inner) == {separators} and first + last == separators:
                raise BadInput(
                    f"{table.name}, line {row.line - len(lines) + 1}: a quoted cell seems to contain the rows up to "
                    f"line {row.line}. Remove the stray quotation marks, or the line breaks in the cell"
                )
