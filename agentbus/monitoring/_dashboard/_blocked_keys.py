"""Name the blocked keys of an entity on its problem's card.

Keys can be personal data. They are therefore read from the entity's bucket, which needs an operator, and they are not
part of the problem, which also reaches the metrics and the webhook.
"""

from __future__ import annotations

from contextlib import suppress

from ..._inspection._operations import open_keys
from ..._lowlevel.timelines import has_failed
from ...errors import AgentBusError
from ._lists import Json
from ._network import NetworkFacts

NAMED = 5
"""The number of keys that a card names."""


async def name_blocked_keys(facts: NetworkFacts, card: Json) -> None:
    """Give the card, or its effect, the keys that it counts, and a link to the key that has waited longest."""
    homes = {each.name: each.home for each in facts.broker.entities}
    for problem in (card, *card["effects"]):
        kind, _, entity = problem["key"].partition("/")
        if kind not in ("retried", "stalled") or entity not in homes or not facts.node.transport.connected:
            continue
        with suppress(AgentBusError):  # The problem is also worth showing without its keys.
            unfinished = await open_keys(facts.node, homes[entity], homes[entity].partitions)
            # A hanging handler has the oldest event among those that have not failed.
            blocked = (each for each in unfinished if has_failed(each) == (kind == "retried"))
            if keys := [each.key for each in sorted(blocked, key=lambda each: each.first)][: problem["count"]]:
                problem["title"] = _title(entity, keys)
                problem["view"] = "key", {"agent": entity, "key": keys[0]}


def _title(entity: str, keys: list[str]) -> str:
    if len(keys) == 1:
        return f"The key {keys[0]} of {entity} is blocked"
    more = f" and {len(keys) - NAMED:,} more" * (len(keys) > NAMED)
    return f"The keys {', '.join(keys[:NAMED])}{more} of {entity} are blocked"
