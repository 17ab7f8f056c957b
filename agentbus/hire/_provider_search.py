"""Finds the providers of a job, at its start and while it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

from ..agents._handler_context import Context
from ..errors import AgentBusError, TooFewReplies
from ..runtime._node import Node
from ._codec import RunChunk
from ._listings import listings
from ._model import Listing

REPLY_S = 2.0
"""Seconds for which a running job waits for the listing of a named provider."""


@dataclass(frozen=True, slots=True)
class ProviderSearch:
    """Searches among `names`, or among all agents, for the providers that support `features`."""

    speaker: Node | Context
    names: list[str] | None
    features: frozenset[str]

    async def first(self) -> dict[str, Listing]:
        """Return the providers with which a job starts. Raises `TooFewReplies`."""
        found = await self._offers((), first=True)
        if len(found) < 2:
            running = f"only {found[0].agent!r} is" if found else "none is"
            naming = "" if self.names is None else ", and name them in providers="
            raise TooFewReplies(
                f"checking a result needs two providers, but {running} running. Start more agentbus.hire.Provider "
                f"agents{naming}"
            )
        if len(able := self._able(found)) < 2:
            raise TooFewReplies(
                f"checking a result needs two providers with {' and '.join(sorted(self.features))}, but {len(able)} of "
                "the running providers support this. Let each provider's overridden `execute` accept **features"
            )
        return able

    async def others(self, known: Collection[str]) -> dict[str, Listing]:
        """Return the providers that are not `known`. A search that fails finds none."""
        with suppress(AgentBusError):
            return self._able(await self._offers(known, first=False))
        return {}

    def _able(self, found: list[Listing]) -> dict[str, Listing]:
        return {each.agent: each for each in found if self.features <= set(each.features)}

    async def _offers(self, known: Collection[str], *, first: bool) -> list[Listing]:
        """A price for bytes is not accepted, because the cost of a run must be known in advance."""
        if self.names is None:
            found = await listings(self.speaker, RunChunk)
        else:
            replies = await asyncio.gather(*(self._ask(name, first=first) for name in self.names if name not in known))
            found = [listing for reply in replies for listing in reply]
        return list({each.agent: each for each in found if not each.byte and each.agent not in known}.values())

    async def _ask(self, name: str, *, first: bool) -> list[Listing]:
        try:
            return await listings(self.speaker, RunChunk, to=name, timeout_s=None if first else REPLY_S)
        except AgentBusError as error:
            if first:
                self.speaker.log.warning("a provider is not available", provider=name, error=str(error))
            return []
