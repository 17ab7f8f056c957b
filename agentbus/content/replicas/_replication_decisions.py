"""What to do about one item of which there are too few copies, or too many. Pure.

All nodes that keep it see much the same, and decide by the same order of stores. So one acts first, and the others only
if that did not help.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from ._model import Adopt, Item, Release, ReplicaShortage, ReplicaState, weight
from ._remote_inventory import RemoteInventory

TURN_S = 5.0
"""Seconds for which a store that keeps some content leaves it to the one before it to have copies made."""
SPARE_S = 600.0
"""Seconds for which there must have been too many copies, or no owner, before one is released."""


@dataclass(frozen=True, slots=True)
class ReplicationOrder:
    """Have copies made: the inboxes to ask, by store."""

    item: Item
    inboxes: Mapping[str, str]


class ReplicationPlanner:
    """One node's.

    Args:
        own: the id of its store.
        stores: the others, and what all keep.

    Attributes:
        waits: whether something will have to be done in a few seconds if nobody else does it.
    """

    def __init__(self, own: str, stores: RemoteInventory) -> None:
        self.waits = False
        self._own = own
        self._stores = stores
        self._since: dict[int, tuple[str, float]] = {}

    @property
    def open(self) -> Iterable[int]:
        """The keys of items for which something is still to be done."""
        return self._since.keys()

    def forget(self, key: int) -> None:
        """The own store does not keep it any more."""
        self._since.pop(key, None)

    def decide(
        self, item: Item, now: float, *, sure: bool
    ) -> list[ReplicationOrder | Adopt | Release | ReplicaShortage]:
        """What to do now.

        Args:
            sure: whether all stores have just told what they keep. Only then something may be released.
        """
        kept = self._stores.kept[item.key]
        owners = [store for store, how in kept.items() if how is ReplicaState.OWN]
        if kept[self._own] is ReplicaState.COPY:
            if not owners and item.owner in self._stores:
                return [Release(item)] if self._lasts(item, "no owner", now, SPARE_S) and sure else []
            if owners and item.owner not in owners:
                self._lasts(item, "other owner", now, 0.0)
                return [Adopt(replace(item, owner=min(owners)))]
            if self._is_spare(item, kept):
                return [Release(item)] if self._lasts(item, "spare", now, SPARE_S) and sure else []
        if len(kept) >= item.replicas:
            self._since.pop(item.key, None)
            return []
        return self._lacks(item, kept, now)

    def _is_spare(self, item: Item, kept: Mapping[str, ReplicaState]) -> bool:
        """Whether there are enough copies in stores that come before this one: owners, and then by weight. Those can't
        find the same of themselves, even if each sees only some of the others."""
        there = [store for store, how in kept.items() if how is not ReplicaState.COMING]
        there.sort(key=lambda store: (kept[store] is ReplicaState.OWN, weight(item.key, store)), reverse=True)
        return there.index(self._own) >= item.replicas

    def _lacks(
        self, item: Item, kept: Mapping[str, ReplicaState], now: float
    ) -> list[ReplicationOrder | Adopt | Release | ReplicaShortage]:
        mine = weight(item.key, self._own)
        before = sum(
            how is not ReplicaState.COMING and store != self._own and weight(item.key, store) > mine
            for store, how in kept.items()
        )
        if not self._lasts(item, "lacking", now, before * TURN_S):
            self.waits = True
            return []
        missing = item.replicas - len(kept)
        chosen = self._stores.choose(item, missing, now)
        done: list[ReplicationOrder | Adopt | Release | ReplicaShortage] = []
        if chosen:  # copies may still be kept for a smaller number, which the owner has raised since
            know = kept if kept[self._own] is ReplicaState.OWN else ()
            done.append(ReplicationOrder(item, {**chosen, **self._stores.speakers(know)}))
        if len(chosen) < missing:
            done.append(ReplicaShortage(item, len(kept) + len(chosen)))
        return done

    def _lasts(self, item: Item, why: str, now: float, seconds: float) -> bool:
        reason, since = self._since.get(item.key, ("", 0.0))
        if reason != why:
            since = now
            self._since[item.key] = why, now
        return now - since >= seconds
