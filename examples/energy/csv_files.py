"""Reads a day of meter readings, and the grid's prices, from CSV files. README.md describes the columns."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from agentbus.tables import BadInput, Numbers, Table, as_text, cleaned

from .auctioneer import MAX_PRICE, MOST
from .books import GridPrices, Tariff
from .house import House
from .sky import STEPS

MAX_KWH = 100_000
STEP_MINUTES = 24 * 60 // STEPS
_CLOCK = re.compile(r"(?:.*[T ])??(\d{1,2}):(00|15|30|45)(?::00(?:\.0+)?)? ?([AP]M)?(?:Z|[+-]\d\d:?\d\d)?")


@dataclass(frozen=True, slots=True)
class _Row:
    where: str
    cells: Mapping[str, str]
    numbers: Numbers

    def number(self, column: str, low: float, high: float) -> float:
        try:
            value, _ = self.numbers.read(self.cells[column])
        except ValueError as error:
            raise BadInput(f"{self.where}: {column} {error}") from None
        if not low <= value <= high:
            remedy = f"Write a number from {low:g} to {high:g}."
            raise BadInput(f"{self.where}: {column} is {self.cells[column][:40]!r}. {remedy}")
        return value

    def wh(self, column: str, *, optional: bool = False) -> int:
        return 0 if optional and not self.cells.get(column) else round(1000 * self.number(column, 0, MAX_KWH))

    def price(self, column: str) -> int:
        return round(100 * self.number(column, -MAX_PRICE / 100, MAX_PRICE / 100))

    def step(self) -> int:
        clock = _CLOCK.fullmatch(self.cells["time"].upper())
        if clock is None or int(clock[1]) > 23:
            remedy = "Write the start of a quarter of an hour, from 00:00 to 23:45."
            raise BadInput(f"{self.where}: time is {self.cells['time'][:40]!r}. {remedy}")
        hour = int(clock[1]) % 12 + 12 * (clock[3] == "PM") if clock[3] else int(clock[1])
        return (60 * hour + int(clock[2])) // STEP_MINUTES


def read_households(path: Path, encoding: str | None = None, decimal: str = "") -> list[House]:
    """Return the houses in the order of their first rows. Raises `BadInput` or `OSError`."""
    rows: dict[str, list[_Row]] = {}
    for row in _read(path, ("household", "time"), ("used_kwh", "solar_kwh", "battery_kwh"), encoding, decimal):
        if not row.cells["household"]:
            raise BadInput(f"{row.where}: the household has no name. Write its name in each row.")
        rows.setdefault(row.cells["household"], []).append(row)
    if len(rows) > MOST:
        raise BadInput(f"{path} has {len(rows)} households. Use at most {MOST}.")
    return [_house(name, own) for name, own in rows.items()]


def read_prices(path: Path, encoding: str | None = None, decimal: str = "") -> Tariff:
    """Return the prices of each step. Raises `BadInput` or `OSError`."""
    rows = _by_step(_read(path, ("time",), ("retail_cents", "feed_in_cents"), encoding, decimal))
    tariff: list[GridPrices] = []
    for start, end in pairwise([*rows, STEPS]):
        row = rows[start]
        prices = GridPrices(row.price("retail_cents"), row.price("feed_in_cents"))
        if prices.feed_in > prices.retail:
            raise BadInput(f"{row.where}: feed_in_cents is above retail_cents, so no trade pays. Check both prices.")
        tariff += [prices] * (end - start)
    return tariff


def _house(name: str, unordered: Sequence[_Row]) -> House:
    rows = _by_step(unordered)
    steps = min(end - start for start, end in pairwise([*rows, STEPS]))
    for start, end in pairwise([*rows, STEPS]):
        if end - start != steps:
            hour, minute = divmod((start + steps) * STEP_MINUTES, 60)
            remedy = "Give readings at equal intervals for the whole day."
            raise BadInput(f"{rows[start].where}: {name!r} has no row for {hour:02}:{minute:02}. {remedy}")
    batteries = {row.wh("battery_kwh", optional=True) for row in unordered} - {0}
    if len(batteries) > 1:
        raise BadInput(f"{rows[0].where}: {name!r} has several values of battery_kwh. Give only the capacity.")
    made = _spread([row.wh("solar_kwh", optional=True) for row in rows.values()], steps)
    used = _spread([row.wh("used_kwh") for row in rows.values()], steps)
    return House(name, made, used, max(batteries, default=0))


def _spread(readings: Sequence[int], steps: int) -> tuple[int, ...]:
    """Divide each reading among its steps, without losing a Wh."""
    return tuple((wh + step) // steps for wh in readings for step in range(steps))


def _by_step(rows: Sequence[_Row]) -> dict[int, _Row]:
    found: dict[int, _Row] = {}
    for row in rows:
        if found.setdefault(row.step(), row) is not row:
            raise BadInput(f"{row.where}: this time of day occurs twice. Give the rows of one day only.")
    if 0 not in found:
        first = found[min(found)]
        whose = f" of {first.cells['household']!r}" if "household" in first.cells else ""
        raise BadInput(f"{first.where}: the day{whose} starts too late. Add a row for 00:00.")
    return dict(sorted(found.items()))


def _read(path: Path, texts: Sequence[str], amounts: Sequence[str], encoding: str | None, decimal: str) -> list[_Row]:
    with path.open("rb") as source, as_text(source, encoding) as text:
        table = Table(text, str(path), [*texts, *amounts])
        places = {column: table.place(column) for column in (*texts, *amounts)}
        numbers = Numbers(table.separator, decimal)
        rows = [
            _Row(f"{path}, line {line}", {column: cleaned(cells[place]) for column, place in places.items()}, numbers)
            for line, cells in table.rows()
        ]
    if not rows:
        raise BadInput(f"{path} has only a header. Add the rows of one day.")
    numbers.learn(row.cells[column] for row in rows for column in amounts)
    return rows
