"""Runs the search for other agents' tools as a step of a durable turn.

A replay needs the tools that the model was offered, even while their agent is being restarted. The first search waits
for such an agent, because an answer without its tools would be stored too. A node waits only once for each
absence, and then offers the tools that it remembers. So only the turns that call these tools depend on the agent.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from ..._concurrency._retry import retry
from ..._lowlevel import Bus, node_local
from ..._lowlevel.storage import JournalStore, TurnContext
from ...errors import NotConnected
from .._outages import outlasting, patient_step
from ._codec import FoundTools
from ._outages import ToolOutage

RETURN_S = 120.0
"""Seconds to wait for an agent whose tools this node has found before."""
START_S = 30.0
"""Seconds to wait for any other agent that was selected by name."""
FORGET_S = 86_400.0
"""Seconds after which an absent agent counts as removed, unless it was selected by name."""
POLL_S = 1.0
SEARCHES = 256
"""The number of distinct searches that a node remembers."""

Offers = Mapping[str, FoundTools]
"""The replies to a search, by agent."""


def absent_tools(agent: str) -> ToolOutage:
    return ToolOutage(
        f"this turn needs the tools of agent {agent!r}, which does not reply or cannot reach its MCP server. Start "
        "that agent or server, and send the request again."
    )


@dataclass(slots=True)
class _Expectation:
    """What one search should find.

    Attributes:
        agent: The agent that was selected by name, if any.
        known: The result of the last search.
        absent_since_s: The loop time since which each expected agent has not replied.
    """

    agent: str | None
    known: Offers = field(default_factory=dict[str, FoundTools])
    absent_since_s: dict[str, float] = field(default_factory=dict[str, float])

    def complete(self, offers: Offers, now_s: float) -> Offers | None:
        """Add the tools of absent agents to the replies. Return None if the turn should wait. Raises `ToolOutage`."""
        self.absent_since_s = {agent: self.absent_since_s.get(agent, now_s) for agent in self._absent(offers)}
        completed = dict(offers)
        for agent, since_s in self.absent_since_s.items():
            if now_s < since_s + (RETURN_S if agent in self.known else START_S):
                return None
            if agent not in self.known:
                raise absent_tools(agent)
            if agent == self.agent or now_s < since_s + FORGET_S:
                completed[agent] = self.known[agent]
        self.known = completed
        return completed

    def _absent(self, offers: Offers) -> list[str]:
        """Return the expected agents that have not replied, except those whose tools have moved to other agents."""
        names = {tool.name for found in offers.values() for tool in found.tools}
        missed = [agent for agent, found in self.known.items() if any(tool.name not in names for tool in found.tools)]
        return [agent for agent in (missed if self.agent is None else [self.agent]) if agent not in offers]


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

    if stored := await patient_step(ctx, f"find tools {agent or ''} {text[:200]!a}", record):
        return {name: FoundTools.FromString(b64decode(found)) for name, found in stored.items()}
    if offers is None:
        return await outlasting(ctx, "find tools", partial(_search_patiently, ctx, text, agent, search))
    return offers


async def _search_patiently(
    ctx: TurnContext, text: str, agent: str | None, search: Callable[[], Awaitable[Offers]]
) -> Offers:
    expectations = node_local(ctx, _Expectations)
    expected = expectations.pop((ctx.me, agent, text), None) or _Expectation(agent)
    expectations[ctx.me, agent, text] = expected
    if len(expectations) > SEARCHES:
        del expectations[next(iter(expectations))]
    while True:
        replies = await retry(search, NotConnected, POLL_S, timeout_s=RETURN_S)
        offers = {name: found for name, found in replies.items() if not found.unavailable}
        if (completed := expected.complete(offers, ctx.now())) is not None:
            return completed
        await asyncio.sleep(POLL_S)
