"""Tracks which of a job's workers are alive and which are trusted."""

from __future__ import annotations

from collections.abc import Callable

from ..peers import PeerId, PeerView, Standing, StandingView
from ..storage.leases import Holder
from ._machine import Candidate
from ._model import Report, ShardConfig

FORGET_S = 60.0
"""Seconds after its last report at which a dead worker is forgotten."""
MAX_KNOWN = 4096


class WorkerView:
    """One worker's view of all workers of its job.

    Args:
        me: This worker.
        config: The job's settings.
        peers: Returns the current peer view, which the node may replace.
        standing: The standings of other workers, or None to trust all.
    """

    def __init__(
        self, me: PeerId, config: ShardConfig, peers: Callable[[], PeerView], standing: StandingView | None
    ) -> None:
        self._me = me
        self._config = config
        self._peers = peers
        self._standing = standing
        self._reports: dict[str, tuple[Report, float]] = {}
        self._seen: dict[PeerId, None] = {}
        self._alive: dict[PeerId, str] = {}

    def heard(self, report: Report, now: float) -> Report | None:
        """Record a worker's report, and return its previous report from the same epoch."""
        known, _ = self._reports.get(report.peer.name, (None, now))
        if known is None and len(self._reports) >= MAX_KNOWN:
            return report
        if known is not None and known.peer.epoch > report.peer.epoch:
            return report  # from an earlier epoch
        self._reports[report.peer.name] = (report, now)
        return known if known is not None and known.peer == report.peer else None

    def look(self, now: float) -> None:
        """Updates the living workers."""
        self._alive = {peer.id: peer.node for peer in self._peers().alive()}
        for peer in self._alive:
            self._seen.pop(peer, None)
            self._seen[peer] = None
        while len(self._seen) > MAX_KNOWN:
            del self._seen[next(iter(self._seen))]
        for name, (report, when) in list(self._reports.items()):
            if report.peer not in self._alive and now - when > FORGET_S:
                del self._reports[name]

    def node_of(self, peer: PeerId) -> str | None:
        """The worker's node; None if the worker is not believed alive."""
        return self._alive.get(peer)

    def standing(self, peer: PeerId) -> Standing:
        return Standing.TRUSTED if self._standing is None else self._standing.standing(peer)

    def trusted(self, peer: PeerId) -> bool:
        """Whether the worker is not quarantined."""
        return self.standing(peer) is not Standing.QUARANTINED

    def over(self, holder: Holder) -> bool:
        """Return whether a worker has died, has restarted, or is quarantined.

        A worker that was never seen alive does not count as dead.
        """
        peer = PeerId(holder.name, holder.epoch)
        if not self.trusted(peer):
            return True
        if peer in self._alive:
            return False
        later = any(other.name == peer.name and other.epoch > peer.epoch for other in self._alive)
        return later or peer in self._seen

    def candidates(self, holds: int, paused: frozenset[int] = frozenset()) -> list[Candidate]:
        """Return the workers that are alive, have reported, and are not quarantined. The arguments are for `me`."""
        found: list[Candidate] = []
        if self.trusted(self._me):
            found.append(Candidate(peer=self._me, weight=self._weight(self._me), holds=holds, paused=paused))
        for report, _ in self._reports.values():
            peer = report.peer
            if peer.name != self._me.name and peer in self._alive and self.trusted(peer):
                found.append(
                    Candidate(peer=peer, weight=self._weight(peer), holds=len(report.holds), paused=report.paused)
                )
        return found

    def _weight(self, peer: PeerId) -> float:
        return self._config.probation_weight if self.standing(peer) is Standing.PROBATION else 1.0
