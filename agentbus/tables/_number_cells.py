"""Parse numeric cells with decimal commas and thousands separators. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from unicodedata import normalize

from ..errors import AgentBusError

NOTHING = frozenset(("", "-", "--", "n/a", "#n/a", "na", "nan", "null", "none", "nil"))
"""The lower-case strings that mark a missing reading."""
SHOWN = 40
"""The number of characters of an invalid cell that an error shows."""
_GROUPS = re.compile(r"[+-]?\d{1,3}(?:(?P<mark>[.,' ])\d{3})(?:(?P=mark)\d{3})*")
"""Matches an integer with thousands separators."""


class BadInput(AgentBusError, ValueError):
    """A table cannot be read. The message names the line and the problem."""


def cleaned(text: str) -> str:
    """Strip surrounding whitespace, and normalize characters such as full-width digits."""
    return (text if text.isascii() else normalize("NFKC", text)).strip()


class Numbers:
    """Parses the numbers of one table.

    Args:
        separator: the table's cell separator.

    Attributes:
        mark: the decimal mark, which is ``.`` or ``,``, or empty while it is unknown.
    """

    def __init__(self, separator: str) -> None:
        self._separator = separator
        self.mark = ""

    def learn(self, cells: Iterable[str]) -> None:
        """Determine the decimal mark from the first unambiguous number."""
        for cell in map(cleaned, cells):
            if self.mark:
                return
            last = max(cell.rfind("."), cell.rfind(","))
            if last >= 0 and cell[:1].lstrip("+-").isdigit() and cell[-1:].isdigit():
                mark, other = cell[last], ".,"[cell[last] == "."]
                if other in cell or not _GROUPS.fullmatch(cell):
                    self.mark = mark if cell.count(mark) == 1 else other

    def read(self, text: str) -> tuple[float, str]:
        """Return the number and its normalized text. Raises `ValueError` with an explanation."""
        cell = cleaned(text)
        if "," not in cell and self.mark != ",":
            try:
                return float(cell), cell
            except ValueError:
                pass
        if cell.casefold() in NOTHING:
            return float("nan"), "nan"
        if cell.startswith("#"):
            raise ValueError(f"is {cell[:SHOWN]!r}, an error of the spreadsheet. Fix its formula")
        mark = self.mark
        if not mark and "," in cell:
            if self._separator != ";" and _GROUPS.fullmatch(cell):
                plain = cell.replace(",", "")
                decimal = cell.replace(",", ".")
                raise ValueError(f"is {cell!r}, which may be {decimal} or {plain}: write it without the comma")
            mark = self.mark = ","
        number = cell.replace("'", "").replace(" ", "")
        if mark == ",":
            number = number.replace(".", "").replace(",", ".")
        elif mark == ".":
            number = number.replace(",", "")
        try:
            return float(number), number
        except ValueError:
            raise ValueError(f"is {text[:SHOWN]!r}, not a number (write nan where there is no reading)") from None
