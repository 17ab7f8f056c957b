"""Machines that keep copies, in virtual time: a world of stores without disks or a bus."""

from __future__ import annotations

import heapq
import itertools
from collections import Counter
from collections.abc import Callable
from random import Random

from agentbus.content._cid import RAW, cid_of
from agentbus.content.replicas._local_inventory import LocalInventory
from agentbus.content.replicas._machine import ReplicationMachine
from agentbus.content.replicas._model import (
    Adopt,
    Effect,
    InventoryQuery,
    Item,
    Release,
    ReplicaRequest,
    ReplicaShortage,
    ReplicaState,
)

DELAY_S = 0.01
LOOK_S = 5.0


def item(name: str, owner: str, replicas: int = 3, size: int = 100, readers: tuple[str, ...] = ()) -> Item:
    return Item(cid_of(RAW, name.encode()), replicas=replicas, size=size, owner=owner, readers=readers)


class Disk:
    """What a store has, whether its nodes run or not."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.kept: dict[int, tuple[Item, ReplicaState]] = {}
        self.changes = 0
        self.fails = False

    def keep(self, item: Item, kept: ReplicaState) -> None:
        self.kept[item.key] = item, kept
        self.changes += 1

    def drop(self, item: Item) -> None:
        self.kept.pop(item.key, None)
        self.changes += 1

    @property
    def free(self) -> int:
        return self.room - sum(item.size for item, _ in self.kept.values())


class Hall:
    """All stores, with a node each unless more are started.

    Attributes:
        sent: messages by type.
        sent_bytes: about how many.
        fetched: copies that were made.
    """

    def __init__(self, seed: int = 0, fetch_s: float = 0.5) -> None:
        self.rng = Random(seed)
        self.now = 0.0
        self.disks: dict[str, Disk] = {}
        self.nodes: dict[str, ReplicationMachine] = {}
        self.sent: Counter[str] = Counter()
        self.sent_bytes = 0
        self.fetched = 0
        self.lacking: list[ReplicaShortage] = []
        self.allowed: Callable[[str, Item], bool] = lambda inbox, item: True
        self._fetch_s = fetch_s
        self._ticks: dict[str, float] = {}
        self._order = itertools.count()
        self._events: list[tuple[float, int, Callable[[], None]]] = []

    def start(self, store: str, node: str = "", room: int = 1 << 40) -> str:
        """A node of a store begins."""
        disk = self.disks.setdefault(store, Disk(room))
        inbox = f"{node or store}.{next(self._order)}"
        self.nodes[inbox] = ReplicationMachine(
            LocalInventory(store), inbox, allowed=self._may_read, chance=self.rng.random, now=self.now
        )
        self._look(inbox, disk)
        return inbox

    def _may_read(self, inbox: str, wanted: Item) -> bool:
        return self.allowed(inbox, wanted)

    def kill(self, inbox: str) -> None:
        """A node ends without a word."""
        del self.nodes[inbox]

    def put(self, wanted: Item) -> None:
        """The user of a store adds content."""
        self.disks[wanted.owner].keep(wanted, ReplicaState.OWN)

    def unpin(self, wanted: Item) -> None:
        """The user of a store lets it go."""
        self.disks[wanted.owner].drop(wanted)

    def stores(self, wanted: Item) -> set[str]:
        """Those that have it and run."""
        running = {node.own.store for node in self.nodes.values()}
        return {store for store, disk in self.disks.items() if store in running and wanted.key in disk.kept}

    def run(self, seconds: float) -> None:
        """Lets time pass."""
        until = self.now + seconds
        while self._events and self._events[0][0] <= until:
            self.now, _, event = heapq.heappop(self._events)
            event()
        self.now = until

    def _at(self, delay_s: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay_s, next(self._order), event))

    def _look(self, inbox: str, disk: Disk, seen: int = -1) -> None:
        node = self.nodes.get(inbox)
        if node is not None:
            changes = disk.changes
            if changes != seen:
                node.own.measure(disk.free)
                for key in node.own.items.keys() - disk.kept.keys():
                    node.lose(key)
                for one, kept in disk.kept.values():
                    if node.own.items.get(one.key) != one or node.own.report(0, [one.key]).kept[0] is not kept:
                        node.keep(one, kept, self.now)
                self._tick(inbox)
            self._at(LOOK_S, lambda: self._look(inbox, disk, changes))

    def _tick(self, inbox: str) -> None:
        node = self.nodes.get(inbox)
        if node is None:
            return
        if node.due <= self.now:
            for effect in node.tick(self.now):
                self._do(inbox, node, effect)
        due = max(self.now + 0.001, node.due)
        if not self.now < self._ticks.get(inbox, 0.0) <= due:
            self._ticks[inbox] = due
            self._at(due - self.now, lambda: self._tick(inbox))

    def _do(self, inbox: str, node: ReplicationMachine, effect: Effect) -> None:
        disk = self.disks[node.own.store]
        if isinstance(effect, InventoryQuery):
            for other in [effect.inbox] if effect.inbox else [name for name in self.nodes if name != inbox]:
                self._send(other, "ask", 50 + 8 * len(effect.keys), self._asker(inbox, node.own.store, effect))
        elif isinstance(effect, ReplicaRequest):
            self._send(effect.inbox, "want", 150 * len(effect.items), self._wanter(inbox, effect))
        elif isinstance(effect, Release):
            disk.drop(effect.item)
        elif isinstance(effect, Adopt):
            disk.keep(effect.item, ReplicaState.COPY)
        else:
            self.lacking.append(effect)

    def _send(self, to: str, kind: str, size: int, take: Callable[[str, ReplicationMachine], None]) -> None:
        self.sent[kind] += 1
        self.sent_bytes += size

        def arrive() -> None:
            if (node := self.nodes.get(to)) is not None:
                take(to, node)
                self._tick(to)

        self._at(DELAY_S, arrive)

    def _asker(self, asker: str, store: str, ask: InventoryQuery) -> Callable[[str, ReplicationMachine], None]:
        def take(inbox: str, node: ReplicationMachine) -> None:
            if not ask.inbox:
                node.asked(asker, store, ask.keys, self.now)
            self._answer(asker, inbox, node, ask.number, ask.keys)

        return take

    def _answer(self, asker: str, inbox: str, node: ReplicationMachine, number: int, keys: tuple[int, ...]) -> None:
        report = node.own.report(number, keys)
        size = 50 + len(report.kept) + 8 * len(report.sums)
        self._send(asker, "report", size, lambda _, other: other.reported(inbox, report, self.now))

    def _wanter(self, asker: str, want: ReplicaRequest) -> Callable[[str, ReplicationMachine], None]:
        def take(inbox: str, node: ReplicationMachine) -> None:
            fetched, raised = node.own.wanted(want.items)
            disk = self.disks[node.own.store]
            for one in raised:
                disk.keep(one, ReplicaState.COPY)
            for one in fetched:
                self._at(self._fetch_s, lambda one=one: self._come(inbox, disk, one))
            self._answer(asker, inbox, node, want.number, tuple(one.key for one in want.items))

        return take

    def _come(self, inbox: str, disk: Disk, one: Item) -> None:
        node = self.nodes.get(inbox)
        if node is None:
            return
        if disk.fails or not self.stores(one):
            node.own.failed(one)
            return
        self.fetched += 1
        if one.key not in disk.kept:
            disk.keep(one, ReplicaState.COPY)
        node.keep(one, disk.kept[one.key][1], self.now)
        self._tick(inbox)
