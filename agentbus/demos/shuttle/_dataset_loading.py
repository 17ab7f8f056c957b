"""Load the records of a demo: the Shuttle telemetry, or a user's CSV file.

The Statlog (Shuttle) data set has 49,097 records of 9 channels, of which 3,511 are labelled as anomalies. It ships with
agentbus, and ``agentbus/demos/data/LICENSE.txt`` gives its source.

A user's file is parsed like the input of ``agentbus detect``. One column may hold the labels 0 and 1. Half-space trees
do not use times, and need a value in every channel, so a missing reading repeats the previous one.
"""

from __future__ import annotations

import gzip
import io
import sys
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import dropwhile, islice
from pathlib import Path
from typing import TextIO

import numpy as np
from numpy.typing import NDArray

from agentbus.tables import BadInput, Table, as_text, cleaned

from ._dataset_columns import DETECT_COLUMNS, fill_gaps, read_columns
from ._half_space_trees import Floats

SHUTTLE_LABEL = "anomaly"
MAX_PIPED = 256 << 20
LABELS = {"0": False, "1": True, "0.0": False, "1.0": True, "false": False, "true": True}


class BadData(ValueError):
    """A file cannot be replayed. The message gives the line and the reason."""


@dataclass(frozen=True, slots=True)
class Telemetry:
    """A stream of records.

    Attributes:
        source: a readable name for the origin of the records.
        channels: the columns' names.
        records: one row for each record.
        labels: which records are anomalies, if that is known.
        ignored: the names of the columns that are not scored, apart from the labels.
        missing: the number of missing readings that were filled in.
    """

    source: str
    channels: tuple[str, ...]
    records: Floats
    labels: NDArray[np.bool_] | None
    ignored: tuple[str, ...] = ()
    missing: int = 0

    def save(self, path: Path) -> None:
        """Write only the records, as a file from which `load` reads exactly the same values."""
        header = ",".join(f"channel{number}" for number in range(len(self.channels)))
        np.savetxt(path, self.records, fmt="%.17g", delimiter=",", header=header, comments="")


def load(
    data: str | None,
    label: str | None = None,
    limit: int | None = None,
    columns: Sequence[str] = (),
    *,
    encoding: str | None = None,
    decimal: str = "",
) -> Telemetry:
    """The first `limit` records of a CSV file, or of the Shuttle's telemetry when `data` is None.

    Args:
        data: the file's path, or ``-`` for standard input.
        columns: the columns to score, by name or position. By default, these are all numeric columns except times.
        encoding: the file's encoding, by default UTF-8.
        decimal: the decimal mark. By default, the first unambiguous number decides.

    Raises:
        BadData: with the file's name and the line's number.
    """
    source = "standard input" if data == "-" else data
    if data is None or source is None:
        data, source, label = str(shuttle()), "NASA Shuttle telemetry", SHUTTLE_LABEL
    try:
        with _open(data, encoding) as text:
            return _parse(_find_table(text, source, label, columns), label, limit, columns, decimal)
    except BadInput as error:
        raise BadData(str(error)) from None
    except (OSError, EOFError) as error:
        raise BadData(f"{data}: {error}") from None


def shuttle() -> Path:
    """Return the path of the Shuttle telemetry."""
    return Path(__file__).parents[1] / "data" / "shuttle.csv.gz"


@contextmanager
def _open(data: str, encoding: str | None) -> Generator[TextIO]:
    """Open the data so that it can be read several times. A pipe is read into memory for this."""
    with ExitStack() as stack:
        opened = gzip.open if data.endswith(".gz") else open
        source = sys.stdin.buffer if data == "-" else stack.enter_context(opened(data, "rb"))
        if data == "-" or not Path(data).is_file():
            source = io.BytesIO(source.read(MAX_PIPED + 1))
            if len(source.getvalue()) > MAX_PIPED:
                raise BadData(f"{data}: a pipe may hold at most {MAX_PIPED >> 20} MiB. Save the records to a file")
        yield stack.enter_context(as_text(source, encoding))


def _find_table(text: TextIO, name: str, label: str | None, columns: Sequence[str]) -> Table:
    """Find the header by a known column if possible, because a title may also have several cells."""
    if columns:
        return Table(text, name, columns)
    for wanted in (DETECT_COLUMNS, [label or "timestamp"]):
        with suppress(BadInput):
            return Table(text, name, wanted)
        text.seek(0)
    return Table(text, name)


def _parse(table: Table, label: str | None, limit: int | None, columns: Sequence[str], decimal: str) -> Telemetry:
    name, header = table.name, table.header
    if not header:
        raise BadData(f"{name}: empty; the first line must name the columns")
    if all(_is_number(column) for column in header):
        raise BadData(f"{name}, line 1: {','.join(header)[:60]!r} are numbers; the first line must name the columns")
    labelled = None if label is None else table.place(label)
    places = [place for place in [*map(table.place, columns)] or range(len(header)) if place != labelled]
    if not places:
        raise BadData(f"{name}, line 1: the only column is the label column")
    below_units = dropwhile(lambda row: not any(map(str.isdigit, "".join(row.cells))), table.rows())
    rows = list(islice(below_units, limit))
    if not rows:
        raise BadData(f"{name}: no records below the header")
    values = read_columns(table, rows, places, chosen=bool(columns), decimal=decimal)
    labels = None
    if labelled is not None:
        labels = np.array([_label(f"{name}, line {line}", header[labelled], cells[labelled]) for line, cells in rows])
    return Telemetry(
        source=name,
        channels=tuple(header[place] for place in values),
        records=np.column_stack([fill_gaps(column) for column in values.values()]),
        labels=labels,
        ignored=tuple(column for place, column in enumerate(header) if column and place not in (*values, labelled)),
        missing=sum(int(np.isnan(column).sum()) for column in values.values()),
    )


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _label(where: str, column: str, text: str) -> bool:
    value = LABELS.get(cleaned(text).lower().replace(",", "."))
    if value is None:
        raise BadData(f"{where}: the label {column!r} is {text!r}: use 0 or 1")
    return value
