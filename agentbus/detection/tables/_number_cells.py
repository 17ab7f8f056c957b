"""Cells with numbers, as people and spreadsheets write them. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from unicodedata import normalize

from ...errors import AgentBusError

NOTHING = frozenset(("", "-", "--", "n/a", "#n/a", "na", "nan", "null", "none", "nil"))
"""Texts that mean that there is no reading, in small letters."""
SHOWN = 40
"""Characters of a wrong text that are told."""
_GROUPS = re.compile(r"[+-]?\d{1,3}(?:(?P<mark>[.,' ])\d{3})(?:(?P=mark)\d{3})*")
"""A whole number in groups of three digits."""


class BadInput(AgentBusError, ValueError):
    """A table that can't be read. Says which line, and what is wrong with it."""


def cleaned(text: str) -> str:
    """The text without what does not show: blanks around it, and digits of other widths."""
    return (text if text.isascii() else normalize("NFKC", text)).strip()


class Numbers:
    """Reads the numbers of one table.

    Args:
        separator: the table's.

    Attributes:
        mark: what stands before the decimals: ``.``, ``,``, or empty while that is not known.
    """

    def __init__(self, separator: str) -> None:
        self._separator = separator
        self.mark = ""

    def learn(self, cells: Iterable[str]) -> None:
        """Looks for a number that can be read in one way only."""
        for cell in map(cleaned, cells):
            if self.mark:
                return
            last = max(cell.rfind("."), cell.rfind(","))
            if last >= 0 and cell[:1].lstrip("+-").isdigit() and cell[-1:].isdigit():
                mark, other = cell[last], ".,"[cell[last] == "."]
                if other in cell or not _GROUPS.fullmatch(cell):
                    self.mark = mark if cell.count(mark) == 1 else other

    def read(self, text: str) -> tuple[float, str]:
        """The number, and how it is written here. Raises ValueError, which says what is wrong."""
        cell = cleaned(text)
        if "," not in cell and self.mark != ",":
            try:
                return float(cell), cell
            except ValueError:
                pass
        if cell.casefold() in NOTHING:
            return float("nan"), "nan"
        if cell.startswith("#"):
            raise ValueError(f"is {cell[:SHOWN]!r}, an error of the spreadsheet: mend its formula")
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
