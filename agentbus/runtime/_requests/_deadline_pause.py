"""Stops the default deadline of a request while its handler waits for a person.

The caller does the same when a note reports the wait (see `RequestCall.noted`). An explicit deadline always runs.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from ...agents._handler_context import Context
from ...messaging._requests._accepted_request_tracking import key_of

# pyright: reportPrivateUsage=false


@contextmanager
def deadline_paused(ctx: Context) -> Generator[None]:
    """Suspend the default deadline during the block, and restart it afterwards."""
    inbound = ctx._inbound
    if inbound is None or inbound.frame.asking is None or not inbound.frame.asking.queue_ms:
        yield
        return
    key = key_of(ctx._host.port, inbound, ctx._index)
    handling = ctx._host.port.bus.pending.handler_of(key)
    if handling is None or not any(inbound.frame.deadlines_ms):
        yield
        return
    handling.note()
    handling.pauses += 1
    ctx._moved_deadline_s = float("inf")
    try:
        yield
    finally:
        if handling.is_at(key):  # The block may be in a task that outlives the handler.
            handling.pauses -= 1
            handling.until_s = ctx._host.port.bus.loop.time() + inbound.frame.deadlines_ms[ctx._index] / 1000
            if not handling.pauses:
                ctx._moved_deadline_s = handling.until_s
