"""Runs the search for other agents' tools as a step of a durable turn.

A replay needs the tools that the model was offered, even while their agent is being restarted. The first search waits
for such an agent, because an answer without its tools would be stored too. An agent may also have been removed for
good, so a node waits only once for each absence.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from math import inf

from ..._concurrency._retry import retry
from ..._lowlevel import Bus, node_local
from ..._lowlevel.storage import JournalStore, TurnContext
from ...errors import NotConnected
from ._codec import FoundTools

RETURN_S = 120.0
"""Seconds to wait for an agent whose tools this node has found before."""
START_S = 30.0
"""Seconds to wait for any other agent that was selected by name."""
POLL_S = 1.0
SEARCHES = 256
"""The number of distinct searches that a node remembers."""

Offers = Mapping[str, FoundTools]
"""The replies to a search, by agent."""


@dataclass(slots=True)
class _Expectation:
    """What one search should find.

    Attributes:
        agent: The agent that was selected by name, if any.
        owners: The agent of each tool that the last search has found.
        absent_since_s: The loop time since which an expected agent has not replied.
    """

    agent: str | None
    owners: dict[str, str] = field(default_factory=dict[str, str])
    absent_since_s: float = inf

    def accept(self, offers: Offers, now_s: float) -> bool:
        """Return whether a turn should continue with these replies, and if so, remember them."""
        owners = {tool.name: agent for agent, found in offers.items() for tool in found.tools}
        lost = any(name not in owners and agent not in offers for name, agent in self.owners.items())
        if lost or (self.agent is not None and self.agent not in offers):
            self.absent_since_s = min(self.absent_since_s, now_s)
            if now_s < self.absent_since_s + (RETURN_S if lost else START_S):
                return False
        else:
            self.absent_since_s = inf
        self.owners = owners
        return True


class _Expectations(dict[tuple[str, str | None, str], _Expectation]):
    """A node's latest searches, by the searching agent, the selected agent and the search words."""

    def __init__(self, _: Bus) -> None:
        super().__init__()


async def search_in_step(
    ctx: TurnContext, text: str, agent: str | None, search: Callable[[], Awaitable[Offers]]
) -> Offers:
    """Return the stored replies to a search. Replies that are empty or too large are not stored."""
    offers: Offers | None = None

    async def record() -> dict[str, str]:
        nonlocal offers
        offers = await _search_patiently(ctx, text, agent, search)
        encoded = {name: b64encode(found.SerializeToString()).decode() for name, found in offers.items() if found.tools}
        room = (await node_local(ctx, JournalStore).bucket()).max_value // 2
        return encoded if sum(map(len, encoded.values())) <= room else {}

    if stored := await ctx.step(f"find tools {agent or ''} {text[:200]!a}", record):
        return {name: FoundTools.FromString(b64decode(found)) for name, found in stored.items()}
    return await _search_patiently(ctx, text, agent, search) if offers is None else offers


async def _search_patiently(
    ctx: TurnContext, text: str, agent: str | None, search: Callable[[], Awaitable[Offers]]
) -> Offers:
    expectations = node_local(ctx, _Expectations)
    expected = expectations.pop((ctx.me, agent, text), None) or _Expectation(agent)
    expectations[ctx.me, agent, text] = expected
    if len(expectations) > SEARCHES:
        del expectations[next(iter(expectations))]
    while True:
        offers = await retry(search, NotConnected, POLL_S, timeout_s=RETURN_S)
        if expected.accept(offers, ctx.now()):
            return offers
        await asyncio.sleep(POLL_S)
