"""Finds the positions of the durable handlers that a new entity replaces.

The records of a checkpointed agent list its handlers, and so does a checkpoint that it has not imported yet. For other
agents, `durable_owners` supplies the durable names.
"""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from itertools import product
from typing import NamedTuple, cast

from ..._support._subjects import type_token
from ...agents._agent_and_node_views import AgentView
from ...errors import CheckpointInvalid, Unauthorized
from ...messaging._encoding._serialization import full_name
from ...storage._declarations import Reader
from ...storage.checkpoints._codec import Head, decode_position, read_head
from ...storage.checkpoints._positions import StreamPosition, position_of
from ...storage.leases._leader_election import BUCKET
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition, NoConsumer
from .._codec import EntityPartition, EntityTypes, FormerProgress
from .._model import ONE_KEY, TYPES_KEY, one_key_prefix, partition_of, record_key
from .._store import EntityStore
from .._type_entries import patterns_of, type_of
from ._cutovers import settled_position
from ._lookups import bucket_value, durable_key, is_active

_NAME = re.compile(r"[\w-]+", re.ASCII)


class ReplacedHandler(NamedTuple):
    """A handler has finished all events up to `settled`, and all but `unfinished` of those up to `reached`.

    The handler has not started any unfinished event whose sequence number is above `begun`.
    """

    durable: str
    type: str
    filters: tuple[str, ...]
    settled: int = 0
    reached: int = 0
    unfinished: int = 0
    running: bool = False
    begun: int = 0


class ReplacedAgents:
    """Reads the positions for one start of an entity. `owners` is the result of `durable_owners`."""

    def __init__(
        self, host: AgentView, store: EntityStore, types: Collection[str], owners: defaultdict[str, set[str]]
    ) -> None:
        self._host = host
        self._store = store
        self._types = types
        self._owners = owners
        self._subjects = host.port.bus.subjects

    async def handlers(self, chosen: str) -> list[ReplacedHandler]:
        """Return the handlers of the agent with the entity's name, and of the agents with the durable name `chosen`."""
        found: dict[tuple[str, tuple[str, ...]], ReplacedHandler] = {}
        agents = {self._host.name, chosen, *self._owners[chosen], *await self._readers_of(chosen)}
        for agent in filter(_NAME.fullmatch, sorted(agents)):
            for handler in await self._handlers_of(agent, chosen):
                if handler.durable == chosen or not await self._stays(handler):
                    key = handler.durable, handler.filters
                    found[key] = max(handler, found.get(key, handler))
        return list(found.values())

    async def _readers_of(self, durable: str) -> list[str]:
        """Return the checkpointed agents whose first releases had a durable name."""
        if not _NAME.fullmatch(durable):
            return []
        keys = [
            one_key_prefix(agent) + durable_key(f"{durable}--{type_token(kind)}")
            for agent, kind in product(("*", self._host.name), self._types)
        ]
        return [(await bucket_value(self._store, BUCKET, key)).decode(errors="replace") for key in keys]

    async def _handlers_of(self, agent: str, chosen: str) -> list[ReplacedHandler]:
        types, partition = await self._records(agent)
        if types.state:
            return await self._methods(agent, chosen, types, partition)
        head = await self._checkpoint(agent)
        found = [await self._position(agent, head, each) for each in self._readers(agent, head, chosen or agent)]
        return [each for each in found if each]

    async def _records(self, agent: str) -> tuple[EntityTypes, EntityPartition]:
        prefix = one_key_prefix(agent)
        types = await bucket_value(self._store, BUCKET, prefix + TYPES_KEY)
        partition = await bucket_value(self._store, BUCKET, prefix + record_key(partition_of(ONE_KEY)))
        return EntityTypes.FromString(types), EntityPartition.FromString(partition)

    async def _methods(
        self, agent: str, chosen: str, types: EntityTypes, partition: EntityPartition
    ) -> list[ReplacedHandler]:
        """Return the methods of an agent with one key. They share one position, for which any of their names stands."""
        former = FormerProgress.FromString(types.former)
        positions = {each.entry: decode_position(each.events) for each in former.handlers}
        is_chosen = agent in {*self._owners[chosen], *await self._readers_of(chosen)}
        settled = settled_position([partition])
        begun = max((key.attempted for key in partition.open if key.attempts), default=0)
        running = await is_active(self._host, agent)
        handlers: list[ReplacedHandler] = []
        for method in (each for each in types.methods if type_of(each.entry) in self._types):
            filters = patterns_of(method.entry, self._subjects)
            handler = ReplacedHandler(chosen if is_chosen else agent, type_of(method.entry), filters, settled, settled)
            if (position := positions.get(method.entry)) and position.after > settled:
                handler = _at(handler, position)
            # If the last holder has crashed, it may have started any event after the committed position.
            last_begun = sys.maxsize if partition.holder else max(begun, handler.begun)
            handlers.append(handler._replace(running=running, begun=last_begun))
        return handlers

    async def handled_letters(self) -> int:
        """Return the position in the retried dead letters. An entity receives only the letters under its own name."""
        name = self._host.name
        types, partition = await self._records(name)
        if types.state:
            return settled_position([partition])
        head = await self._checkpoint(name)
        found = [await self._position(name, head, Reader(kind, durable=name), "--returned") for kind in self._types]
        return max((each.settled for each in found if each), default=0)

    def _readers(self, agent: str, head: Head | None, durable: str) -> list[Reader]:
        declared = head.readers if head else ()
        names = {durable, *(name for name, agents in self._owners.items() if agent in agents and not declared)}
        undeclared = filter(_NAME.fullmatch, sorted(names - {each.durable for each in declared}))
        return [
            *(each for each in declared if each.type in self._types),
            *(Reader(kind, durable=name) for name in undeclared for kind in self._types),
        ]

    async def _stays(self, handler: ReplacedHandler) -> bool:
        """Return whether a handler continues beside the entity's keyed methods."""
        host = self._host
        for spec in host.behaviors.on:
            durable = (spec.durable or "").replace("{agent}", host.name)
            if not spec.key and (durable, full_name(spec.type)) == (handler.durable, handler.type):
                return True
        for agent in filter(_NAME.fullmatch, sorted(self._owners[handler.durable] - {host.name})):
            if await is_active(host, agent):
                host.log.warning(
                    "another agent keeps its durable name, so the entity does not continue from that position",
                    other=agent,
                    durable=handler.durable,
                )
                return True
        return False

    async def _position(
        self, agent: str, head: Head | None, reader: Reader, suffix: str = ""
    ) -> ReplacedHandler | None:
        consumer = reader.consumer + suffix
        handler = ReplacedHandler(reader.durable, reader.type, self._subjects.durables(reader.type, reader.topic))
        if head and head.progress and (saved := position_of(head.progress.positions, consumer, handler.filters)):
            is_declared = reader in head.readers
            running = is_declared and await is_active(self._host, agent)
            retried = max((sequence for sequence, attempt in saved.open.items() if attempt > 1), default=0)
            # If the last holder ended without saving, it may have started any event after the saved position.
            begun = sys.maxsize if is_declared and head.progress.crashes else retried
            return _at(handler, saved)._replace(running=running, begun=begun)
        try:
            at = await cast("Inspecting", self._store.transport).consumer_position(self._store.streams.log, consumer)
        except NoConsumer, Unauthorized:
            return None
        at = at if isinstance(at, DetailedPosition) else DetailedPosition(*at)
        is_busy = agent == self._host.name and at.unsettled + at.waiting > 0 and await is_active(self._host, agent)
        handler = handler._replace(
            filters=at.filters or handler.filters,
            settled=at.settled_up_to if at.unsettled else at.reached,
            reached=at.reached,
            unfinished=at.unsettled,
            running=at.pulls > 0 or is_busy,
            begun=at.reached,
        )
        inherited = position_of(head.lineage.inherited, consumer, handler.filters) if head else None
        # The consumer of a renamed handler may not have reached the position of the former name yet.
        return _at(handler, inherited) if inherited and inherited.after > handler.reached else handler

    async def _checkpoint(self, agent: str) -> Head | None:
        heads: list[Head] = []
        for slot in range(2):
            with suppress(CheckpointInvalid):
                heads.append(read_head(await bucket_value(self._store, BUCKET, f"{agent}.{slot}"), ""))
        return max(heads, key=lambda each: each.number, default=None)


def _at(handler: ReplacedHandler, saved: StreamPosition) -> ReplacedHandler:
    unfinished = [each for each in saved.open if each > handler.settled]
    settled = min(unfinished, default=saved.after + 1) - 1
    return handler._replace(settled=settled, reached=saved.after, unfinished=len(unfinished), begun=saved.after)
