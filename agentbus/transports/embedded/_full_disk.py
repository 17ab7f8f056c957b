"""Decide when to restart a nats-server whose disk was full. After a failed write, it stores nothing until a restart."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from ...observability._loggers import get_logger

FULL_BYTES, ENOUGH_BYTES = 1 << 20, 32 << 20
"""A disk counts as full below the first amount of free space, until the second amount is free."""
POLL_S = 0.25


def free_bytes(folder: Path) -> int:
    """Return the space that this process can use on a folder's disk. The folder need not exist."""
    usage = shutil.disk_usage(next(each for each in (folder, *folder.parents) if each.exists()))
    return usage.total - usage.used if os.name == "posix" and os.geteuid() == 0 else usage.free


def is_full(folder: Path, *, was_full: bool) -> bool:
    """Return whether a folder's disk counts as full."""
    return free_bytes(folder) < (ENOUGH_BYTES if was_full else FULL_BYTES)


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
