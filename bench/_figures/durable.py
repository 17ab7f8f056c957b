"""Durable events stored, delivered and acknowledged, against raw nats-py with JetStream."""

from __future__ import annotations

from pathlib import Path

from .._harness.frame import Comparison, Figure, Ground, Measures, Side
from .._harness.pairs import delivered
from .._harness.processes import ROOT
from .._sides.samples import SAMPLE_BYTES

OURS = "bench._sides.ours"
RAW = "bench._sides.raw_nats"
WIDTH = 64


async def ours(ground: Ground, packages: Path = ROOT) -> Measures:
    """agentbus: ``publish(durable=True)`` to ``@on(durable=...)``."""
    common = {"url": ground.url, "realm": ground.fresh("durable"), "count": ground.count(10_000, 500)}
    return await delivered(
        f"{OURS}:hear_stored", common, f"{OURS}:store_events", {**common, "width": WIDTH}, packages=packages
    )


async def raw(ground: Ground) -> Measures:
    """nats-py: `publish` with acknowledgement, a pull consumer, `fetch` and `ack`."""
    name = ground.fresh("raw-durable")
    common = {"url": ground.url, "stream": name, "subject": f"{name}.events", "count": ground.count(10_000, 500)}
    return await delivered(
        f"{RAW}:hear_stored",
        {**common, "width": WIDTH},
        f"{RAW}:store_events",
        {**common, "width": WIDTH, "size": SAMPLE_BYTES},
    )


FIGURE = Figure(
    name="durable",
    title="Durable events, 64 in flight, against raw nats-py with JetStream",
    method=(
        f"64 coroutines publish 10,000 events of {SAMPLE_BYTES} bytes to a file-backed stream, and wait for the stream "
        "to acknowledge each event. Another process handles and acknowledges each event. agentbus uses an @on "
        "coroutine, and nats-py uses `fetch(64)` and `ack`. The time is measured from the first publish until the "
        "last event is handled. Events that the stream then reports as undelivered or unacknowledged count as lost. "
        "The publisher's CPU time is measured from the first publish until the publisher finishes."
    ),
    sides=(Side("agentbus", ours), Side("nats-py", raw)),
    comparisons=(
        Comparison(
            title="durable events stored, delivered and acknowledged",
            measure="rate",
            unit="events/s",
            ours="agentbus",
            theirs="nats-py",
            bar=2.0,
        ),
        Comparison(
            title="durable events stored",
            measure="publish_rate",
            unit="events/s",
            ours="agentbus",
            theirs="nats-py",
        ),
        Comparison(
            title="publisher's CPU time per durable event",
            measure="publish_us",
            unit="us",
            ours="agentbus",
            theirs="nats-py",
            better="less",
        ),
    ),
)
