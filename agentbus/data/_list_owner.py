"""`ListOwner`, the owner's side of private set intersection."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from typing import ClassVar

from .._validation import count, text
from ..agents._agent import Agent, kept
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError
from ._codec import AskOverlap, DataOffer, DescribeData, OverlapPoints
from ._owner_folder import OwnerFolder
from ._private_table import read_entries
from ._set_intersection import POINT, Blinder, check_allowance, distinct, point_of, sodium
from ._table_owner import warn_of_unverified_askers
from ._terms import asker_names, check_asker


class ListOwner(Agent):
    """Lets other agents or nodes find out which of their entries are in a private list. See `overlap`.

    The agent is named after its node. The constructor reads the list.

    Args:
        table: The path of a CSV file.
        column: The column with the entries.
        askers: The names of the agents or nodes that may ask.
        most: The total number of entries that one asker may ever test. Without a limit, an asker could discover the
            list by guessing.
        folder: The folder that records how many entries each asker has tested. Only one owner agent can use the folder
            at a time.
        new: Set this to true for the first start, when `folder` has no records yet. If `new` is false, a folder without
            records is an error. Existing records are never reset.

    Raises:
        BadInput: The file cannot be read, or lacks the column.
        ConfigurationError: The folder has no records and `new` is false, an argument is invalid, or the extra
            ``security`` is not installed.
    """

    description: ClassVar[str] = "Finds common entries with a private list."
    named_after_node: ClassVar[bool] = True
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
    ) -> None:
        sodium()
        self._askers = kept(self, "askers", lambda: asker_names(askers))
        self._most = count("most", most)
        if not 0 < self._most < 1 << 63:
            raise ConfigurationError(f"most={most} is invalid. Use a number of entries above 0")
        # A restart must not read the list again, because its errors quote cells and would reach the realm's history.
        self._folder = kept(self, "folder", lambda: OwnerFolder(folder, new=new))
        self._points = kept(self, "points", lambda: _read_points(table, text("column", column)))
        self._tested = Counter[str]()

    @lifespan
    async def use_folder(self, ctx: Context) -> AsyncIterator[None]:
        """Lock the folder, and load how many entries each asker has tested."""
        with self._folder.opened() as records:
            self._tested.clear()
            for record in records:
                if record["kind"] == "overlap":
                    self._tested[record["asker"]] += record["entries"]
            if not self._points:
                ctx.log.warning("the list has no entries")
            warn_of_unverified_askers(ctx)
            yield

    @rpc(DescribeData, DataOffer)
    async def offer(self, request: DescribeData, ctx: Context) -> DataOffer:
        """Return how many entries the sender may still test."""
        if ctx.sender not in self._askers:
            return DataOffer(kind="list")
        return DataOffer(kind="list", budget=self._most, left=self._left(ctx.sender))

    @rpc(AskOverlap, OverlapPoints)
    async def intersect(self, request: AskOverlap, ctx: Context) -> OverlapPoints:
        """Multiply the asker's points and the list's points by a new secret."""
        check_asker(self._askers, ctx.sender, ctx.me)
        check_allowance(len(request.points) // POINT, self._left(ctx.sender), ctx.me)
        blinder = Blinder(ctx.work)
        asked = await blinder.points(request.points)
        owned = await blinder.points(self._points)
        await ctx.work(owned.sort)  # The order of the file would tell the asker where a common entry stands.
        await ctx.work(self._charge, len(asked), ctx.sender, ctx.me, ctx.clock())
        return OverlapPoints(asked=b"".join(asked), owned=b"".join(owned))

    def _left(self, asker: str) -> int:
        return max(0, self._most - self._tested[asker])

    def _charge(self, entries: int, asker: str, owner: str, now_s: float) -> None:
        with self._folder.lock:
            check_allowance(entries, self._left(asker), owner)
            self._folder.append("overlap", asker, now_s, entries=entries)
            self._tested[asker] += entries


def _read_points(table: str | os.PathLike[str], column: str) -> bytes:
    """Hash the list to points. This step needs no secret, so all questions share its result."""
    return b"".join(map(point_of, distinct(read_entries(table, column))))
