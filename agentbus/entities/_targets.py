"""Selects the methods that receive an event, according to the cutovers and the kept types in the record."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from math import inf
from typing import NamedTuple

from .._support._subjects import type_token
from ..agents._agent_and_node_views import AgentView
from ..messaging._durable._burial import RETURNED
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import full_name
from ..transports._interface import StoredMessage
from ._codec import EntityCutover, EntityMethod, EntityTypes
from ._former_handlers import FormerHandlers
from ._model import NO_KEY
from ._releases._cutovers import cutover_after, predecessors
from ._releases._declaration import EntityRelease
from ._releases._keys import has_recorded_key, keys_differ, recorded_key
from ._type_entries import receives, type_of
from ._workers import KeyedEventWorker, RemovedMethod, message_key

MAX_STAND_INS = 64
CACHED_SUBJECTS = 256


class EventTarget(NamedTuple):
    """A method that receives an event, and the function that finds its key."""

    worker: KeyedEventWorker
    key_of: Callable[[Inbound], str]


def _no_key(_: Inbound) -> str:
    return NO_KEY


class EventTargets:
    """The methods of one copy.

    Attributes:
        filters: The subjects to follow. They cover whole types, because filters must not overlap. `follow` changes the
            list in place. It gains a type only while the copy lacks that type, and so holds no partition.
        former: The progress of an agent with one key from before its first transaction, if there is any.
    """

    def __init__(self, host: AgentView, workers: Sequence[KeyedEventWorker], release: EntityRelease) -> None:
        self._host = host
        self._subjects = host.port.bus.subjects
        self._former_functions = release.former_functions
        self._by_type: dict[str, list[EventTarget]] = {}
        for worker in workers:
            if not worker.is_reminder:
                self._by_type.setdefault(full_name(worker.spec.type), []).append(EventTarget(worker, worker.key_of))
        self._computed = {
            kind for kind, each in self._by_type.items() if not all(has_recorded_key(one.worker.method) for one in each)
        }
        self._receivers = lru_cache(CACHED_SUBJECTS)(self._find_receivers)
        self._by_consumer = {each.consumer: each for each in workers}
        self._removed: dict[str, RemovedMethod] = {}
        self._cutovers: list[EntityCutover] = []
        self._last_cutover = 0
        self._kept: list[EntityMethod] = []
        self._awaited_methods: list[EntityMethod] = []
        self.former: FormerHandlers | None = None
        self.has_events = bool(self._by_type)
        self.filters: list[str] = []
        self.follow(EntityTypes())

    def follow(self, record: EntityTypes) -> None:
        """Adopt a new record."""
        if record.former != (self.former.stored if self.former else b""):
            self.former = FormerHandlers(self._host, record.former) if record.former else None
        self._cutovers = list(record.cutovers)
        self._last_cutover = max((each.sequence for each in record.cutovers), default=0)
        self._kept = [each for each in record.methods if each.kept]
        self._awaited_methods = [each for each in self._kept if each.waits_until_s == inf]
        kinds = dict.fromkeys([*self._by_type, *(type_of(each.entry) for each in self._kept)])
        self.filters[:] = [
            *self._subjects.durables(RETURNED, "*"),
            *(pattern for kind in kinds for pattern in self._subjects.durables(kind)),
        ]

    def _cutover(self, stored: StoredMessage) -> EntityCutover | None:
        return cutover_after(self._cutovers, stored.sequence, stored.time_s)

    def _find_receivers(self, kind: str, subject: str) -> Sequence[EventTarget]:
        return [each for each in self._by_type.get(kind, ()) if each.worker.accepts(subject)]

    def of_event(self, kind: str, subject: str, stored: StoredMessage) -> Sequence[EventTarget]:
        """Return the targets of an event that is stored in a message of the log."""
        targets = self._receivers(kind, subject)
        cutover = self._cutover(stored) if stored.sequence <= self._last_cutover else None
        if cutover is None and targets:
            return targets
        methods = [
            each
            for each in (cutover.methods if cutover else self._kept)
            if receives(each.entry, subject, self._subjects)
        ]
        if earlier := predecessors(methods, [each.worker.method for each in targets]):
            return [self._with_key_of(method, targets[index]) for index, method in earlier.items()]
        if not (kept := [each for each in methods if each.kept]):
            return []
        worker = self.removed(f"{self._host.name}--{type_token(kind)}")
        if all(map(has_recorded_key, kept)):
            # A method with the same key continues exactly where that key's dead letters end.
            successors = [
                next((one for one in targets if one.worker.method.key_path == each.key_path), None) for each in kept
            ]
            if all(successors) and len(set(successors)) == len(targets):
                return targets
            return [EventTarget(worker, partial(recorded_key, each)) for each in kept]
        return [EventTarget(worker, _no_key)]  # `TypeRemoval` has checked that no key is ahead of another.

    def has_computed_keys(self, kind: str, stored: StoredMessage) -> bool:
        """Return whether the current methods find the keys of an event, and any of them has a key function."""
        return kind in self._computed and stored.sequence > self._last_cutover

    def _awaited(self, subject: str) -> list[EntityMethod]:
        return [each for each in self._awaited_methods if receives(each.entry, subject, self._subjects)]

    def is_awaited(self, subject: str) -> bool:
        """Return whether a method that receives a subject may return. See `_rollback`."""
        return bool(self._awaited(subject))

    def pausing_entries(self, subject: str, targets: Sequence[EventTarget]) -> Sequence[str]:
        """Return the entries of the awaited methods for which an event cannot wait under its own key."""
        if not self._awaited_methods:
            return ()
        running = {each.worker.spec.name for each in targets if not isinstance(each.worker, RemovedMethod)}
        # A method with the same name has only changed its topic, unless its entry shows that it was one of several.
        absent = [each for each in self._awaited(subject) if each.name not in running or "#" in each.entry]
        if not running and all(each.key_path for each in absent):
            return ()
        return [each.entry for each in absent]

    def _with_key_of(self, earlier: EntityMethod, target: EventTarget) -> EventTarget:
        worker = target.worker
        if earlier.key_path and earlier.key_path != worker.method.key_path:
            find = partial(recorded_key, earlier)
        elif keys_differ(earlier, worker.method) and (
            function := self._former_functions.get((type_of(earlier.entry), earlier.key_digest))
        ):
            find = partial(message_key, worker.spec, function)
        else:
            return target
        return EventTarget(worker, partial(worker.key_of, find=find))

    def owner_of_letter(self, consumer: str, stored: StoredMessage) -> KeyedEventWorker | None:
        """Return the method for a retried dead letter, a stand-in if it may be a removed method's, or else None."""
        cutover = self._cutover(stored)
        if self.former is not None and not (consumer := self.former.receiver_of_letter(consumer, stored)):
            return None
        if not consumer.startswith(f"{self._host.name}--") or (cutover and cutover.letters_handled):
            return None
        return self._by_consumer.get(consumer) or self.removed(consumer)

    def removed(self, consumer: str) -> RemovedMethod:
        """Return the stand-in that makes dead letters under a consumer's name."""
        if consumer not in self._removed:
            if len(self._removed) >= MAX_STAND_INS:
                self._removed.clear()
            self._removed[consumer] = RemovedMethod(self._host, consumer)
        return self._removed[consumer]
