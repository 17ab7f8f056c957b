"""Choose the one node that performs an action, and fail over to the next node if the action has no effect.

For each fault and action, every node computes the same order of the live nodes by rendezvous hashing. The first node
acts at once, and node number k waits ``k * turn_s`` for an announcement. An announcement counts only if its sender's
turn has come or is next, so that other nodes cannot stop the first node from acting. An announced restart must also
take effect. If the agent's epoch has not ended within ``restart_s``, the next node requests the restart again.

This module does no I/O. Source: Thaler and Ravishankar, "Using name-based mappings to increase hit rates", IEEE/ACM ToN
1998.

The order leaves out quarantined nodes and the node of the accused agent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import blake2b

from ..faults import FAILED
from ._config import HealingConfig
from ._model import Perform, Rehost, Restart


def rendezvous(key: str, nodes: Iterable[str]) -> list[str]:
    """Sort the nodes by their rendezvous hash for `key`. Removing a node does not change the order of the others."""

    def score(node: str) -> tuple[bytes, str]:
        return blake2b(f"{key}\0{node}".encode(), digest_size=8).digest(), node

    return sorted(set(nodes), key=score, reverse=True)


def least_loaded(key: str, nodes: Iterable[str], load: Callable[[str], float | None]) -> list[str]:
    """Sort the nodes by increasing load. Unknown loads come last, and ties keep the rendezvous order."""
    order = rendezvous(key, nodes)
    known = {node: load(node) for node in order}
    return sorted(order, key=lambda node: (known[node] is None, known[node] or 0.0))


MAX_TURNS = 1024
_Key = tuple[str, str]


@dataclass(slots=True)
class _PendingAction:
    perform: Perform
    order: list[str]
    due_s: float
    asked: int = 0


class ActionFailover:
    """Tracks the actions that this node or another node still has to perform.

    Args:
        me: this node's name.
        config: the settings.
    """

    def __init__(self, me: str, config: HealingConfig) -> None:
        self._me = me
        self._config = config
        self._open: dict[_Key, _PendingAction] = {}
        self._early: dict[_Key, tuple[str, float]] = {}

    def open(self, perform: Perform, order: list[str], now: float) -> None:
        """Schedule an action. The nodes in `order` take turns until one of them succeeds."""
        key = perform.trouble.id, perform.action.name
        if key in self._open or self._me not in order:
            return
        turn = _PendingAction(perform, order, now + order.index(self._me) * self._config.turn_s)
        self._open[key] = turn
        if len(self._open) > MAX_TURNS:
            del self._open[next(iter(self._open))]
        by, at = self._early.pop(key, ("", 0.0))
        if by and now - at < self._config.restart_s:
            self.announced(*key, by, now)

    def announced(self, fault: str, action: str, by: str, now: float) -> None:
        """Record that another node has announced the action."""
        key = fault, action
        turn = self._open.get(key)
        if turn is None:
            self._early[key] = by, now
            if len(self._early) > MAX_TURNS:
                del self._early[next(iter(self._early))]
        elif by in turn.order and turn.order.index(by) * self._config.turn_s <= self._waited_s(turn, now):
            self._done(key, turn, now)

    def _waited_s(self, turn: _PendingAction, now: float) -> float:
        """Return the seconds since the fault arrived, plus one turn, because other nodes may have received it
        earlier.
        """
        return now - turn.perform.heard_s + self._config.turn_s

    def _done(self, key: _Key, turn: _PendingAction, now: float) -> None:
        if isinstance(turn.perform.action, Restart):
            turn.due_s = now + self._config.restart_s + turn.order.index(self._me) * self._config.turn_s
        else:
            del self._open[key]

    def due(self, now: float) -> list[Perform]:
        """Return the actions that this node must perform now."""
        found: list[Perform] = []
        for key, turn in list(self._open.items()):
            if turn.due_s > now:
                continue
            if turn.asked >= self._config.attempts:
                del self._open[key]
                continue
            turn.asked += 1
            turn.due_s = now + self._config.restart_s + self._config.effect_s
            found.append(turn.perform)
        return found

    def performed(self, perform: Perform, ok: bool, now: float) -> None:
        """Record the effector's result. A failed action is retried after one turn."""
        key = perform.trouble.id, perform.action.name
        turn = self._open.get(key)
        if turn is None:
            return
        if ok:
            self._done(key, turn, now)
        else:
            turn.due_s = now + self._config.turn_s

    def is_open(self, perform: Perform) -> bool:
        """Return whether an action is still scheduled."""
        return (perform.trouble.id, perform.action.name) in self._open

    def cancel(self, perform: Perform) -> None:
        """Remove a scheduled action."""
        del self._open[perform.trouble.id, perform.action.name]

    def returned(self, node: str) -> None:
        """Cancel the re-hostings for a failure of a node that is alive again."""
        for turn in list(self._open.values()):
            trouble = turn.perform.trouble
            if (trouble.kind, trouble.life.node) == (FAILED, node) and isinstance(turn.perform.action, Rehost):
                self.cancel(turn.perform)

    def over(self, node: str, epoch: int) -> list[Perform]:
        """Cancel the restarts for an epoch that has ended. Return those that this node had already requested."""
        found: list[Perform] = []
        for key, turn in list(self._open.items()):
            life = turn.perform.trouble.life
            if life.node == node and life.epoch <= epoch and isinstance(turn.perform.action, Restart):
                del self._open[key]
                if turn.asked:
                    found.append(turn.perform)
        return found

    def next_deadline(self) -> float | None:
        """Return the time at which the next action is due, or None."""
        return min((turn.due_s for turn in self._open.values()), default=None)
