"""Signed durable events with shared signatures, against unsigned events.

The ratio for batch signatures varies widely between runs. The receiver limits the rate, although Ed25519 takes little
of its CPU time. Most goes to hashing each event, checking its Merkle proof, and recording it against replays.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from .._harness.frame import Comparison, Figure, Ground, Measures, Side
from .._harness.pairs import delivered
from .._harness.processes import ROOT
from .._sides.samples import SAMPLE_BYTES

SIDES = "bench._sides.signed"


async def stored(ground: Ground, *, signed: bool, packages: Path = ROOT) -> Measures:
    """Durable events from one process to another."""
    count = ground.count(20_000, 300)
    common = {"url": ground.url, "realm": ground.fresh("signatures"), "count": count, "signed": signed, "durable": True}
    sending = {**common, "alone": False}
    return await delivered(f"{SIDES}:hear_events", common, f"{SIDES}:publish_events", sending, packages=packages)


FIGURE = Figure(
    name="signatures",
    title="Signed durable events, 64 in flight, against unsigned ones",
    method=(
        f"20,000 events of {SAMPLE_BYTES} bytes by 64 coroutines. Another process "
        "verifies each event, stores its claim against replays, handles it and acknowledges it. All sides use the same "
        "server, without TLS."
    ),
    sides=(
        Side("shared signatures", partial(stored, signed=True)),
        Side("unsigned", partial(stored, signed=False)),
    ),
    comparisons=(
        Comparison(
            title="durable events with shared signatures, against unsigned",
            measure="rate",
            unit="events/s",
            ours="shared signatures",
            theirs="unsigned",
            bar=0.6,
        ),
    ),
)
