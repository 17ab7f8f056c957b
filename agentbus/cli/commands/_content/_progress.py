"""Show the progress of a long operation on standard error, if that is a terminal."""

from __future__ import annotations

import shutil
import sys
import time
from typing import Self

from ..._error_output import printable

EACH_S = 0.1
"""Seconds between two updates."""
UNITS = ("bytes", "KiB", "MiB", "GiB", "TiB")


def sized(size: int) -> str:
    """Format a number of bytes, such as ``1.5 GiB``."""
    value, unit = float(size), 0
    while value >= 1024 and unit < len(UNITS) - 1:
        value, unit = value / 1024, unit + 1
    return f"{size:,} bytes" if unit == 0 else f"{value:.1f} {UNITS[unit]}"


class ProgressLine:
    """A progress line that is erased at the end of the ``with`` block.

    Call it with the completed amount and the total, which is 0 if it is unknown.

    Args:
        what: the name of the operation, such as ``adding photos``.
        unit: the unit of the amounts. The default is bytes.
    """

    def __init__(self, what: str, unit: str = "") -> None:
        self._what = printable(what)
        self._unit = unit
        self._shown = sys.stderr.isatty()
        self._began_s = self._next_s = time.monotonic()
        self._width = 0
        self._first = self._done = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._write("")

    def more(self, size: int) -> None:
        """Add to the completed amount when the total is unknown."""
        self(self._done + size)

    def __call__(self, done: int, total: int = 0) -> None:
        if not self._done:
            self._first = done  # An earlier download already completed this much.
        self._done = done
        now_s = time.monotonic()
        if not self._shown or now_s < self._next_s:
            return
        self._next_s = now_s + EACH_S
        self._write(self._line(done, total, now_s - self._began_s))

    def _line(self, done: int, total: int, since_s: float) -> str:
        if self._unit:
            return f"{self._what}: {done:,} {self._unit}"
        share = f" of {sized(total)} ({min(done / total, 1.0):.0%})" if total else ""
        rate = f", {sized(int((done - self._first) / since_s))}/s" if since_s > 1 else ""
        return f"{self._what}: {sized(done)}{share}{rate}"

    def _write(self, text: str) -> None:
        """Overwrite the line. Padding with spaces works on any terminal."""
        if self._width or text:
            text = text[: shutil.get_terminal_size().columns - 1]
            print(f"\r{text:<{self._width}}", end="" if text else "\r", file=sys.stderr, flush=True)
            self._width = len(text)
