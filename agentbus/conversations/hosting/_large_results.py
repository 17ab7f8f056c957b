"""Stores the result of a step in several journal entries if it does not fit into one."""

from __future__ import annotations

import json
import zlib
from hashlib import sha256
from typing import Any

from ..._lowlevel.storage import TurnContext, positional_step, step_path
from ...errors import CheckpointInvalid
from .._durable_steps import step_room


async def packed(ctx: TurnContext, result: Any) -> list[Any]:
    """Return what the running step must store: ``[result]``, or the name and the number of the result's pieces."""
    room = await step_room(ctx)
    try:
        data = json.dumps(result).encode()
    except TypeError, ValueError:  # The step reports this error.
        return [result]
    if len(data) <= room:
        return [result]
    data = zlib.compress(data, 1)
    # The digest keeps these pieces apart from the pieces of an interrupted attempt.
    name = f"large result {sha256(ascii(step_path()).encode() + data).hexdigest()}"
    starts = range(0, len(data), room)
    with ctx.replaying(name):
        for start in starts:
            await positional_step(ctx, "piece", bytes, data[start : start + room])
    return [name, len(starts)]


async def unpacked(ctx: TurnContext, stored: list[Any]) -> Any:
    """Undo `packed`."""
    if len(stored) == 1:
        return stored[0]
    name, count = stored
    with ctx.replaying(name):
        return json.loads(
            zlib.decompress(b"".join([await positional_step(ctx, "piece", _missing) for _ in range(count)]))
        )


def _missing() -> bytes:
    raise CheckpointInvalid("the turn's journal lacks a piece of a large result. Send the question as a new request.")
