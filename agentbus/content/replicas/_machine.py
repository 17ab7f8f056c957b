"""The state machine that keeps the replicas of one store's content at the wanted number. It does no I/O.

A round starts with one small query to all nodes, and each node replies with the checksums of its store. If a checksum
has changed, one node of that store is asked about the keys that the checksum covers. While nothing changes, ten
thousand items therefore cost as little as one. `ReplicationPlanner` then decides about items with too few or too many
copies.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from .._cid import Cid
from ._local_inventory import LocalInventory
from ._model import PARTS, Effect, InventoryQuery, Item, ReplicaRequest, ReplicaState, Report
from ._remote_inventory import RemoteInventory
from ._replication_decisions import TURN_S, ReplicationOrder, ReplicationPlanner

ROUND_S = 30.0
"""Seconds between two rounds."""
NODE_S = 0.25
"""In large realms, the time between rounds is this many seconds per node."""
SOON_S = 2.0
"""Seconds until the next round after something has changed."""
ANSWER_S = 1.0
"""Seconds that other nodes have to reply."""
KEYS = 2048
"""The maximum number of keys in a query."""
AT_ONCE = 32
"""The number of items that are decided per tick. It keeps a request within one message even with many readers."""


@dataclass(frozen=True, slots=True)
class PendingQuery:
    """A query or replica request that waits for replies.

    Attributes:
        keys: The keys that were queried.
        until: The deadline.
        store: The store that was queried, or an empty string for all stores.
        parts: The partitions that `keys` covers completely.
        wants: Whether this is a request to keep replicas.
    """

    keys: tuple[int, ...]
    until: float
    store: str = ""
    parts: tuple[int, ...] = ()
    wants: bool = False


class PendingQueries:
    """The pending queries of one node, by number."""

    def __init__(self) -> None:
        self._number = 0
        self._open: dict[int, PendingQuery] = {}

    def add(self, question: PendingQuery) -> int:
        """Register a query, and return its number."""
        self._number += 1
        self._open[self._number] = question
        return self._number

    def answered(self, report: Report) -> PendingQuery | None:
        """The question that a report answers."""
        question = self._open.get(report.number)
        if question is None or len(question.keys) != len(report.kept) or question.store not in ("", report.store):
            return None
        if question.store:
            del self._open[report.number]
        return question

    def expired(self, now: float) -> list[PendingQuery]:
        """Remove and return the queries whose deadline has passed."""
        numbers = [number for number, question in self._open.items() if question.until <= now]
        return [self._open.pop(number) for number in numbers]

    @property
    def comparing(self) -> bool:
        """Whether a query about partitions is still unanswered."""
        return any(question.parts for question in self._open.values())

    @property
    def until(self) -> float:
        """The earliest deadline."""
        return min((question.until for question in self._open.values()), default=inf)


class ReplicationMachine:
    """The replication state of one node.

    Args:
        own: The inventory of the node's store.
        inbox: The node's inbox.
        allowed: Returns whether the node with an inbox may read an item.
        chance: Returns a random number from 0 to 1.
        now: The current time in seconds.

    Attributes:
        due: The time at which `tick` must be called next.
    """

    def __init__(
        self,
        own: LocalInventory,
        inbox: str,
        *,
        allowed: Callable[[str, Item], bool],
        chance: Callable[[], float],
        now: float,
    ) -> None:
        self.own = own
        self.due = now
        self._inbox = inbox
        self._chance = chance
        self._stores = RemoteInventory(own.store, allowed)
        self._decisions = ReplicationPlanner(own.store, self._stores)
        self._fresh: dict[int, None] = {}
        self._questions = PendingQueries()
        self._round_s = now
        self._ends_s = 0.0
        self._yields_s = 0.0
        self._comparing = self._sure = False
        self._left: deque[int] = deque()

    def keep(self, item: Item, kept: ReplicaState, now: float) -> None:
        """Record that the local store has a new item, or that the state of an item has changed."""
        key = item.key
        if key not in self.own.items:
            self._stores.kept[key] = {}
            self._fresh[key] = None
            self.hurry(now)
        self.own.keep(item, kept)
        self._stores.kept[key][self.own.store] = kept
        self._stores.changed[key] = None

    def lose(self, key: int) -> None:
        """Record that the local store no longer keeps an item."""
        self.own.lose(key)
        self._stores.kept.pop(key, None)
        self._fresh.pop(key, None)
        self._decisions.forget(key)

    def count(self, root: Cid) -> tuple[int, int]:
        """Return the known and the wanted number of copies of local content.

        If the content is stored with several sets of permissions, the result is for the set that lacks most copies.
        """
        counts = [
            (sum(kept is not ReplicaState.COMING for kept in self._stores.kept[item.key].values()), item.replicas)
            for item in self.own.items.values()
            if item.root == root
        ]
        return min(counts, key=lambda count: count[0] - count[1], default=(0, 0))

    # -- messages --------------------------------------------------------------------------------------------------

    def asked(self, inbox: str, store: str, keys: Iterable[int], now: float) -> None:
        """Handle another node's query to all nodes. The query implies that the sender's store keeps these keys."""
        if store == self.own.store:
            if inbox < self._inbox:  # Only one node of each store needs to run rounds.
                self._yields_s = now + 2.5 * self._interval
            return
        if store not in self._stores:
            self.hurry(now)
        self._stores.hear(store, inbox)
        for key in keys:
            if store not in self._stores.kept.get(key, ()):
                self._stores.note(key, store, ReplicaState.COPY, now)

    def changed(self, gone: str, now: float) -> None:
        """Handle a membership change. `gone` is the inbox of a node that has gone, or empty if a node has joined."""
        self._stores.lose(gone)
        self.hurry(now, all_nodes=True)

    def reported(self, inbox: str, report: Report, now: float) -> None:
        """Handle the reply of a node."""
        if report.store == self.own.store:
            return
        question = self._questions.answered(report)
        store = self._stores.take(inbox, report)
        if question is None or (not question.store and inbox != store.first):
            return
        for key, kept in zip(question.keys, report.kept, strict=True):
            self._stores.note(key, report.store, kept, now)
            if question.wants:
                store.compared[key % PARTS] = None
                if not kept:  # Another store has to be asked.
                    self._left.append(key)
                    self.due = now
        for part in question.parts:
            store.compared[part] = store.sums[part]
        if self._comparing and not self._questions.comparing:
            self.due = now

    # -- time ------------------------------------------------------------------------------------------------------

    @property
    def _interval(self) -> float:
        return max(ROUND_S, NODE_S * self._stores.nodes)

    def hurry(self, now: float, *, all_nodes: bool = False) -> None:
        """Start a round soon. With `all_nodes`, do so even if another node of this store runs the rounds."""
        if all_nodes:
            self._yields_s = 0.0
        self._round_s = min(self._round_s, now + SOON_S * self._chance())
        self.due = min(self.due, self._round_s)

    def tick(self, now: float) -> list[Effect]:
        """Run the work that is due, and return the effects."""
        effects: list[Effect] = []
        for question in self._questions.expired(now):
            for key in question.keys if question.wants else ():
                self._stores.note(key, question.store, ReplicaState.NOT, now)
                self._left.append(key)
        if self._ends_s and now >= self._ends_s:
            effects += self._compare(now)
        elif not self._ends_s and now >= self._round_s:
            effects += self._begin(now)
        if self._comparing and not self._questions.comparing:
            self._comparing = False
            self._sure = self._sure and not any(store.differing() for store in self._stores)
            self._left.extend(self._doubtful())
        effects += self._decide(now)
        self.due = now if self._left else min(self._ends_s or self._round_s, self._questions.until)
        return effects

    def _doubtful(self) -> Iterable[int]:
        """Return the keys of all items that may need a decision."""
        stores = self._stores
        came, stores.came = stores.came, set()
        changed, stores.changed = stores.changed, {}
        changed.update(dict.fromkeys(self._decisions.open))
        if came:  # The owner may be back, and may have unpinned something in the meantime.
            changed.update(dict.fromkeys(key for key, item in self.own.items.items() if item.owner in came))
        return changed

    def _begin(self, now: float) -> list[Effect]:
        self._round_s = now + self._interval * (0.9 + 0.2 * self._chance())
        if not self.own.items or now < self._yields_s:
            return []
        keys = tuple(self._fresh)[:KEYS]
        for key in keys:
            del self._fresh[key]
        self._stores.ask()
        self._ends_s = now + ANSWER_S
        return [InventoryQuery(self._questions.add(PendingQuery(keys, self._ends_s)), keys)]

    def _compare(self, now: float) -> list[Effect]:
        """End the wait for replies, and query the stores whose checksums have changed."""
        self._ends_s = 0.0
        self._comparing = True
        self._sure = not self._stores.miss(now)
        if self._fresh or not self._sure:
            self._round_s = now + SOON_S
        differing = [store for store in self._stores if store.differing()]
        parts: list[list[int]] = [[] for _ in range(PARTS)]
        for key in self.own.items if differing else ():
            parts[key % PARTS].append(key)
        asked: list[Effect] = []
        for store in differing:
            keys: list[int] = []
            covered: list[int] = []
            for part in store.differing():
                if keys and len(keys) + len(parts[part]) > KEYS:
                    asked.append(self._ask_one(now, store.id, store.first, keys, covered))
                    keys, covered = [], []
                keys += parts[part]
                covered.append(part)
            if keys:
                asked.append(self._ask_one(now, store.id, store.first, keys, covered))
            for part in () if keys else covered:
                store.compared[part] = store.sums[part]
        return asked

    def _ask_one(self, now: float, store: str, inbox: str, keys: list[int], parts: list[int]) -> InventoryQuery:
        question = PendingQuery(tuple(keys), now + ANSWER_S, store, tuple(parts))
        return InventoryQuery(self._questions.add(question), question.keys, inbox)

    def _decide(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        wanted: dict[tuple[str, str], list[Item]] = {}
        self._decisions.waits = False
        for _ in range(min(AT_ONCE, len(self._left))):
            item = self.own.items.get(self._left.popleft())
            for decision in self._decisions.decide(item, now, sure=self._sure) if item else ():
                if isinstance(decision, ReplicationOrder):
                    for store, inbox in decision.inboxes.items():
                        wanted.setdefault((store, inbox), []).append(decision.item)
                        if store not in self._stores.kept[decision.item.key]:
                            self._stores.note(decision.item.key, store, ReplicaState.COMING, now)
                else:
                    effects.append(decision)
        if self._decisions.waits:
            self._round_s = min(self._round_s, now + TURN_S)
        for (store, inbox), items in wanted.items():
            keys = tuple(item.key for item in items)
            number = self._questions.add(PendingQuery(keys, now + TURN_S, store, wants=True))
            effects.append(ReplicaRequest(number, inbox, tuple(items)))
        return effects
