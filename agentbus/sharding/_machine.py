"""Decides which shards a worker should hold, from the workers that it sees. Pure.

Workers are ranked for each shard by weighted rendezvous hashing. Workers with the same view therefore agree without
exchanging messages, and a worker that joins or leaves moves only its own shards. Leases decide between workers whose
views differ.

The highest-ranked worker with spare capacity takes the shard. The next workers watch the lease in case the first does
not act, and wait longer the lower their rank is. A holder keeps its shard until the highest-ranked worker has been
alive for `settle_s` without interruption. That time doubles with each recent departure, so a flapping worker moves its
shards only once.

Reference: Thaler and Ravishankar, "Using name-based mappings to increase hit rates" (1998); weights as in Schindelhauer
and Schomaker, "Weighted distributed hash tables" (2005).
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from ..peers import PeerId
from ._model import ShardConfig, ShardJob

MAX_FLAPS = 5
"""Maximum number of departures that double the settling time, which gives a factor of 32."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A worker that may hold shards.

    Attributes:
        weight: Its relative share of the work. A normal worker has 1.
        holds: The number of shards that it reports holding.
        paused: The shards for which it is not a candidate at present. It holds none of them.
    """

    peer: PeerId
    weight: float = 1.0
    holds: int = 0
    paused: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnershipView:
    """A worker's current view of the job.

    Attributes:
        candidates: The workers that may hold shards, including this worker unless it is quarantined.
        held: The shards that this worker holds.
        holders: The holder of each shard according to its log. Shards that were never claimed are missing.
    """

    candidates: Sequence[Candidate]
    held: frozenset[int]
    holders: Mapping[int, PeerId]


@dataclass(frozen=True, slots=True, kw_only=True)
class Take:
    """Try to get the shard's lease."""

    shard: int
    patience_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Drop:
    """Give the shard's lease up, or stop trying to get it."""

    shard: int
    reason: str


Effect = Take | Drop


class Ownership:
    """The state machine that decides which leases the worker `me` tries to acquire and which it releases."""

    def __init__(self, me: PeerId, job: ShardJob, config: ShardConfig, now: float) -> None:
        self.me = me
        self._job = job
        self._config = config
        self._since: dict[PeerId, float] = {}
        self._left: dict[str, list[float]] = {}
        self._wants: dict[int, float] = {}
        self._due_s = now
        self._looked_s = now

    def next_deadline(self) -> float:
        """Return the time of the next decision."""
        return self._due_s

    def handle(self, look: OwnershipView, now: float) -> list[Effect]:
        """Decide which leases to acquire and which to release, given the view at time `now`."""
        self._due_s = now + self._config.decide_s
        self._notice(look, now)
        mine = next((candidate for candidate in look.candidates if candidate.peer == self.me), None)
        if mine is None:
            return self._drop_all(look)
        shards = (shard for shard in range(self._job.shards) if shard not in mine.paused)
        rankings = {shard: ranking(self._job.name, shard, look.candidates) for shard in shards}
        room = self._config.limit - len(look.held) if self._config.limit else self._job.shards
        effects: list[Effect] = []
        alive = {candidate.peer for candidate in look.candidates}
        for shard, ranked in sorted(rankings.items(), key=lambda item: (item[1].index(mine), item[0])):
            if shard in look.held:
                effects += self._keep(shard, ranked, now)
                continue
            patience_s = self._patience_s(shard, ranked, mine, look.holders.get(shard), alive)
            if patience_s is None or room <= 0:
                effects += self._unwant(shard)
                continue
            room -= 1
            effects += self._want(shard, patience_s)
        return effects

    def released(self, shard: int) -> None:
        """A lease was given up for another reason, so this worker may try to get it again."""
        self._wants.pop(shard, None)

    # -- rules -----------------------------------------------------------------------------------------------------

    def _keep(self, shard: int, ranked: Sequence[Candidate], now: float) -> list[Effect]:
        first = next(one for one in ranked if one.peer == self.me or self._has_room(one))
        if first.peer == self.me or not self._settled(first.peer, now):
            return []
        self._wants.pop(shard, None)
        return [Drop(shard=shard, reason=f"handed over to {first.peer}")]

    def _patience_s(
        self, shard: int, ranked: Sequence[Candidate], mine: Candidate, holder: PeerId | None, alive: set[PeerId]
    ) -> float | None:
        before = [one for one in ranked[: ranked.index(mine)] if self._has_room(one) or one.peer == holder]
        rank = len(before)
        if rank < self._config.watchers or holder is None or holder not in alive or holder == self.me:
            return rank * self._config.patience_s
        return None

    def _has_room(self, candidate: Candidate) -> bool:
        return not self._config.limit or candidate.holds < self._config.limit

    def _settled(self, peer: PeerId, now: float) -> bool:
        flaps = min(MAX_FLAPS, len(self._left.get(peer.name, ())))
        return now - self._since[peer] >= self._config.settle_s * 2.0**flaps

    def _want(self, shard: int, patience_s: float) -> list[Effect]:
        if self._wants.get(shard) == patience_s:
            return []
        self._wants[shard] = patience_s
        return [Take(shard=shard, patience_s=patience_s)]

    def _unwant(self, shard: int) -> list[Effect]:
        return (
            [Drop(shard=shard, reason="other workers rank higher")] if self._wants.pop(shard, None) is not None else []
        )

    def _drop_all(self, look: OwnershipView) -> list[Effect]:
        shards = sorted({*look.held, *self._wants})
        self._wants.clear()
        return [Drop(shard=shard, reason="this worker may not hold shards") for shard in shards]

    # -- living workers --------------------------------------------------------------------------------------------

    def _notice(self, look: OwnershipView, now: float) -> None:
        if now - self._looked_s > self._config.settle_s:
            self._since.clear()  # this worker was paused, and has not observed the others
        self._looked_s = now
        there = {candidate.peer for candidate in look.candidates}
        for peer in [peer for peer in self._since if peer not in there]:
            del self._since[peer]
            self._left.setdefault(peer.name, []).append(now)
        for peer in there:
            self._since.setdefault(peer, now)
        for name, times in list(self._left.items()):
            recent = [when for when in times[-MAX_FLAPS:] if now - when < self._config.flap_memory_s]
            if recent:
                self._left[name] = recent
            else:
                del self._left[name]


def ranking(job: str, shard: int, candidates: Sequence[Candidate]) -> list[Candidate]:
    """Rank the candidates for a shard. A candidate of weight w ranks first for w / (sum of weights) of all shards."""
    available = (one for one in candidates if shard not in one.paused)
    return sorted(available, key=lambda one: (-_score(job, shard, one), one.peer))


def _score(job: str, shard: int, candidate: Candidate) -> float:
    return candidate.weight * _drawn(job, shard, candidate.peer.name)


@lru_cache(maxsize=1 << 14)
def _drawn(job: str, shard: int, name: str) -> float:
    """Return -1 / ln(u), where u is uniform in (0, 1) and derived from a hash of the shard and the name.

    The epoch is not hashed, so a restarted worker ranks first for the same shards.
    """
    drawn = hashlib.sha256(f"{job}/{shard}/{name}".encode()).digest()
    return -1.0 / math.log((int.from_bytes(drawn[:7]) + 0.5) / 2.0**56)
