"""Delegated jobs per second, against the same exchange on raw nats-py."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from .._harness.frame import Comparison, Figure, Ground, Measures, Side
from .._harness.pairs import answered
from .._harness.processes import ROOT

SIDE = "bench._sides.contracts"


async def ours(
    ground: Ground, *, width: int, full: int, apart: bool, weight: float = 0.0, packages: Path = ROOT
) -> Measures:
    """Measure `delegate` with bidding agents in another process."""
    common = {"url": ground.url, "realm": ground.fresh("deal")}
    asking = {"count": ground.count(full, 100), "width": width}
    bidding = {**common, "apart": apart, "weight": weight}
    return await answered(f"{SIDE}:bid", bidding, f"{SIDE}:delegate", {**common, **asking}, packages=packages)


async def raw(ground: Ground, *, width: int, full: int, apart: bool) -> Measures:
    """Measure nats-py with the same messages in the same order."""
    common = {"url": ground.url, "realm": ground.fresh("raw-deal")}
    asking = {"count": ground.count(full, 100), "width": width}
    return await answered(f"{SIDE}:raw_bid", {**common, "apart": apart}, f"{SIDE}:raw_delegate", {**common, **asking})


def _sides(what: str, width: int, full: int, apart: bool) -> tuple[tuple[Side, Side], Comparison]:
    mine, theirs = f"agentbus, {what}", f"nats-py, {what}"
    sides = (
        Side(mine, partial(ours, width=width, full=full, apart=apart)),
        Side(theirs, partial(raw, width=width, full=full, apart=apart)),
    )
    return sides, Comparison(title=what, measure="rate", unit="jobs/s", ours=mine, theirs=theirs)


_PAIRS = [
    _sides(f"{how}, {where}", width, full, apart)
    for how, width, full in (("one at a time", 1, 1500), ("64 at once", 64, 6000))
    for where, apart in (("8 bidders on one connection", False), ("8 bidders on one each", True))
]

FIGURE = Figure(
    name="contracts",
    title="Delegated jobs, 8 bidders and one buyer, against raw nats-py",
    method=(
        "A job consists of a call for bids, 8 bids, an award, a result and 7 rejections, which makes 18 publishes. "
        "Replies are awaited. The buyer runs in one process and the 8 bidders in another, where they share one "
        "connection or have one each. When jobs run one at a time, the rate is computed from the median job duration. "
        "With nats-py, the bodies are a few bytes of text. With agentbus, messages are typed, logged at level info, "
        "validated and recorded for `agentbus why`, and each has a deadline. agentbus needs fewer publishes, because "
        "it sends one rejection to all bidders and puts the bids of one node into one frame. With 64 jobs at once, "
        "agentbus also shares frames between jobs."
    ),
    sides=tuple(side for sides, _ in _PAIRS for side in sides),
    comparisons=tuple(comparison for _, comparison in _PAIRS),
)


def against(commit: str, packages: Path) -> Figure:
    """Return the figure with another version of agentbus as its reference. `packages` contains that version."""
    sides: list[Side] = []
    comparisons: list[Comparison] = []
    for policy, weight in (("cooperative", 0.0), ("competitive", 1.0)):
        for how, width, full in (("one at a time", 1, 1000), ("64 at once", 64, 3000)):
            what = f"{policy}, {how}"
            run = partial(ours, width=width, full=full, apart=False, weight=weight)
            sides += (Side(what, run), Side(f"{commit}, {what}", partial(run, packages=packages)))
            comparisons.append(
                Comparison(title=what, measure="rate", unit="jobs/s", ours=what, theirs=sides[-1].name, bar=0.95)
            )
    return Figure(
        name="contracts",
        title=f"Delegated jobs, 8 bidders and one buyer, against {commit}",
        method="The buyer runs in one process, and the 8 bidders share one connection in another.",
        sides=tuple(sides),
        comparisons=tuple(comparisons),
    )
