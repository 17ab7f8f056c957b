"""Passes id seeds from the handlers of one release to the handlers of the next release.

`runtime._singletons._former_seeds` applies the seeds.

A handler receives the former seeds of the handlers that it replaces, followed by those handlers' own seeds. Two
handlers of one event must never use the same seed, because the second handler's messages would be dropped as
duplicates. Two rules prevent this:

* If two successors of a handler receive some of the same events, only one successor receives the seeds.
* If a handler's own seed is a former seed of another handler, the first handler uses a variant of that seed for the
  earlier events.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from ..._support._subjects import common_patterns
from ...agents._agent_and_node_views import AgentView
from ...runtime._singletons._former_seeds import FormerSeed, FormerSeeds, singleton_seed
from ...transports._current_reads import read_current
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition, NoConsumer
from .._declarations import Comparison, Declaration, History, Reader
from ._succession import named_readers

MAX_SEEDS = 32
"""The maximum number of former seeds for one handler. The oldest seeds are dropped first."""


class _Handler(NamedTuple):
    """A durable handler of one release, with the name of its position and its own seed."""

    name: str
    seed: str
    reader: Reader
    has_consumer: bool


class SeedSuccession:
    """Finds the former seeds of a starting release.

    Args:
        log: The name of the stream of durable events, which must exist.
        stored: The former seeds in the loaded checkpoint.
    """

    def __init__(self, host: AgentView, log: str, stored: FormerSeeds) -> None:
        self._agent = host.name
        self._transport = host.port.bus.transport
        self._subjects = host.port.bus.subjects
        self._log = log
        self._stored = stored

    async def seeds(
        self, history: History, starting: Declaration, comparison: Comparison, *, has_state: bool
    ) -> FormerSeeds:
        """Return the former seeds to store. `Succession.positions` explains `has_state`. Raises `StorageFailed`."""
        handlers = self._handlers(starting)
        inherited: dict[_Handler, list[FormerSeed]] = {new: [] for new in handlers}
        for old, new in self._successions(handlers, comparison, has_state=has_state):
            inherited[new] += await self._seeds_of(old)
        for new in handlers:
            if not new.has_consumer and new.reader not in comparison.predecessors:
                inherited[new] += await self._seed_of_adopted_consumer(new)
        # A removed handler keeps its seeds for as long as a later release can bring the handler back.
        known = {name for each in history for name, _ in named_readers(each)}
        seeds = {name: each for name, each in self._stored.items() if name in known}
        for new in handlers:
            seeds[new.name] = _shortened([*inherited[new], *_variants(new, inherited)], new.seed)
        return {name: each for name, each in seeds.items() if each}

    def _handlers(self, declaration: Declaration) -> list[_Handler]:
        named = named_readers(declaration)
        if declaration.kind == "singleton":
            return [_Handler(name, singleton_seed(name, self._agent), each, False) for name, each in named]
        return [_Handler(name, each.consumer, each, True) for name, each in named]

    def _successions(
        self, handlers: list[_Handler], comparison: Comparison, *, has_state: bool
    ) -> list[tuple[_Handler, _Handler]]:
        """Return pairs of a replaced handler and a successor. No event reaches two successors of one handler."""
        candidates: list[tuple[_Handler, _Handler]] = []
        for new in handlers:
            if new.reader in comparison.predecessors:
                found, earlier = comparison.predecessors[new.reader]
                replaced = [old for old in found if has_state or old.durable == new.reader.durable]
                candidates += [(old, new) for old in self._handlers(earlier) if old.reader in replaced]
        pairs: list[tuple[_Handler, _Handler]] = []
        for old, new in sorted(candidates, key=lambda pair: _differences(*pair)):
            if not any(taken == old and successor.reader.overlaps(new.reader) for taken, successor in pairs):
                pairs.append((old, new))
        return pairs

    async def _seeds_of(self, old: _Handler) -> list[FormerSeed]:
        """Return the seeds that a handler has used, restricted to the events that it has received."""
        filters = self._filters(old.reader)
        seeds = [
            replace(each, filters=tuple(dict.fromkeys(common_patterns(each.filters, filters))))
            for each in self._stored.get(old.name, ())
        ]
        # A singleton that has crashed, or whose handler was cancelled, has begun events after its saved position.
        until_s = await (self._last_delivery_s(old.reader.consumer) if old.has_consumer else self._log_end_s())
        return [*seeds, FormerSeed(old.seed, filters, until_s)]

    async def _seed_of_adopted_consumer(self, new: _Handler) -> list[FormerSeed]:
        """Return the seed of the consumer that a singleton's handler adopts, if there is one.

        A handler without a saved position continues from the consumer with its name. That consumer has no declaration.
        """
        if new.name != new.reader.consumer:
            return []
        until_s = await self._last_delivery_s(new.name, only_if_unused=True)
        return [FormerSeed(new.name, self._filters(new.reader), until_s)]

    def _filters(self, reader: Reader) -> tuple[str, ...]:
        return self._subjects.durables(reader.type, reader.topic)

    async def _last_delivery_s(self, consumer: str, *, only_if_unused: bool = False) -> float:
        """Return the storage time of the last event that a consumer has delivered, or 0.

        Another agent may share the consumer, so later events must not get the consumer's seed.
        """
        if not isinstance(self._transport, Inspecting):
            return 0.0
        try:
            position = await self._transport.consumer_position(self._log, consumer)
        except NoConsumer:
            return 0.0
        if not position.reached or (only_if_unused and await self._has_subscribers(consumer)):
            return 0.0
        last = await self._transport.after(self._log, ">", position.reached - 1)
        return await self._log_end_s() if last is None else last.time_s

    async def _has_subscribers(self, consumer: str) -> bool:
        """A busy subscriber asks for no events, but it still asks for retried dead letters."""
        assert isinstance(self._transport, Inspecting)
        for name in (consumer, f"{consumer}--returned"):
            with suppress(NoConsumer):
                position = await self._transport.consumer_position(self._log, name)
                if isinstance(position, DetailedPosition) and position.pulls:
                    return True
        return False

    async def _log_end_s(self) -> float:
        if not isinstance(self._transport, Inspecting):
            return 0.0
        state, _ = await read_current(self._transport, self._log)
        return state.last_s or state.time_s


def _differences(old: _Handler, new: _Handler) -> tuple[bool, bool]:
    """Rank a succession by the names of the methods, and then by their order within one durable name."""
    return old.reader.method != new.reader.method, old.name.partition("#")[2] != new.name.partition("#")[2]


def _variants(new: _Handler, inherited: Mapping[_Handler, list[FormerSeed]]) -> Iterator[FormerSeed]:
    """Yield a variant of a handler's own seed for the events for which another handler uses that seed."""
    for other, seeds in inherited.items():
        if other != new and other.reader.overlaps(new.reader):
            yield from (replace(each, seed=f"{each.seed} {each.until_s!r}") for each in seeds if each.seed == new.seed)


def _shortened(seeds: list[FormerSeed], own: str) -> tuple[FormerSeed, ...]:
    """Remove the seeds that have no effect, and those that exceed the limit."""
    needed = [each for each in dict.fromkeys(seeds) if each.filters and each.until_s]
    while needed and needed[-1].seed == own:
        needed.pop()
    return tuple(needed[-MAX_SEEDS:])
