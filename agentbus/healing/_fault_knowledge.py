"""One node's knowledge of faults and standings, which is the K in MAPE-K. This module does no I/O.

A quarantine ends only with its epoch. All collections are bounded, and forget their oldest entries first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping

from .._support._subjects import node_of
from ..peers import PeerId, Standing
from ._config import HealingConfig
from ._model import Belief, Life, Trouble

MAX_LIVES = 4096
"""The maximum number of remembered standings."""
MAX_FAULTS = 64
"""The maximum number of remembered faults per agent and node."""
MAX_AGENTS = 4096

_RANK = {Standing.TRUSTED: 0, Standing.PROBATION: 1, Standing.QUARANTINED: 2}
_Key = tuple[str, int]


class Knowledge:
    """The live nodes, recent faults and standings that one node knows.

    Attributes:
        site: This node's site, or an empty string in a realm without sites.
        sites: The site of each node in `epochs`.
        at_hub: Whether this node's site is the hub.
    """

    def __init__(self, config: HealingConfig) -> None:
        self.config = config
        self.site = ""
        self.at_hub = False
        self.sites: dict[str, str] = {}
        self.epochs: dict[str, int] = {}
        self.alive: dict[str, int] = {}
        self._lost: dict[str, tuple[float, int]] = {}
        self._beliefs: dict[_Key, Belief] = {}
        self._faults: dict[tuple[str, str], deque[tuple[float, str]]] = {}

    # -- live nodes ------------------------------------------------------------------------------------------------

    def arrived(self, node: str, epoch: int) -> bool:
        """Record that a node is alive, which ends its earlier epochs. Return whether this is new information."""
        if self.alive.get(node) == epoch or epoch < self.epochs.get(node, 0):
            return False
        self.alive[node] = self.epochs[node] = epoch
        if len(self.epochs) > MAX_AGENTS:
            forgotten = next(name for name in self.epochs if name not in self.alive or name != node)
            del self.epochs[forgotten]
            self.alive.pop(forgotten, None)
            self.sites.pop(forgotten, None)
        return True

    def gone(self, node: str, epoch: int, now: float) -> bool:
        """Record that a node appears to be gone. Return whether this is new information."""
        if self.alive.get(node) != epoch:
            return False
        del self.alive[node]
        self._lost[node] = now, 1
        since = now - self.config.restart_s
        together = [name for name, (at, _) in self._lost.items() if at >= since]
        for name in together:
            at, most = self._lost[name]
            self._lost[name] = at, max(most, len(together))
        if len(self._lost) > MAX_AGENTS:
            del self._lost[next(iter(self._lost))]
        return True

    def back(self, node: str) -> int:
        """Record that a lost node is back.

        Returns the number of nodes, including this one, that were lost within `restart_s` of it, or 0 if it was not
        lost.
        """
        return self._lost.pop(node, (0.0, 0))[1]

    def is_local(self, node: str) -> bool:
        """Return whether a node is at this node's site.

        A node that has started before the realm got its first site reports no site, and runs at the hub.
        """
        site = self.sites.get(node, "")
        return site == self.site or (self.at_hub and not site)

    def local_nodes(self) -> set[str]:
        """Return the live nodes at this node's site."""
        return {node for node in self.alive if self.is_local(node)}

    def voters(self) -> set[str]:
        """Return the live nodes that have a vote. The worker processes of a node share one vote."""
        return {node_of(node) for node in self.alive}

    def is_copied(self, node: str, epoch: int) -> bool:
        """Return whether another node had this epoch first.

        Standings are stored by epoch, so the faults of a node that copies an epoch would count against the other node.
        """
        return self.epochs.get(node) != epoch and epoch in self.epochs.values()

    def is_over(self, life: Life) -> bool:
        """Return whether the node has restarted since that epoch."""
        return life.epoch < self.epochs.get(life.node, 0)

    # -- faults ----------------------------------------------------------------------------------------------------

    def remember(self, kind: str, life: Life, now: float) -> None:
        """Count a fault against an agent of a node. The count survives restarts."""
        kept = self._faults.pop((life.agent, life.node), None) or deque(maxlen=MAX_FAULTS)
        kept.append((now, kind))
        self._faults[life.agent, life.node] = kept
        if len(self._faults) > MAX_AGENTS:
            del self._faults[next(iter(self._faults))]

    def forget(self, kind: str, life: Life) -> None:
        """Remove the agent's latest fault if it has this kind, because the agent was not responsible for it."""
        faults = self._faults.get((life.agent, life.node))
        if faults and faults[-1][1] == kind:
            faults.pop()
            if not faults:
                del self._faults[life.agent, life.node]

    def count(self, life: Life, now: float, kind: str | None = None) -> int:
        """Return the number of the agent's faults within the window, across restarts, optionally of one kind."""
        since = now - self.config.window_s
        faults = self._faults.get((life.agent, life.node), ())
        return sum(1 for at, what in faults if at >= since and kind in (None, what))

    def suspects_of(self, node: str, now: float) -> list[tuple[str, str, int]]:
        """Return the name, latest fault kind and fault count of each recently faulty agent on the node.

        An empty name stands for the whole node.
        """
        found = (
            (agent, faults[-1][1], self.count(Life(agent, node, 0), now))
            for (agent, where), faults in self._faults.items()
            if where == node
        )
        return sorted(one for one in found if one[2])

    # -- standing --------------------------------------------------------------------------------------------------

    def believe(self, belief: Belief) -> bool:
        """Store a standing, and return whether anything changed. A quarantine is never replaced."""
        key = belief.life.peer.name, belief.life.epoch
        known = self._beliefs.get(key)
        if known is not None and (known.standing is Standing.QUARANTINED or known == belief):
            return False
        self._beliefs.pop(key, None)
        if belief.standing is not Standing.TRUSTED or belief.shed:
            self._beliefs[key] = belief
            if len(self._beliefs) > MAX_LIVES:
                self._forget()
        return known is not None or key in self._beliefs

    def _forget(self) -> None:
        """Forget the oldest standing of an ended epoch, or else the oldest standing."""
        over = (key for key, belief in self._beliefs.items() if self.is_over(belief.life))
        del self._beliefs[next(over, next(iter(self._beliefs)))]

    def belief(self, life: Life) -> Belief | None:
        """Return the agent's own standing, ignoring the standing of its node."""
        return self._beliefs.get((life.agent, life.epoch))

    def beliefs(self) -> Iterator[Belief]:
        """Iterate over all standings other than full trust."""
        return iter(tuple(self._beliefs.values()))

    def _of(self, peer: PeerId) -> list[Belief]:
        found = (self._beliefs.get(key) for key in {(peer.name, peer.epoch), ("", peer.epoch)})
        return [belief for belief in found if belief is not None]

    def standing(self, peer: PeerId) -> Standing:
        """Return the worse of the agent's own standing and its node's standing."""
        return max((belief.standing for belief in self._of(peer)), key=_RANK.__getitem__, default=Standing.TRUSTED)

    def weight(self, peer: PeerId) -> float:
        """Return the agent's share of work. It is 0 in quarantine, reduced by probation and shedding, and
        otherwise 1.
        """
        weight = 1.0
        for belief in self._of(peer) if self._beliefs else ():
            if belief.standing is Standing.QUARANTINED:
                return 0.0
            on_probation = belief.standing is Standing.PROBATION
            weight = min(weight, (self.config.probation_weight if on_probation else 1.0) * (1.0 - belief.shed))
        return weight

    def doubts(self, epoch: int) -> bool:
        """Return whether any agent of the node with that epoch has less than full trust."""
        return any(known == epoch for _, known in self._beliefs)

    def quarantined_nodes(self) -> set[str]:
        """Return the live nodes that have an agent in quarantine."""
        return {
            belief.life.node
            for belief in self._beliefs.values()
            if belief.standing is Standing.QUARANTINED and self.alive.get(belief.life.node) == belief.life.epoch
        }


class Known:
    """A rule's read-only view of the live nodes, recent faults and standings when a fault arrives.

    Attributes:
        now: the event loop's time, in seconds.
        config: the settings.
        me: this node's name.
    """

    __slots__ = ("_fault", "_knowledge", "config", "me", "now")

    def __init__(self, knowledge: Knowledge, fault: Trouble, now: float, me: str) -> None:
        self._knowledge = knowledge
        self._fault = fault
        self.now = now
        self.config = knowledge.config
        self.me = me

    @property
    def fleet(self) -> Mapping[str, int]:
        """Maps each live node to its epoch."""
        return dict(self._knowledge.alive)

    @property
    def is_alive(self) -> bool:
        """Whether the accused agent's node is considered alive."""
        return self._fault.life.node in self._knowledge.alive

    def count(self, kind: str | None = None) -> int:
        """Count the accused agent's faults, optionally of one `kind`, in `config.window_s`, including this fault."""
        this = 1 if kind in (None, self._fault.kind) else 0
        return self._knowledge.count(self._fault.life, self.now, kind) + this

    def standing(self, peer: PeerId | None = None) -> Standing:
        """Return the standing of an agent, by default the accused."""
        return self._knowledge.standing(peer or self._fault.life.peer)
