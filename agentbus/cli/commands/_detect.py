"""Score each row of a CSV file for anomalies, based on the rows before it.

By default, the file needs the columns timestamp and value. Lines above the header line are skipped. A timestamp is a
number of seconds, a month such as 2014-04, or a date and time such as 2014-04-01 00:00:00 (UTC unless it has a time
zone).

For each input row, the command writes a CSV row with the columns timestamp, value and score. Scores range from 0
(normal) to 1 (very unusual). A row without a value scores 0. A note on standard error reports how the file was
interpreted.

Cells of up to 131,072 characters are separated by commas, semicolons, tabs or vertical bars. The file is read as UTF-8
unless you pass --encoding. Save a workbook as CSV, and unpack an archive first.

All values must have the same decimal mark, which is a point or a comma. A number such as 1.002 or 1,002 is ambiguous,
and is refused unless another number shows which mark is used, or you pass --decimal. In a comma-separated file, 1.002
has a decimal point by default. In a file, later rows can resolve an ambiguous number or date. For piped input, you must
pass --decimal or --dates instead. Pass --unit ms for times before 1973 that are given in milliseconds.

A line can have up to 16,777,216 characters. Piped rows are processed as they arrive, so the input may be endless.
"""

from __future__ import annotations

import csv
import os
import sys
from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import dropwhile, islice
from math import isfinite
from shutil import copyfileobj
from tempfile import TemporaryFile
from typing import TextIO

from agentbus._text._terminal_escaping import json_text
from agentbus.detection.detectors import DETECTORS, make
from agentbus.tables import BadInput, Numbers, Table, as_text, cleaned
from agentbus.tables._number_cells import NOTHING
from agentbus.tables._table_reader import SEPARATORS
from agentbus.tables._time_cells import Times

from .. import _output as output
from .._error_output import UsageError

NAMES = "default, best, novelty, range, mean-range, day-range, ewma, entropy, half-space-trees, river-gaussian"

TIME = "timestamp"
LOOKED_AT = 1000
"""The number of rows that are inspected before the first row is scored."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE.csv", help="the CSV file to read; - reads standard input")
    parser.add_argument(
        "--detector", default="default", metavar="NAME", help=f"the detector to use: {NAMES} (default: default)"
    )
    parser.add_argument(
        "--columns",
        default="value",
        metavar="A,B",
        help="the columns to score together, by name or by position counted from 1 (default: value)",
    )
    parser.add_argument(
        "--time", default="timestamp", metavar="COLUMN", help="the column that contains the time (default: timestamp)"
    )
    parser.add_argument(
        "--dates",
        default="",
        choices=["day-first", "month-first"],
        help="how to read an ambiguous date such as 03/07/2014",
    )
    parser.add_argument(
        "--unit",
        default="",
        choices=["s", "ms", "us", "ns"],
        help="the unit of numeric timestamps (default: guessed from the magnitude of the numbers)",
    )
    parser.add_argument(
        "--decimal",
        default="",
        choices=[".", ","],
        metavar="MARK",
        help="the decimal mark, . or , (default: the mark of the first unambiguous number)",
    )
    parser.add_argument("--encoding", metavar="NAME", help="the file's encoding, such as cp1252 (default: UTF-8)")
    parser.add_argument(
        "--out",
        metavar="FILE",
        help="the file for the scores (default: standard output). With piped input, it is written as rows arrive",
    )


def execute(arguments: Namespace) -> int:
    detect(arguments)
    return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """One row: the text of its cells, with the timestamp first, and their parsed values."""

    texts: Sequence[str]
    timestamp_s: float
    values: Sequence[float]


def detect(arguments: Namespace) -> None:
    """Score the input file one record at a time, and write the results.

    Raises:
        UsageError: the columns or the detector are wrong, or the file cannot be opened.
        BadInput: a row is invalid. The message includes the line number.
    """
    if arguments.detector not in DETECTORS:
        raise UsageError(f"no detector is called {arguments.detector!r}; there are {', '.join(DETECTORS)}")
    columns = [name.strip() for name in arguments.columns.split(",")]
    if not all(columns) or len(set(columns)) < len(columns) or arguments.time in columns:
        raise UsageError(
            f"--columns {arguments.columns!r}: list the value columns, separated by commas, and name each only once"
        )
    detector = make(arguments.detector, len(columns))
    wanted = (arguments.time, *columns)
    with ExitStack() as stack:
        live = arguments.file == "-" or not os.path.isfile(arguments.file)
        name = "standard input" if arguments.file == "-" else arguments.file
        text = stack.enter_context(_text(arguments.file, name, arguments.encoding))
        table = Table(text, name, wanted)
        times = Times(arguments.dates, arguments.unit, Numbers(table.separator, arguments.decimal))
        cells = Cells(table, wanted, times, arguments.decimal)
        if not live:
            with _text(arguments.file, name, arguments.encoding) as again:
                cells.look_ahead(again)
        records = cells.records()
        record = next(records, None)  # Read before opening the output, so that bad input does not truncate a file.
        out = stack.enter_context(_target(arguments.out, arguments.file, is_live=live))
        output.note(f"read as {(arguments.encoding or 'utf-8').upper()} {cells.understood()}")
        write = _json(out, columns) if arguments.json else _csv(out, columns)
        while record is not None:
            value = record.values[0] if len(columns) == 1 else record.values
            write(record, detector.score(record.timestamp_s, value))
            if live:
                out.flush()
            record = next(records, None)


class Cells:
    """Parses the selected columns of a table into records.

    Args:
        table: the table.
        wanted: the selected columns, with the time column first.
        times: the parser for the time column.
        decimal: the decimal mark, if the user has named it.
    """

    def __init__(self, table: Table, wanted: Sequence[str], times: Times, decimal: str = "") -> None:
        self.places = [table.place(column) for column in wanted]
        self._table = table
        self._wanted = wanted
        self._times = times
        self._numbers = Numbers(table.separator, decimal)

    def look_ahead(self, text: TextIO) -> None:
        """Scan the file to resolve ambiguous formats. Raises `BadInput` if a column contains no number."""

        def rows() -> Iterator[list[str]]:
            text.seek(0)
            return (texts for _, texts in self._selected(Table(text, self._table.name, self._wanted)))

        first = list(islice(rows(), LOOKED_AT))
        self._times.learn_numbers([cells[0] for cells in first])
        self._times.learn(cells[0] for cells in rows())
        numbers = [cell for cells in first for cell in cells[1:]]
        self._numbers.learn(numbers)
        if any(map(self._numbers.is_ambiguous, numbers)):
            self._numbers.learn(cell for cells in rows() for cell in cells[1:])
        for number, column in enumerate(self._wanted[1:], 1):
            if first and all(cleaned(cells[number]).casefold() in NOTHING for cells in rows()):
                raise BadInput(f"{self._table.name}: column {column!r} has no number")

    def _selected(self, table: Table) -> Iterator[tuple[int, list[str]]]:
        """Yield the line and the selected cells of each row, apart from a line of units below the header."""
        rows = ((line, [cells[place] for place in self.places]) for line, cells in table.rows())
        return dropwhile(lambda row: not any(map(_has_digit, row[1])), rows)

    def records(self) -> Generator[Record]:
        """Yield the records. Raises `BadInput`."""
        for line, texts in self._selected(self._table):
            column = self._wanted[0]
            try:
                timestamp_s, time = self._times.read(texts[0])
                values: list[float] = []
                for place in range(1, len(texts)):
                    column = self._wanted[place]
                    value, texts[place] = self._numbers.read(texts[place])
                    values.append(value)
            except ValueError as error:
                raise BadInput(f"{self._table.name}, line {line}: {column!r} {error}") from None
            yield Record(texts=[time, *texts[1:]], timestamp_s=timestamp_s, values=values)

    def understood(self) -> str:
        """Describe in one line how the file was interpreted."""
        table, times = self._table, self._times
        time = times.order or (f"numbers of {times.unit}" if times.unit else "dates")
        marks = " with decimal commas" if self._numbers.mark == "," else ""
        columns = ", ".join(table.header[place] for place in self.places[1:])
        where = f" below line {table.skipped}" if table.skipped else ""
        return f"with {SEPARATORS[table.separator]}{where}: {columns}{marks}; {table.header[self.places[0]]}: {time}"


def _has_digit(text: str) -> bool:
    return any(map(str.isdigit, text))


@contextmanager
def _text(file: str, name: str, encoding: str | None) -> Generator[TextIO]:
    """Open a file, a pipe or a device, or standard input for ``-``."""
    try:
        source = open(sys.stdin.fileno() if file == "-" else file, "rb", closefd=file != "-")  # noqa: SIM115
    except OSError as error:
        raise UsageError(f"{name}: {error.strerror}") from None
    with source, as_text(source, encoding) as text:
        yield text


@contextmanager
def _target(name: str | None, source: str, *, is_live: bool) -> Generator[TextIO]:
    """Open the output. Unless the input is live, a bad line leaves an existing file as it was."""
    if name is None:
        yield sys.stdout
        return
    if source != "-" and os.path.exists(name) and os.path.samefile(name, source):
        raise UsageError(f"--out {name} is the file that is read. Choose another output file")
    if is_live:
        with _created(name) as target:
            yield target
        return
    with TemporaryFile("w+", encoding="utf-8", newline="") as scores:
        yield scores
        scores.seek(0)
        with _created(name) as target:
            copyfileobj(scores, target)


def _created(name: str) -> TextIO:
    try:
        return open(name, "w", encoding="utf-8", newline="")
    except OSError as error:
        raise UsageError(f"--out {name}: {error.strerror}") from None


def _csv(out: TextIO, columns: Sequence[str]) -> Callable[[Record, float], None]:
    """Return a function that writes one CSV row."""
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow((TIME, *columns, "score"))

    def write(record: Record, score: float) -> None:
        writer.writerow((*record.texts, repr(score)))

    return write


def _json(out: TextIO, columns: Sequence[str]) -> Callable[[Record, float], None]:
    """Return a function that writes one JSON object per line."""

    def write(record: Record, score: float) -> None:
        values = {
            column: value if isfinite(value) else None  # JSON has neither NaN nor infinity
            for column, value in zip(columns, record.values, strict=True)
        }
        out.write(json_text({TIME: record.texts[0], **values, "score": score}, ensure_ascii=True) + "\n")

    return write
