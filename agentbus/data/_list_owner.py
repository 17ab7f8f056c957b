"""`ListOwner`, the owner's side of private set intersection."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable
from typing import ClassVar

from .._lowlevel import create_once
from .._support._validation import count, text
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError
from ._budget_owner import BudgetOwner
from ._codec import AskOverlap, DataOffer, DescribeData, OverlapPoints
from ._csv_file import CsvFormat, Summary
from ._private_table import read_list
from ._set_intersection import POINT, Blinder, check_allowance, distinct, point_of, sodium
from ._spent_totals import entries_account
from ._terms import asker_names


class ListOwner(BudgetOwner):
    """Lets other agents or nodes find out which of their entries are in a private list. See `overlap`.

    The constructor reads the list. The agent's name, folder, lease and total on the broker work as for `TableOwner`.
    Each asker has its own total, which all agents can read.

    Entries are compared as text and are never converted, because codes such as `250.0` and `250.00` can differ. A list
    is refused if all its entries are whole numbers with decimals, or if a spreadsheet has rounded an entry to a form
    such as `1.23457E+15`. A warning counts the entries with such decimals, thousands separators, control characters,
    spreadsheet errors or text markers (`'0471` and `="0471"`). In each case, export the column again as text.

    Args:
        table: The path of a CSV file.
        column: The column's name or position, such as ``"1"``.
        askers: The agents or nodes that may ask.
        most: How many entries one asker may ever test, so that it cannot guess the list.
        folder: As for `TableOwner`.
        new: As for `TableOwner`.
        encoding: As for `Terms`.
        header: As for `Terms`.
        missing: The cell values to treat as missing. Words such as ``NULL``, ``NA`` and ``#N/A`` also count as
            missing, unless this list is empty or includes ``""``. An empty cell is never an entry.
        one_row_per_line: As for `Terms`.

    Raises:
        BadInput: The file cannot be read, or lacks the column.
        ConfigurationError: As for `TableOwner`, or an argument is invalid. The extra ``security`` is required.
    """

    description: ClassVar[str] = "Finds common entries with a private list."
    __agentbus_singleton__: ClassVar[str] = "each copy would count the tested entries separately"
    __agentbus_no_failover__ = "the tested entries are stored in a local folder that a standby cannot read"

    def __init__(
        self,
        table: str | os.PathLike[str],
        *,
        column: str,
        askers: Iterable[str],
        most: int,
        folder: str | os.PathLike[str],
        new: bool = False,
        encoding: str | None = None,
        header: int | None = None,
        missing: Iterable[str] | None = None,
        one_row_per_line: bool = True,
    ) -> None:
        sodium()
        self._most = count("most", most)
        if not 0 < self._most < 1 << 63:
            raise ConfigurationError(f"most={most} is invalid. Use a number of entries above 0")
        settings = create_once(self, "format", lambda: CsvFormat.of(encoding, header, missing, one_row_per_line))
        super().__init__(create_once(self, "askers", lambda: asker_names(askers)), folder, new)
        # A restart must not read the list again, because its errors quote cells and would reach the realm's history.
        self._points, self._summary = create_once(
            self, "list", lambda: _read_points(table, text("column", column), settings)
        )

    @lifespan
    async def use_folder(self, ctx: Context) -> AsyncIterator[None]:
        """Take the name and the folder, and load how many entries each asker has tested."""
        async with self._serving(self._summary, ctx):
            yield

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return how many entries the sender may still test."""
        await self._lease.check(ctx)
        if request.entries:
            async with self._admitted(ctx):
                check_allowance(request.entries, self._left(ctx.sender), ctx.me)
        if ctx.sender not in self._askers:
            return DataOffer(kind="list")
        return DataOffer(kind="list", budget=self._most, left=self._left(ctx.sender))

    @rpc(AskOverlap, OverlapPoints)
    async def intersect(self, request: AskOverlap, ctx: Context) -> OverlapPoints:
        """Multiply the asker's points and the list's points by a new secret."""
        async with self._admitted(ctx):
            check_allowance(len(request.points) // POINT, self._left(ctx.sender), ctx.me)
            blinder = Blinder(ctx.work)
            asked = await blinder.points(request.points)
            owned = await blinder.points(self._points)
            await ctx.work(owned.sort)  # The order of the file would tell the asker where a common entry stands.
            await self._lease.check(ctx)  # A long list takes minutes.
            async with self._spending(ctx):
                await ctx.work(self._charge, len(asked), ctx.sender, ctx.me, ctx.clock())
        return OverlapPoints(asked=b"".join(asked), owned=b"".join(owned))

    def _left(self, asker: str) -> int:
        return max(0, self._most - self._totals.spent(entries_account(asker)))

    def _charge(self, entries: int, asker: str, owner: str, now_s: float) -> None:
        with self._folder.lock:
            check_allowance(entries, self._left(asker), owner)
            self._totals.charge("overlap", asker, now_s, entries=entries)


def _read_points(table: str | os.PathLike[str], column: str, settings: CsvFormat) -> tuple[bytes, Summary]:
    """Hash the list to points. This step needs no secret, so all questions share its result."""
    entries, summary = read_list(table, column, settings)
    return b"".join(map(point_of, distinct(entries))), summary
