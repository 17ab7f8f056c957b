"""The agentbus side and the raw nats-py side that the request figures share."""

from __future__ import annotations

from pathlib import Path

from .._harness.frame import Ground, Measures
from .._harness.pairs import answered
from .._harness.processes import ROOT
from .._sides.samples import REQUEST_BYTES

OURS = "bench._sides.ours"
RAW = "bench._sides.raw_nats"


async def ours(ground: Ground, *, width: int, full: int, to: str | None, packages: Path = ROOT) -> Measures:
    """Measure agentbus, with the responding agent in one process and the requesting node in another."""
    common = {"url": ground.url, "realm": ground.fresh("ask")}
    asking = {"count": ground.count(full, 500), "width": width, "size": REQUEST_BYTES, "to": to}
    return await answered(f"{OURS}:answer_requests", common, f"{OURS}:ask", {**common, **asking}, packages=packages)


async def raw(ground: Ground, *, width: int, full: int) -> Measures:
    """Measure nats-py, with `Client.request` and a coroutine callback that calls `Msg.respond`."""
    common = {"url": ground.url, "subject": ground.fresh("raw-ask")}
    asking = {"count": ground.count(full, 500), "width": width, "size": REQUEST_BYTES}
    return await answered(f"{RAW}:answer_requests", common, f"{RAW}:ask", {**common, **asking})
