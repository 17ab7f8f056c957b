"""Combines each feature with each set of faults."""

from itertools import cycle, product

from agentbus.testing import Simulation
from agentbus.testing._fault_kinds import DEFAULT_KINDS

from .conversations import Conversations
from .durable_handlers import DurableHandlers
from .durable_turns import DurableTurns
from .entities import Entities
from .jobs import Jobs
from .requests_and_streams import RequestsAndStreams
from .singletons import Singletons

FEATURES = {
    "handlers": DurableHandlers,
    "singletons": Singletons,
    "entities": Entities,
    "requests": RequestsAndStreams,
    "jobs": Jobs,
    "turns": DurableTurns,
    "conversations": Conversations,
}
FAULTS = {
    "all": (*DEFAULT_KINDS, "stale_read", "clock"),
    "stops": ("stop",),  # Deployments have stronger promises.
    "processes": ("crash", "stop", "pause"),
    "network": ("disconnect", "partition", "freeze", "delay", "outage", "election", "stale_read"),
}


def batches(plans: int, size: int) -> list[tuple[str, str, int]]:
    """Divide plans into calls of `explore`, and return the feature, the faults and the first seed of each."""
    combinations = cycle(product(("all", "processes", "network", "stops", "all"), FEATURES))
    seeds = range(0, plans, size)
    return [(feature, faults, seed) for (faults, feature), seed in zip(combinations, seeds, strict=False)]


def scenario(feature: str, faults: str):
    """Return a scenario for `explore`, or for the line that replays a failure."""

    async def scenario(sim: Simulation) -> None:
        await FEATURES[feature](sim, FAULTS[faults]).run()

    return scenario
