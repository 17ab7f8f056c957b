"""Decides where a new entity starts in the log.

By default it starts at the oldest event. If it replaces another reader, that would repeat the reader's work, so the
class must choose. The choice is recorded as cutovers, before which the methods receive nothing.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import suppress
from hashlib import blake2b

from google.protobuf.message import DecodeError

from ..._support._subjects import common_patterns
from ...agents._agent_and_node_views import AgentView
from ...errors import Unauthorized
from ...messaging._durable._reader_records import ReaderRecord, ReaderRecords
from ...messaging._encoding._serialization import full_name
from ...runtime._durable._replaced_entities import refusal_after_agent
from ...storage._declarations import Refusal
from ...storage._pending_write import REFUSALS
from ...storage.leases._leader_election import BUCKET
from ...transports._current_reads import read_current
from .._codec import AgentSnapshot, EntityCutover, EntityMethod, EntityPartition, EntityTypes
from .._model import TYPES_KEY, bucket_name, one_key_prefix
from .._store import EntityStore
from .._type_entries import is_event, patterns_of, type_of
from ._declaration import EntityRelease
from ._durable_owners import durable_owners
from ._keys import keys_differ, sample_digest
from ._lookups import bucket_value, has_events, is_active
from ._replaced_agents import ReplacedAgents, ReplacedHandler

_CHOICES = (
    'Write `start_from = "new"` to skip all stored events, or `start_from = "oldest"` to handle all of them again.'
)
_CATCH_UP = "Run its agent until `agentbus durable ls` shows no waiting events, and then stop it."


class EarlierReaders:
    """Finds the readers that one entity may replace."""

    def __init__(self, host: AgentView, store: EntityStore, release: EntityRelease) -> None:
        self._host = host
        self._store = store
        self._release = release
        self._subjects = host.port.bus.subjects
        self._records = host.port.bus.shared(ReaderRecords)
        self._types = sorted({type_of(each.entry) for each in release.methods})

    def announce(self) -> None:
        """Reveal the state's type to a renamed successor, whose identity cannot read this entity's bucket."""
        for prefix, methods in self._methods_by_prefix().items():
            self._records.note("state", prefix + self._host.name, ReaderRecord(self._patterns(methods)))

    async def first_cutovers(self) -> list[EntityCutover] | Refusal:
        """Return the cutovers with which a new entity starts."""
        if refusal := await self._singleton_state():
            return refusal
        choice = self._release.start_from
        if choice == "oldest" or not self._types:
            return []
        patterns = [pattern for kind in self._types for pattern in self._subjects.durables(kind)]
        log, newest = await read_current(self._store.transport, self._store.streams.log, patterns)
        if not any(newest):
            return []
        if choice == "new":
            return [EntityCutover(sequence=log.last, time_s=log.time_s, letters_handled=True)]
        owners = await durable_owners(self._host.port.bus, self._types)
        agents = ReplacedAgents(self._host, self._store, self._types, owners)
        handlers = [each for each in await agents.handlers(choice) if self._shared(self._release.methods, each.filters)]
        if not choice:
            return await self._replaced_agent(handlers) or await self._renamed_entity() or []
        if refusal := await self._obstacle(handlers):
            return refusal
        await self._warn_of_skipped_events(handlers)
        return self._cutovers(handlers, await agents.handled_letters(), log.time_s)

    async def refusal_of_return(self, reached: int) -> Refusal | None:
        """Return a refusal if an ordinary agent has replaced the entity, which has read the log up to `reached`."""
        with suppress(Unauthorized):
            patterns = self._patterns(self._release.methods)
            return await refusal_after_agent(self._host, self._store.streams, patterns, reached)
        return None

    def _patterns(self, methods: Iterable[EntityMethod]) -> list[str]:
        return sorted({pattern for each in methods for pattern in patterns_of(each.entry, self._subjects)})

    def _shared(self, methods: Iterable[EntityMethod], filters: Sequence[str]) -> list[str]:
        return common_patterns(self._patterns(methods), filters)

    # -- ordinary agents and singletons ----------------------------------------------------------------------------

    async def _replaced_agent(self, handlers: Sequence[ReplacedHandler]) -> Refusal | None:
        for handler in handlers:
            if await has_events(self._store, self._shared(self._release.methods, handler.filters), 0, handler.reached):
                return Refusal(
                    f"the durable name {handler.durable!r} has already handled events of {handler.type}",
                    f'To continue from its position, stop its agents, and write `start_from = "{handler.durable}"` in '
                    f"the class. {_CHOICES}",
                )
        return None

    async def _obstacle(self, handlers: Sequence[ReplacedHandler]) -> Refusal | None:
        """Return why continuing from these handlers would skip or repeat an event, or None."""
        choice = self._release.start_from
        if all(each.durable != choice for each in handlers):
            cause = f"start_from names {choice!r}, but no durable name of the entity's events matches it"
            return Refusal(cause, f"`agentbus durable ls` lists the names. {_CHOICES}")
        for each in handlers:
            if each.running:
                cause = f"an agent still reads {each.type} as {each.durable!r}"
                return Refusal(cause, "Stop all copies of that agent first.")
            if await has_events(self._store, each.filters, each.settled, each.reached, count=each.unfinished + 1):
                cause = f"the durable name {each.durable!r} has left events of {each.type} unfinished"
                return Refusal(f"{cause}, but has handled later ones", _CATCH_UP)
        for method in self._release.methods:
            start = self._start(method, handlers)
            for each in handlers:
                if await has_events(self._store, self._shared([method], each.filters), each.settled, start):
                    return Refusal(
                        f"the method {method.name} replaces several handlers, and the durable name {each.durable!r} is "
                        "behind the others",
                        f"{_CATCH_UP} If no agent uses that name, delete it with `agentbus durable rm`.",
                    )
        return await self._begun_events(handlers)

    async def _begun_events(self, handlers: Sequence[ReplacedHandler]) -> Refusal | None:
        """Return a refusal if a replaced handler may have started an event without finishing it.

        An entity cannot take over the handler's ids, because the entity needs separate ids for each key of an event.
        """
        for each in handlers:
            shared = self._shared(self._release.methods, each.filters)
            if await has_events(self._store, shared, each.settled, each.begun):
                return Refusal(
                    f"the durable name {each.durable!r} may have begun events of {each.type} without finishing them, "
                    "and the entity would repeat them with different idempotency keys",
                    "Run its agent until `agentbus ps` shows no waiting or retrying events, and then stop it "
                    "gracefully. If this error recurs, pause the publishers before you stop the agent.",
                )
        return None

    async def _warn_of_skipped_events(self, handlers: Sequence[ReplacedHandler]) -> None:
        for method in self._release.methods:
            start = self._start(method, handlers)
            is_added = not any(self._shared([method], each.filters) for each in handlers)
            if is_added and await has_events(self._store, self._patterns([method]), 0, start):
                self._host.log.warning(
                    "a method replaces no handler of the agent in start_from, so it skips the earlier events",
                    method=method.name,
                    up_to=start,
                    remedy="if it replaces another agent, check `agentbus durable ls` for that agent's waiting events",
                )

    def _start(self, method: EntityMethod, handlers: Sequence[ReplacedHandler]) -> int:
        """Return the position of a method. If the agent did not read its events, it starts like an added method."""
        replaced = [each for each in handlers if self._shared([method], each.filters)]
        return max(each.settled for each in replaced or handlers)

    def _cutovers(self, handlers: Sequence[ReplacedHandler], letters: int, time_s: float) -> list[EntityCutover]:
        starts = {each.entry: self._start(each, handlers) for each in self._release.methods}
        return [
            EntityCutover(
                sequence=end,
                time_s=time_s,
                methods=[each for each in self._release.methods if starts[each.entry] < end],
                letters_handled=end <= letters,
            )
            for end in sorted({*starts.values(), letters})
        ]

    # -- other entities --------------------------------------------------------------------------------------------

    async def _singleton_state(self) -> Refusal | None:
        key = one_key_prefix(self._host.name) + TYPES_KEY
        stored = b"" if self._store.bucket_name == BUCKET else await bucket_value(self._store, BUCKET, key)
        if EntityTypes.FromString(stored).state in ("", full_name(AgentSnapshot)):
            return None
        return Refusal(
            "a singleton entity has stored its state under that name, and an entity with keys cannot use that state",
            "Keep `singleton = True`. To start with empty states, give the entity another name.",
        )

    async def _renamed_entity(self) -> Refusal | None:
        similar = self._similar_in_records() if self._records.enabled else self._similar_in_buckets()
        for name, shared, position in [each async for each in similar]:
            has_read = name != self._host.name and await has_events(self._store, shared, 0, position)
            if has_read and not await is_active(self._host, name):
                return Refusal(
                    f"the stopped entity {name!r} has the same type of state, and has already handled its events",
                    f'If you have renamed the class, keep its states with its old name: `agents={{"{name}": ...}}`. '
                    f"Otherwise, the new entity starts with empty states. {_CHOICES}",
                )
        return None

    async def _similar_in_buckets(self) -> AsyncIterator[tuple[str, list[str], int]]:
        """Yield each entity with this type of state, the subjects with the same keys, and its position."""
        for name in await self._store.entities_in_log():
            with suppress(DecodeError):
                record = EntityTypes.FromString(await bucket_value(self._store, bucket_name(name), TYPES_KEY))
                if record.state != full_name(self._release.state):
                    continue
                newest = EntityPartition.FromString(await bucket_value(self._store, bucket_name(name), "partition.*"))
                for old in record.methods or [EntityMethod(entry=each) for each in record.types if is_event(each)]:
                    same_key = [each for each in self._release.methods if not keys_differ(old, each)]
                    yield name, self._shared(same_key, self._patterns([old])), newest.position

    async def _similar_in_records(self) -> AsyncIterator[tuple[str, list[str], int]]:
        """Yield the same as `_similar_in_buckets`, from the records of `announce`."""
        with suppress(*REFUSALS, Unauthorized):
            for each in await self._records.names("state"):
                for prefix, methods in self._methods_by_prefix().items():
                    if (name := each.removeprefix(prefix)) != each:
                        filters = (await self._records.read("state", each)).filters
                        settled = (await self._records.read("entity", name)).settled
                        yield name, self._shared(methods, filters), max(settled.values(), default=0)

    def _methods_by_prefix(self) -> dict[str, list[EntityMethod]]:
        """Group the methods by a digest of the state's type and their key."""
        groups: dict[str, list[EntityMethod]] = {}
        for method in self._release.methods:
            digest = blake2b(full_name(self._release.state).encode() + sample_digest(method), digest_size=8)
            groups.setdefault(f"{digest.hexdigest()}-", []).append(method)
        return groups
