"""Finds the positions of the durable handlers that a new entity replaces.

The checkpoint of an agent lists its handlers. For other agents, `durable_owners` supplies the durable names.
"""

from __future__ import annotations

import re
import sys
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple, cast

from ...agents._agent_and_node_views import AgentView
from ...errors import CheckpointInvalid, Unauthorized
from ...messaging._encoding._serialization import full_name
from ...runtime._singletons._stream_position import StreamPosition, position_of
from ...storage._declarations import Reader
from ...storage.checkpoints._codec import Head, read_head
from ...storage.checkpoints._succession import history_of
from ...storage.leases._leader_election import BUCKET
from ...transports._interface import Inspecting
from ...transports._stream_specs import DetailedPosition, NoConsumer
from .._store import EntityStore
from ._lookups import bucket_value, is_active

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
        for agent in filter(_NAME.fullmatch, sorted({self._host.name, *self._owners[chosen]})):
            head = await self._checkpoint(agent)
            for reader in self._readers(agent, head, chosen or self._host.name):
                handler = await self._position(agent, head, reader)
                if handler and (handler.durable == chosen or not await self._stays(handler)):
                    key = handler.durable, handler.filters
                    found[key] = max(handler, found.get(key, handler))
        return list(found.values())

    async def handled_letters(self) -> int:
        """Return the position in the retried dead letters. An entity receives only the letters under its own name."""
        name = self._host.name
        head = await self._checkpoint(name)
        found = [await self._position(name, head, Reader(kind, durable=name), "--returned") for kind in self._types]
        return max((each.settled for each in found if each), default=0)

    def _readers(self, agent: str, head: Head | None, durable: str) -> list[Reader]:
        declared = history_of(head)[-1].readers if head else ()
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
            is_declared = reader in history_of(head)[-1].readers
            running = is_declared and await is_active(self._host, agent)
            retried = max((sequence for sequence, attempt in saved.open.items() if attempt > 1), default=0)
            # If the last holder ended without saving, it may have started any event after the saved position.
            begun = sys.maxsize if is_declared and head.progress.crashes else retried
            return _at(handler, saved)._replace(running=running, begun=begun)
        try:
            at = await cast("Inspecting", self._store.transport).consumer_position(self._store.streams.log, consumer)
        except (NoConsumer, Unauthorized):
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
