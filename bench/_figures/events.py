"""Typed events to an `@on` coroutine, against raw nats-py handing bytes to a coroutine callback.

A publisher at full speed overflows the default mailbox of 65,536 events. agentbus then drops events and counts them.
The handler therefore has ``mailbox=524288``, which is also the limit of nats-py.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from .._harness.frame import Comparison, Figure, Ground, Measures, Side
from .._harness.pairs import delivered
from .._harness.processes import ROOT
from .._sides.samples import SAMPLE_BYTES

OURS = "bench._sides.ours"
RAW = "bench._sides.raw_nats"


async def ours(ground: Ground, built: bool = False, packages: Path = ROOT) -> Measures:
    """Measure agentbus. With `built`, a new message is built for each event."""
    realm, count = ground.fresh("events"), ground.count(300_000, 20_000)
    common = {"url": ground.url, "realm": realm, "count": count}
    return await delivered(
        f"{OURS}:hear_events", common, f"{OURS}:publish_events", {**common, "built": built}, packages=packages
    )


async def raw(ground: Ground) -> Measures:
    """Measure nats-py."""
    common = {"url": ground.url, "subject": ground.fresh("raw-events"), "count": ground.count(300_000, 20_000)}
    return await delivered(f"{RAW}:hear_events", common, f"{RAW}:publish_events", {**common, "size": SAMPLE_BYTES})


FIGURE = Figure(
    name="events",
    title="Events delivered to an @on coroutine, against raw nats-py",
    method=(
        f"One process calls `await node.publish(message)` in a loop for 300,000 protobuf messages of {SAMPLE_BYTES} "
        "bytes, and another process subscribes. nats-py sends prepared payloads of the same size to a coroutine "
        "callback with `await nc.publish(subject, payload)`. Both sides build the message once, and agentbus "
        "serializes it for each event. In the row 'new message for each event', agentbus also builds the message each "
        "time. The time is measured from the first publish to the last handler call, and every event is counted. On "
        "both sides, a subscriber may hold 524,288 pending messages. This is the default of nats-py, and agentbus is "
        "raised to it from its default of 65,536."
    ),
    sides=(Side("agentbus", ours), Side("nats-py", raw), Side("agentbus, made anew", partial(ours, built=True))),
    comparisons=(
        Comparison(
            title="events delivered",
            measure="rate",
            unit="events/s",
            ours="agentbus",
            theirs="nats-py",
            bar=3.5,
        ),
        Comparison(
            title="events delivered, new message for each event",
            measure="rate",
            unit="events/s",
            ours="agentbus, made anew",
            theirs="nats-py",
            bar=2.0,
        ),
        Comparison(
            title="events published, not yet delivered",
            measure="publish_rate",
            unit="events/s",
            ours="agentbus",
            theirs="nats-py",
        ),
    ),
)
