"""What held a load test back: the generators, the agents, the server, or nothing. Pure.

Here the agents' processes are known, too: see `agentbus.load._bottleneck_diagnosis` for the signs of generators.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from agentbus.load._bottleneck_diagnosis import FULL, GeneratorStrain, Limit, behind, is_generator, signs_of

from .settings import Settings

__all__ = ["GeneratorStrain", "Limit", "TargetStrain", "judge"]


@dataclass(frozen=True, slots=True)
class TargetStrain:
    """How hard one process of agents worked."""

    processor: float
    loop_lag_s: float


def judge(
    settings: Settings, due: int, sent: int, generators: Sequence[GeneratorStrain], targets: Sequence[TargetStrain]
) -> Limit:
    """Says what held a test back."""
    busiest = max(one.processor for one in targets)
    signs = f"{signs_of(due, sent, generators)}; agents' processes used up to {busiest:.0%}"
    if settings.rate and not behind(due, sent, generators):
        spare = "; the agents' processes were near their limit" if busiest >= FULL else ""
        return Limit("nothing", f"The schedule was kept: the latencies are the system's{spare}. ({signs})")
    if is_generator(generators, scheduled=bool(settings.rate)):
        shared = "; generator, agents and broker share one process" if settings.together else ""
        measured = "what was measured is the generator" if settings.rate else "the server may take more"
        remedy = (
            "use --processes, a lower --rate, or a faster machine"
            if any(one.processor >= FULL for one in generators)
            else "it was held up though its own processor was not full: free the machine of other work"
        )
        text = f"The generator, not the server, was the limit{shared}: {measured}: {remedy}. ({signs})"
        return Limit("generator", text)
    if busiest >= FULL:
        return Limit("agents", f"The agents' processes were the limit: use --processes, or lighter agents. ({signs})")
    what = "round trips to the server" if settings.pattern != "publish" else "the wire to the server"
    return Limit("server", f"Neither generators nor agents were full: {what} set the pace. ({signs})")
