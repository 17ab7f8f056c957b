"""Parse numeric cells with decimal commas and thousands separators. This module does no I/O.

`readings` is the parser. It returns two results for a cell such as ``1.002``, which is about one in English and about a
thousand in German. `Numbers` chooses between them by the table's other cells. The owner of a private table must not do
that, so it calls `readings` itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from unicodedata import normalize

from ..errors import AgentBusError

NOTHING = frozenset(("", "-", "--", "n/a", "#n/a", "na", "nan", "null", "none", "nil"))
"""The lower-case strings that mark a missing reading."""
SHOWN = 40
"""The number of characters of an invalid cell that an error shows."""
TYPOGRAPHIC = str.maketrans("\u2212\u2019", "-'")
"""Replaces the typographic minus sign and apostrophe."""
_MARKS = {".": "point", ",": "comma"}
_PLAIN = {mark: re.compile(rf"[+-]?(?:\d+(?:[{mark}]\d*)?|[{mark}]\d+)(?:[eE][+-]?\d+)?", re.ASCII) for mark in _MARKS}
_GROUPED = {
    # In India, the inner groups have two digits.
    ".": re.compile(r"[+-]?[1-9]\d{0,2}(?P<group>[,' ])(?:\d{2,3}(?P=group))*\d{3}(?:\.\d*)?", re.ASCII),
    ",": re.compile(r"[+-]?[1-9]\d{0,2}(?P<group>[.' ])(?:\d{3}(?P=group))*\d{3}(?:,\d*)?", re.ASCII),
}
"""For each decimal mark, the pattern of a number with thousands separators."""
_NOT_FINITE = re.compile(r"[+-]?(?:inf|infinity|nan)", re.IGNORECASE | re.ASCII)


class BadInput(AgentBusError, ValueError):
    """A table cannot be read. The message names the line and the problem."""


def cleaned(text: str) -> str:
    """Strip surrounding whitespace, and normalize characters such as full-width digits."""
    return (text if text.isascii() else normalize("NFKC", text)).strip()


def readings(cell: str, mark: str = "") -> dict[str, str]:
    """Return the number that a cleaned cell means under each decimal mark that fits, in the syntax of Python.

    Args:
        mark: the only decimal mark to try. By default, both are tried.
    """
    if not cell.isascii():
        cell = cell.translate(TYPOGRAPHIC)
    found: dict[str, str] = {}
    for each in mark or _MARKS:
        if _PLAIN[each].fullmatch(cell):
            found[each] = cell.replace(each, ".")
        elif grouped := _GROUPED[each].fullmatch(cell):
            found[each] = cell.replace(grouped["group"], "").replace(each, ".")
    return found


class Numbers:
    """Parses the numbers of one table, which must all have the same decimal mark.

    The first number that fits only one mark decides. Until then, a number such as ``1.002`` or ``1,002`` is refused,
    except that the point is a decimal point in a comma-separated table. Call `learn` first to let later rows decide.

    Args:
        separator: the table's cell separator.
        mark: the decimal mark, if the user has named it.

    Attributes:
        mark: the decimal mark, which is ``.`` or ``,``, or empty while it is unknown.
    """

    def __init__(self, separator: str, mark: str = "") -> None:
        self._separator = separator
        self.mark = mark
        self._deciding_cell = ""

    def learn(self, cells: Iterable[str]) -> None:
        """Determine the decimal mark from the first unambiguous number."""
        for cell in map(cleaned, cells):
            if self.mark:
                return
            if len(found := readings(cell)) == 1:
                (self.mark,) = found
                self._deciding_cell = cell

    def is_ambiguous(self, text: str) -> bool:
        """Return whether `read` would refuse this cell only because the decimal mark is still unknown."""
        if self.mark or (self._separator == "," and "," not in text):
            return False
        return len(set(readings(cleaned(text)).values())) > 1

    def read(self, text: str) -> tuple[float, str]:
        """Return the number and its normalized text. Raises `ValueError` with an explanation."""
        cell = cleaned(text)
        found = readings(cell, self.mark)
        if not found:
            return self._other_value(cell)
        if not self.mark and ("." in cell or "," in cell):
            if self.is_ambiguous(cell):
                raise ValueError(
                    f"is {cell!r}, which may be {' or '.join(sorted(found.values(), key=float))}. Specify the "
                    "decimal mark with '--decimal .' or '--decimal ,'"
                )
            self.mark, self._deciding_cell = "." if "." in found else ",", cell
        number = found[self.mark or "."]
        return float(number), number

    def _other_value(self, cell: str) -> tuple[float, str]:
        """Read a missing or infinite value, or explain why the cell is not a number."""
        if cell.casefold() in NOTHING:
            return float("nan"), "nan"
        if _NOT_FINITE.fullmatch(cell):
            return float(cell), cell
        found = f"is {cell[:SHOWN]!r}"
        if cell.startswith("#"):
            raise ValueError(f"{found}, which is a spreadsheet error. Fix the cell's formula")
        if not readings(cell):
            raise ValueError(f"{found}, not a number (write nan where there is no reading)")
        source = repr(self._deciding_cell[:SHOWN]) if self._deciding_cell else "--decimal"
        raise ValueError(
            f"{found}, which does not fit the decimal {_MARKS[self.mark]} that {source} implies. Write all numbers "
            "with the same decimal mark, which you can specify with --decimal"
        )
