"""Load the records of a demo: the Shuttle telemetry, or a user's CSV file.

The Statlog (Shuttle) data set has 49,097 records of 9 channels, of which 3,511 are labelled as anomalies. It ships with
agentbus, and ``agentbus/demos/data/LICENSE.txt`` gives its source.

A user's file has a header row, and then a row of numbers for each record. One column may hold the labels 0 and 1. The
file is parsed like the input of ``agentbus detect``.
"""

from __future__ import annotations

import gzip
import math
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TextIO

import numpy as np
from numpy.typing import NDArray

from agentbus.tables import BadInput, Numbers, Table, encoding_of

from ._half_space_trees import Floats

SHUTTLE_LABEL = "anomaly"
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
    """

    source: str
    channels: tuple[str, ...]
    records: Floats
    labels: NDArray[np.bool_] | None


def load(data: str | None, label: str | None = None, limit: int | None = None) -> Telemetry:
    """The first `limit` records of a CSV file, or of the Shuttle's telemetry when `data` is None.

    Raises:
        BadData: with the file's name and the line's number.
    """
    path = Path(data) if data is not None else shuttle()
    if data is None:
        label = SHUTTLE_LABEL
    try:
        with _open(path) as lines:
            channels, records, labels = _parse(str(path), lines, label, limit)
    except BadInput as error:
        raise BadData(str(error)) from None
    except (OSError, EOFError) as error:
        raise BadData(f"{path}: {error}") from None
    source = str(path) if data is not None else "NASA Shuttle telemetry"
    return Telemetry(source, channels, records, labels)


def shuttle() -> Path:
    """Return the path of the Shuttle telemetry."""
    return Path(__file__).parents[1] / "data" / "shuttle.csv.gz"


@contextmanager
def _open(path: Path) -> Generator[TextIO, None, None]:
    opened = gzip.open if path.suffix == ".gz" else open
    with opened(path, "rb") as source:
        encoding = encoding_of(source)
    with opened(path, "rt", encoding=encoding, newline="") as text:
        yield text


def _parse(
    name: str, lines: Iterable[str], label: str | None, limit: int | None
) -> tuple[tuple[str, ...], Floats, NDArray[np.bool_] | None]:
    table = Table(lines, name)
    header = table.header
    _check_header(name, header, label)
    place = header.index(label) if label is not None else None
    rows = list(islice(table.rows(), limit))
    numbers = Numbers(table.separator)
    numbers.learn(cell for row in rows for cell in row.cells)
    records: list[list[float]] = []
    labels: list[bool] = []
    for line, cells in rows:
        where = f"{name}, line {line}"
        if place is not None:
            labels.append(_label(where, header[place], cells.pop(place)))
        records.append(
            [_number(where, column, text, numbers) for column, text in zip(_without(header, place), cells, strict=True)]
        )
    if not records:
        raise BadData(f"{name}: no records below the header")
    known = np.array(labels, dtype=np.bool_) if place is not None else None
    return tuple(_without(header, place)), np.array(records), known


def _without(header: list[str], place: int | None) -> list[str]:
    return [column for index, column in enumerate(header) if index != place]


def _check_header(name: str, header: list[str], label: str | None) -> None:
    if not header:
        raise BadData(f"{name}: empty; the first line must name the columns")
    if all(_is_number(column) for column in header):
        raise BadData(f"{name}, line 1: {','.join(header)[:60]!r} are numbers; the first line must name the columns")
    for index, column in enumerate(header):
        if column in header[:index]:
            raise BadData(f"{name}, line 1: two columns are named {column!r}")
    if label is not None and label not in header:
        raise BadData(f"{name}, line 1: no column {label!r} for the labels; there are {', '.join(header)}")
    if len(header) == (label is not None):
        raise BadData(f"{name}, line 1: the only column is the label column")


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _number(where: str, column: str, text: str, numbers: Numbers) -> float:
    try:
        value, _ = numbers.read(text)
    except ValueError as error:
        raise BadData(f"{where}: column {column!r} {error}") from None
    if not math.isfinite(value):
        raise BadData(f"{where}: column {column!r} is {text!r}, not a finite number")
    return value


def _label(where: str, column: str, text: str) -> bool:
    value = LABELS.get(text.strip().lower())
    if value is None:
        raise BadData(f"{where}: the label {column!r} is {text!r}: use 0 or 1")
    return value
