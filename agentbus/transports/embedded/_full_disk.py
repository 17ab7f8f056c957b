"""Decide when a server's disk is nearly full, and when to restart a nats-server whose disk was full.

After a failed write, nats-server stores nothing until a restart.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from pathlib import Path

from ..._support._disk_space import ENOUGH_BYTES, disk_usage, is_full
from ...observability._loggers import get_logger

NEARLY_FULL_PERCENT = 80
AMPLE_BYTES, AMPLE_NEARLY_FULL_PERCENT = 20 << 30, 90
"""This much free space holds a whole store of the default size, so such a disk gets the later warning."""
POLL_S = 0.25


def low_space_warning(folder: Path) -> str:
    """Describe the usage of a folder's disk if the disk is nearly full. Otherwise, return an empty string."""
    _, used, free = disk_usage(folder)
    # Like df, leave out the blocks that are reserved for root. Some network file systems report no size.
    percent = math.ceil(100 * used / max(1, used + free))
    if percent < (NEARLY_FULL_PERCENT if free < AMPLE_BYTES else AMPLE_NEARLY_FULL_PERCENT):
        return ""
    return f"{percent}% of the disk is used, and {free >> 20:,} MiB are free"


async def wait_if_full(folder: Path, *, write_failed: bool = False) -> bool:
    """Return whether the disk was full. If it was, first wait until it has enough space again."""
    if not write_failed and not is_full(folder, was_full=False):
        return False
    remedy = f"free at least {ENOUGH_BYTES >> 20} MiB. The server then recovers by itself"
    get_logger("agentbus.machine").error("the disk is full or refuses writes", folder=str(folder), remedy=remedy)
    while is_full(folder, was_full=True):  # noqa: ASYNC110 - there is no event for free space
        await asyncio.sleep(POLL_S)
    return True


async def until_space_returns(folder: Path, write_failed: Callable[[], bool] = lambda: False) -> None:
    """Return when the disk has been full, and has space again."""
    while not await wait_if_full(folder, write_failed=write_failed()):  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    get_logger("agentbus.machine").warning("the disk has space, so nats-server will be restarted")
