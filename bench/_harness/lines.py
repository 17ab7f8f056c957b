"""A measured value, with an optional bar and a reference value."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Verdict = Literal["met", "missed", "told"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One measured value.

    Attributes:
        title: the description of the value.
        value: the number, or NaN if it could not be measured. NaN misses every bar.
        unit: the unit of the value.
        least, most: the limits of the bar, or None for no limit. A line without a bar is only reported.
        reference: the result of other systems, or the value that theory predicts.
    """

    title: str
    value: float
    unit: str = ""
    least: float | None = None
    most: float | None = None
    reference: str = ""

    @property
    def verdict(self) -> Verdict:
        """Whether it reaches the bar."""
        if self.least is None and self.most is None:
            return "told"
        enough = self.least is None or self.value >= self.least
        within = self.most is None or self.value <= self.most
        return "met" if enough and within else "missed"

    @property
    def bar(self) -> str:
        """The bar, formatted for display."""
        if self.least is not None and self.most is not None:
            return f"{self.least:g} to {self.most:g}"
        if self.least is not None:
            return f">= {self.least:g}"
        return f"<= {self.most:g}" if self.most is not None else ""
