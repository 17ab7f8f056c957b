"""Identify the bottleneck of a load test: the generators, the agents, the server, or none. This module does no I/O.

`agentbus.load._bottleneck_diagnosis` evaluates the generators. This module also evaluates the agent processes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from agentbus.load._bottleneck_diagnosis import FULL, GeneratorStrain, Limit, behind, is_generator, signs_of

from .settings import Settings

__all__ = ["GeneratorStrain", "Limit", "TargetStrain", "judge"]


@dataclass(frozen=True, slots=True)
class TargetStrain:
    """The CPU usage and the event loop lag of one agent process."""

    processor: float
    loop_lag_s: float


def judge(
    settings: Settings, due: int, sent: int, generators: Sequence[GeneratorStrain], targets: Sequence[TargetStrain]
) -> Limit:
    """Return the bottleneck of a test."""
    busiest = max(one.processor for one in targets)
    signs = f"{signs_of(due, sent, generators)}; the agent processes used up to {busiest:.0%} of a CPU core"
    if settings.rate and not behind(due, sent, generators):
        spare = " The agent processes were near their limit." if busiest >= FULL else ""
        return Limit(
            "nothing", f"The schedule was kept, so the system under test caused the latencies.{spare} ({signs})"
        )
    if is_generator(generators, scheduled=bool(settings.rate)):
        shared = " The generator, the agents and the broker share one process." if settings.together else ""
        measured = "The results measure the generator." if settings.rate else "The server may handle more load."
        remedy = (
            "Use more --processes, a lower --rate, or a faster machine."
            if any(one.processor >= FULL for one in generators)
            else "The generator was delayed although its CPU core was not saturated. Stop other work on this machine."
        )
        text = f"The generator, not the server, was the limit.{shared} {measured} {remedy} ({signs})"
        return Limit("generator", text)
    if busiest >= FULL:
        return Limit("agents", f"The agent processes were the limit. Use more --processes or lighter agents. ({signs})")
    what = "round trips to the server" if settings.pattern != "publish" else "the connection to the server"
    return Limit("server", f"The generators and agents had CPU time to spare, so {what} limited the rate. ({signs})")
