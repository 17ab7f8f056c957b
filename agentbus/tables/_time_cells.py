"""Parse time cells, which hold dates in various formats or Unix times in various units. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from ._number_cells import SHOWN, Numbers, cleaned, readings

ORDERS = ("day-first", "month-first")
UNITS = {"s": 1.0, "ms": 1e3, "us": 1e6, "ns": 1e9}
"""The units of numeric timestamps, and how many of each make one second."""
DAYS = "days"
"""The unit of spreadsheet dates, which count days from the end of 1899."""
_EPOCH_IN_DAYS = 25569
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")

_CLOCK = r"(?:[T, ]+(\d{1,2}):(\d{2})(?::(\d{2})(?:[.,](\d{1,9}))?)?(?:\s*([AaPp])\.?[Mm]\.?)?)?"
_NUMBERS = re.compile(rf"(\d{{1,4}})([./-])(\d{{1,2}})\2(\d{{1,4}}){_CLOCK}")
_MONTH = re.compile(r"(\d{4})[/-](\d{2})")
"""Matches a month such as 1749-01, which stands for its first day."""
_NAMED = re.compile(rf"(?:(\d{{1,2}})[. -]+)?([A-Za-z]{{3,9}})\.?[ -]+(?:(\d{{1,2}}),?[ -]+)?(\d{{2,4}}){_CLOCK}")


class Times:
    """Parses the times of one table.

    Args:
        order: how to read a date such as 03/07/2014, one of `ORDERS`. If it is empty, it is inferred from the table.
        unit: the unit of numeric timestamps, one of `UNITS`. If it is empty, it is inferred from their size.
        numbers: the parser for numeric timestamps. The default is for a comma-separated table.
    """

    def __init__(self, order: str = "", unit: str = "", numbers: Numbers | None = None) -> None:
        self.order = order
        self.unit = unit
        self._numbers = numbers or Numbers(",")

    def learn(self, cells: Iterable[str]) -> None:
        """Determine the order of day and month from the first unambiguous date."""
        for cell in cells:
            found = _NUMBERS.fullmatch(cleaned(cell))
            if self.order or found is None or len(found[1]) == 4 or found[2] == ".":
                return
            if int(found[1]) > 12 or int(found[3]) > 12:
                self.order = ORDERS[int(found[3]) > 12]

    def learn_numbers(self, cells: Sequence[str]) -> None:
        """Determine the decimal mark, and detect spreadsheet dates: days whose fractions are whole seconds."""
        self._numbers.learn(cells)
        try:
            numbers = [self._numbers.read(cell)[0] for cell in cells if readings(cleaned(cell))]
        except ValueError:
            return  # `read` reports the cell with its line.
        are_days = all(2e4 < n < 8e4 and abs(n * 86400 - round(n * 86400)) < 0.01 for n in numbers)
        if not self.unit and are_days and any(number % 1 for number in numbers):
            self.unit = DAYS

    def read(self, text: str) -> tuple[float, str]:
        """Return the seconds since 1970 and the normalized text. Raises `ValueError` with an explanation."""
        cell = cleaned(text)
        if cell.isdecimal():
            return self._seconds(float(cell)), cell
        if ":" not in cell and readings(cell):
            number, cell = self._numbers.read(cell)
            return self._seconds(number), cell
        try:
            moment = datetime.fromisoformat(cell)
        except ValueError:
            moment = self._date(cell)
            cell = moment.isoformat(" ")
        return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp(), cell

    def _seconds(self, number: float) -> float:
        if not self.unit:
            self.unit = next((unit for unit, size in UNITS.items() if abs(number) < 1e11 * size), "ns")
        if self.unit == DAYS:
            return (number - _EPOCH_IN_DAYS) * 86400
        return number / UNITS[self.unit]

    def _date(self, cell: str) -> datetime:
        if found := _NUMBERS.fullmatch(cell):
            year, month, day = self._ordered(cell, found[1], found[2], found[3], found[4])
            clock = found.groups()[4:]
        elif found := _MONTH.fullmatch(cell):
            year, month, day = found[1], found[2], "1"
            clock = ("",) * 5
        elif (found := _NAMED.fullmatch(cell)) and found[2][:3].lower() in _MONTHS and bool(found[1]) != bool(found[3]):
            year, month, day = found[4], str(_MONTHS.index(found[2][:3].lower()) + 1), found[1] or found[3]
            clock = found.groups()[4:]
        else:
            raise ValueError(f"is {cell[:SHOWN]!r}: write 2014-04-01 00:00:00, or a number of seconds")
        hour, minute, second, fraction, half = clock
        hours = int(hour or 0)
        if half:
            hours = hours % 12 + 12 * (half in "Pp")
        micros = int((fraction or "").ljust(6, "0")[:6] or 0)
        full_year = int(year) + (0 if len(year) == 4 else 2000 if int(year) < 70 else 1900)
        try:
            return datetime(full_year, int(month), int(day), hours, int(minute or 0), int(second or 0), micros)
        except ValueError as error:
            raise ValueError(f"is {cell[:SHOWN]!r}: {error}") from None

    def _ordered(self, cell: str, one: str, mark: str, two: str, three: str) -> tuple[str, str, str]:
        """Return the year, month and day."""
        if len(one) == 4:
            return one, two, three
        order = ORDERS[0] if mark == "." else self.order
        if not order:
            self.learn((cell,))
            order = self.order
        if not order:
            raise ValueError(
                f"is {cell!r}, in which day and month look alike. Give --dates day-first or --dates month-first"
            )
        return (three, two, one) if order == ORDERS[0] else (three, one, two)
