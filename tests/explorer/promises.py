"""Connects each check to the sentence of the manual that it tests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass


class BrokenPromise(AssertionError):
    """The system has behaved differently from what the manual says."""


@dataclass(frozen=True)
class Promise:
    """A quotation from a page in docs/guides."""

    page: str
    quote: str

    def check(self, holds: object, *details: object) -> None:
        if not holds:
            raise BrokenPromise(f'{self.page} says "{self.quote}", but the explorer saw {details}')

    def check_once(self, found: Iterable[str], required: Iterable[str]) -> None:
        """Check that no required item is missing, and that no item is repeated."""
        counts = Counter(found)
        missing = [each for each in required if each not in counts]
        repeated = [each for each, count in counts.items() if count > 1]
        self.check(not missing and not repeated, {"missing": missing, "repeated": repeated})
