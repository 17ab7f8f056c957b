"""Decide what to do about an item with too few or too many copies. This module does no I/O.

All nodes that keep an item have nearly the same view, and rank the stores in the same order. One node therefore acts
first, and the others act only if that did not help.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from ._model import Adopt, Item, Release, ReplicaShortage, ReplicaState, weight
from ._remote_inventory import RemoteInventory

TURN_S = 5.0
"""Seconds that a store waits for each higher-ranked store to request the missing copies."""
SPARE_S = 600.0
"""Seconds for which there must have been too many copies, or no owner, before one is released."""


@dataclass(frozen=True, slots=True)
class ReplicationOrder:
    """The decision to request replicas from these inboxes, which are given by store."""

    item: Item
    inboxes: Mapping[str, str]


class ReplicationPlanner:
    """Decides when one node requests, adopts or releases replicas.

    Args:
        own: The id of the local store.
        stores: The other stores and their inventories.

    Attributes:
        waits: Whether this node must act in a few seconds unless another node does.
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
        """Forget an item that the local store no longer keeps."""
        self._since.pop(key, None)

    def decide(
        self, item: Item, now: float, *, sure: bool
    ) -> list[ReplicationOrder | Adopt | Release | ReplicaShortage]:
        """Return the actions that are due for an item.

        Args:
            sure: Whether all stores have just reported their inventories. Only then may a replica be released.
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
        """Return whether enough higher-ranked stores keep the item. Owners rank first, and the others by weight.

        Those stores cannot reach the same conclusion about themselves, even if each sees only some of the others.
        """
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
        if chosen:  # Existing replicas may still record a lower count, if the owner has raised it.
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
