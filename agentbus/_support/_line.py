"""The order in which waiting work starts. Does no I/O, and has no clock.

Each grant is decided in four steps:

1. Senders take turns, so that the priorities and tenants that a sender claims reorder only its own work.
2. The highest priority goes first. Every tenth grant goes to the lower priority that has waited longest for a grant.
3. Tenants take turns.
4. The earliest deadline goes first. Every tenth grant goes to the tenant's oldest item.

No item therefore waits for ever. The cost of an operation does not depend on the number of tenants, and is at most
logarithmic in the number of items.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from heapq import heapify, heappop, heappush
from math import inf
from typing import NamedTuple

RELIEF = 10
"""One in this many grants goes to work that the priorities or the deadlines would let wait."""


class Rank(NamedTuple):
    """Where work waits in a `Line`.

    Attributes:
        sender: The sender from which the work has inherited the other values. It is empty if they are the agent's own.
    """

    priority: int = 0
    tenant: str = ""
    sender: str = ""


NO_RANK = Rank()


class _Queue[T: Hashable]:
    """The items of one rank."""

    __slots__ = ("arrivals", "deadlines", "grants", "items", "rank")

    def __init__(self, rank: Rank) -> None:
        self.rank = rank
        self.items: OrderedDict[T, int] = OrderedDict()  # each with the number of its arrival, the oldest first
        self.deadlines: list[tuple[float, int, T]] = []  # a heap, which may still have items that were removed
        self.arrivals = 0
        self.grants = 0

    def add(self, item: T, deadline_s: float) -> None:
        self.arrivals += 1
        self.items[item] = self.arrivals
        if deadline_s < inf:
            heappush(self.deadlines, (deadline_s, self.arrivals, item))

    def remove(self, item: T) -> None:
        del self.items[item]
        if len(self.deadlines) > 2 * len(self.items):
            self.deadlines = [entry for entry in self.deadlines if self.items.get(entry[2]) == entry[1]]
            heapify(self.deadlines)

    def first(self, *, newest: bool) -> T:
        if newest:
            return next(reversed(self.items))
        while self.deadlines and self.grants % RELIEF != RELIEF - 1:
            _, arrival, item = self.deadlines[0]
            if self.items.get(item) == arrival:
                return item
            heappop(self.deadlines)
        return next(iter(self.items))


class _Level[T: Hashable]:
    """The queues of one sender and priority."""

    __slots__ = ("queue_count", "ready")

    def __init__(self) -> None:
        self.ready: OrderedDict[str, _Queue[T]] = OrderedDict()  # by tenant, in the order of their turns
        self.queue_count = 0  # includes the queues of blocked tenants


class _Sender[T: Hashable]:
    """The levels of one sender. They remain while their tenants are blocked, so that no level loses its turn."""

    __slots__ = ("grants", "levels", "priorities", "ready_count")

    def __init__(self) -> None:
        self.levels: OrderedDict[int, _Level[T]] = OrderedDict()  # by priority, the most recently served last
        self.priorities: list[int] = []  # sorted
        self.ready_count = 0  # the queues of tenants that are not blocked
        self.grants = 0

    def first(self) -> _Queue[T]:
        levels = self.levels
        level = highest = levels[self.priorities[-1]]
        if not highest.ready:
            level = highest = next(levels[each] for each in reversed(self.priorities) if levels[each].ready)
        if self.grants % RELIEF == RELIEF - 1:
            level = next((each for each in levels.values() if each.ready and each is not highest), highest)
        return next(iter(level.ready.values()))


class Line[T: Hashable]:
    """Distinct items that wait for their turn. Iteration yields them in the order of their arrival."""

    __slots__ = ("_blocked", "_plain", "_queue_of", "_ready", "_senders", "_tenants")

    def __init__(self) -> None:
        # Until an item has a rank or a deadline, the items are only here, because a plain queue is ten times faster.
        self._plain: OrderedDict[T, None] = OrderedDict()
        self._queue_of: dict[T, _Queue[T]] = {}
        self._tenants: dict[str, dict[Rank, _Queue[T]]] = {}
        self._senders: dict[str, _Sender[T]] = {}
        self._ready: OrderedDict[str, _Sender[T]] = OrderedDict()  # in the order of their turns
        self._blocked: set[str | Rank] = set()

    def __len__(self) -> int:
        return len(self._plain or self._queue_of)

    def __contains__(self, item: object) -> bool:
        return item in (self._plain or self._queue_of)

    def __iter__(self) -> Iterator[T]:
        return iter(self._plain or self._queue_of)

    @property
    def is_ready(self) -> bool:
        """Whether an item waits that is not blocked."""
        return bool(self._plain or self._ready)

    def rank_of(self, item: T) -> Rank:
        """Return the rank of a waiting item. Raises `KeyError`."""
        return NO_RANK if item in self._plain else self._queue_of[item].rank

    def outranks(self, rank: Rank) -> bool:
        """Return whether an item is ready that has the same sender and a higher priority."""
        if self._plain:
            return not rank.sender and rank.priority < NO_RANK.priority
        if (sender := self._ready.get(rank.sender)) is None:
            return False
        return next(each for each in reversed(sender.priorities) if sender.levels[each].ready) > rank.priority

    def add(self, item: T, rank: Rank = NO_RANK, deadline_s: float = inf) -> None:
        """Let an item wait. An item that already waits keeps its place."""
        if rank is NO_RANK and deadline_s == inf and not (self._queue_of or self._blocked):
            self._plain[item] = None
            return
        self._rank_plain_items()
        if item not in self._queue_of:
            self._add_ranked(item, rank, deadline_s)

    def _rank_plain_items(self) -> None:
        while self._plain:
            self._add_ranked(self._plain.popitem(last=False)[0], NO_RANK, inf)

    def _add_ranked(self, item: T, rank: Rank, deadline_s: float) -> None:
        queue = self._tenants.get(rank.tenant, {}).get(rank) or self._open(rank)
        queue.add(item, deadline_s)
        self._queue_of[item] = queue

    def remove(self, item: T) -> bool:
        """Withdraw an item, which uses up nobody's turn. Return whether it was waiting."""
        if item in self._plain:
            del self._plain[item]
            return True
        queue = self._queue_of.pop(item, None)
        if queue is None:
            return False
        queue.remove(item)
        if not queue.items:
            self._close(queue)
        return True

    def first(self, *, newest: bool = False) -> T:
        """Return the item that `take` would return. Raises `IndexError` unless `is_ready`."""
        if self._plain:
            return next(reversed(self._plain) if newest else iter(self._plain))
        if not self._ready:
            raise IndexError("no item is ready")
        return next(iter(self._ready.values())).first().first(newest=newest)

    def take(self, *, newest: bool = False) -> T:
        """Remove and return the item whose turn it is. Raises `IndexError` unless `is_ready`.

        Args:
            newest: Take the tenant's newest item, because an overload lets its older items expire.
        """
        if self._plain:
            return self._plain.popitem(newest)[0]
        item = self.first(newest=newest)
        queue = self._queue_of[item]
        priority, tenant, name = queue.rank
        sender = self._ready[name]
        queue.grants += 1
        sender.grants += 1
        self._ready.move_to_end(name)
        sender.levels.move_to_end(priority)
        sender.levels[priority].ready.move_to_end(tenant)
        self.remove(item)
        return item

    def forecast(self) -> list[T]:
        """Return the ready items in the order in which `take` would return them if nothing changed."""
        self._rank_plain_items()
        copy: Line[T] = Line()
        for name, sender in self._ready.items():
            for level in sender.levels.values():
                for queue in level.ready.values():
                    deadlines = {arrival: deadline_s for deadline_s, arrival, _ in queue.deadlines}
                    for item, arrival in queue.items.items():
                        copy._add_ranked(item, queue.rank, deadlines.get(arrival, inf))
                    copy._tenants[queue.rank.tenant][queue.rank].grants = queue.grants
            copy._senders[name].grants = sender.grants
        order: list[T] = []
        while copy.is_ready:
            order.append(copy.take())
        return order

    def block(self, key: str | Rank) -> None:
        """Let `take` skip the present and future items of one rank, or of a tenant with any priority and sender."""
        self._rank_plain_items()
        if key not in self._blocked:
            for queue in self._unblocked_queues(key):
                self._leave_rotation(queue)
            self._blocked.add(key)

    def unblock(self, key: str | Rank) -> None:
        """Undo `block`. The tenant's next turn follows those of the other tenants."""
        if key in self._blocked:
            self._blocked.remove(key)
            for queue in self._unblocked_queues(key):
                self._join_rotation(queue)

    def _is_blocked(self, rank: Rank) -> bool:
        return rank.tenant in self._blocked or rank in self._blocked

    def _unblocked_queues(self, key: str | Rank) -> list[_Queue[T]]:
        queues = self._tenants.get(key if isinstance(key, str) else key.tenant, {})
        ranks = queues if isinstance(key, str) else [key]
        return [queues[rank] for rank in ranks if rank in queues and not self._is_blocked(rank)]

    def _open(self, rank: Rank) -> _Queue[T]:
        queue: _Queue[T] = _Queue(rank)
        self._tenants.setdefault(rank.tenant, {})[rank] = queue
        if rank.sender not in self._senders:
            self._senders[rank.sender] = _Sender()
        sender = self._senders[rank.sender]
        if rank.priority not in sender.levels:
            sender.levels[rank.priority] = _Level()
            insort(sender.priorities, rank.priority)
        sender.levels[rank.priority].queue_count += 1
        if not self._is_blocked(rank):
            self._join_rotation(queue)
        return queue

    def _close(self, queue: _Queue[T]) -> None:
        priority, tenant, name = queue.rank
        if not self._is_blocked(queue.rank):
            self._leave_rotation(queue)
        del self._tenants[tenant][queue.rank]
        if not self._tenants[tenant]:
            del self._tenants[tenant]
        sender = self._senders[name]
        sender.levels[priority].queue_count -= 1
        if not sender.levels[priority].queue_count:
            del sender.levels[priority]
            del sender.priorities[bisect_left(sender.priorities, priority)]
            if not sender.levels:
                del self._senders[name]

    def _join_rotation(self, queue: _Queue[T]) -> None:
        priority, tenant, name = queue.rank
        sender = self._senders[name]
        sender.levels[priority].ready[tenant] = queue
        sender.ready_count += 1
        self._ready[name] = sender

    def _leave_rotation(self, queue: _Queue[T]) -> None:
        priority, tenant, name = queue.rank
        sender = self._senders[name]
        del sender.levels[priority].ready[tenant]
        sender.ready_count -= 1
        if not sender.ready_count:
            del self._ready[name]


class Overtaking:
    """Chooses between a line and a *front line*, whose items have been promised the next grants.

    A front line grows if its items cannot use their grants for a while. Higher priorities therefore overtake it, except
    at every tenth grant.
    """

    __slots__ = ("_count",)

    def __init__(self) -> None:
        self._count = 0  # the grants to the other line since the last grant to the front line

    def choose[T: Hashable](self, front: Line[T], line: Line[T]) -> Line[T]:
        """Return the line that gets the next grant. `front` must be ready."""
        if self._count < RELIEF - 1 and line.outranks(front.rank_of(front.first())):
            self._count += 1
            return line
        self._count = 0
        return front
