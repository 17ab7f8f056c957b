"""The gossip state machine that computes sums over a fleet. It does no I/O.

A mass is a sparse vector. It has a count, a sum, a sum of squares and bins for each series, a weight of 1 for each
node, and a root of 1 for the node that started the epoch. An epoch is one run of the protocol, and has many rounds. The
rounds spread the masses over the fleet until each node holds the same share of all contributions. A node then estimates
a sum by dividing its share of that sum by its share of the root.

* In push-sum, a node sends half of its mass to a random node (D. Kempe, A. Dobra, J. Gehrke, FOCS 2003, section 2).
* In push-pull, a node and a random node average their masses (M. Jelasity, A. Montresor, O. Babaoglu, TOCS 23(3), 2005,
  section 3.2, and section 4 for epochs and extrema).

Transfers are recorded in accounts (`_mass_accounting`), so mass is conserved despite loss, duplication, reordering and
churn. Each new epoch discards old extrema and errors. If two epochs start at once, the greater id wins.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from .. import _upward as upward
from ..errors import ConfigurationError
from ._config import AggregationConfig
from ._mass_accounting import MassAccounts, PeerAccount
from ._model import (
    BIN,
    COUNT,
    ROOT,
    SQUARES,
    TOTAL,
    WEIGHT,
    Contribute,
    Effect,
    EpochId,
    Estimate,
    Event,
    Extrema,
    Key,
    Mass,
    Packet,
    PacketKind,
    Peers,
    Send,
    series,
)
from ._quantile_sketch import Summary, bins_of


class Aggregation:
    """The state machine of the aggregation protocol on one node.

    The class does no I/O. Its methods return *effects*, which are packets that the caller must send.

    The protocol works on *masses*. A mass is a vector that holds the count, the sum, the sum of squares and the bin
    counts of each series. A node starts each epoch with the mass of its own contributions. In each round, parts of the
    masses move between nodes, until every node holds the same share of the total.

    Args:
        name: The node's name.
        life: A number that identifies this run of the node. It must grow each time that the node starts.
        config: The settings.
        rng: The source of random numbers.
        now: The time in seconds. All later calls must use the same clock.

    Attributes:
        epoch: The id of the current epoch.
        rounds: The number of rounds that this node has made in the current epoch.
    """

    def __init__(self, name: str, life: int, config: AggregationConfig, rng: upward.Random, now: float) -> None:
        self.name = name
        self.life = life
        self.config = config
        self._rng = rng
        self._ledger = MassAccounts()
        self._peers: dict[str, int] = {}
        self._order: list[str] = []
        self._parts: dict[str, tuple[str, Mass, tuple[float, float]]] = {}
        self._extrema: Extrema = {}
        self._asked: dict[str, int] = {}  # The number of each unanswered push, by recipient.
        self._struck: set[str] = set()
        self._number = 0
        self._limit = 0
        self._before: tuple[EpochId, int, Mass, Extrema] | None = None
        self._at = now + rng.random() * config.period_s
        self._ledger.contribute({WEIGHT: 1.0}, {})
        self.rounds = 0
        self.epoch = EpochId(0, "")
        self._enter(EpochId(1, name))

    # -- what the driver calls -------------------------------------------------------------------------------------

    @property
    def held(self) -> Mapping[Key, float]:
        """The mass that this node holds now. The sum of `held` over all nodes equals the sum of `own`."""
        return self._ledger.held

    @property
    def own(self) -> Mapping[Key, float]:
        """The mass that this node contributes."""
        return self._ledger.own

    @property
    def waiting(self) -> int:
        """The number of pushes that this node has sent and that have not been answered yet."""
        return len(self._asked)

    def next_deadline(self) -> float:
        """Return the time at which `tick` must be called."""
        return self._at

    def tick(self, now: float) -> list[Effect]:
        """Run one round if it is due. Missed rounds are skipped."""
        if now < self._at:
            return []
        period_s = self.config.period_s
        self._at = max(self._at + period_s, now + 0.5 * period_s)
        return self.step()

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event, and return the effects.

        Raises:
            ConfigurationError: A contribution would exceed `max_keys`.
        """
        del now  # nothing here depends on it
        if isinstance(event, Packet):
            return self._hear(event)
        if isinstance(event, Peers):
            self._meet(event.lives)
        elif isinstance(event, Contribute):
            self._contribute(event.name, event.summary)
        else:
            self._contribute(event.name, Summary())
            self._parts.pop(event.name, None)
        return []

    def step(self) -> list[Effect]:
        """Run one round, even if none is due. The node repeats its unanswered pushes, and pushes to a random node."""
        starter = self.epoch.starter
        rootless = self.settled and starter != self.name and starter not in self._peers
        if self.rounds >= self._limit or rootless:
            self._enter(EpochId(self.epoch.number + 1, self.name))
        self.rounds += 1
        waiting = list(self._asked)[: self.config.repeats]
        out: list[Effect] = []
        for other in waiting:
            self._asked[other] = self._asked.pop(other)  # Move this push to the end of the queue.
            out.append(self._push(other, self._asked[other]))
        if self._order:
            other = self._order[int(self._rng.random() * len(self._order))]
            if other not in waiting:
                if self.config.mode == "push-sum":
                    gift = {key: value / 2.0 for key, value in self._ledger.held.items()}
                    self._ledger.give(self._ledger.link(other), gift)
                self._number += 1
                self._asked[other] = self._number
                out.append(self._push(other, self._number))
        return out

    # -- queries ---------------------------------------------------------------------------------------------------

    @property
    def settled(self) -> bool:
        """Whether the current epoch has had enough rounds for its estimates to be used."""
        return self.rounds >= self.config.settle_rounds(len(self._peers) + 1)

    def names(self) -> list[str]:
        """Return the names of the series that have an estimate."""
        _, _, mass, _ = self._believed()
        return sorted({key[0].rpartition("|")[0] for key in mass if key[0]})

    def estimate(self, name: str) -> Estimate | None:
        """Return the estimate for the series `name`.

        The estimate comes from the current epoch if that epoch has settled, and otherwise from the previous epoch. The
        result is None if neither epoch has an estimate. It is also None while the mass of a node that has left is being
        removed.
        """
        epoch, rounds, mass, extrema = self._believed()
        found = [key[0] for key in mass if key[1] == COUNT and key[0].rpartition("|")[0] == name]
        weight, root = mass.get(WEIGHT, 0.0), mass.get(ROOT, 0.0)
        if not found or weight <= 0.0 or root <= 1e-9:
            return None
        best = max(found, key=lambda key: (mass[key, COUNT, 0], key))
        if mass[best, COUNT, 0] <= 1e-9 * weight:
            return None
        summary = _summary(best, mass, extrema, 1.0 / root)
        return Estimate(nodes=weight / root, summary=summary, epoch=epoch, rounds=rounds)

    def _believed(self) -> tuple[EpochId, int, Mass, Extrema]:
        if self.settled:
            return self.epoch, self.rounds, self._ledger.held, self._extrema
        return self._before or (self.epoch, self.rounds, {}, {})

    # -- epochs ----------------------------------------------------------------------------------------------------

    def _enter(self, epoch: EpochId) -> None:
        if self.settled and self.epoch.number:
            self._before = (self.epoch, self.rounds, dict(self._ledger.held), dict(self._extrema))
        was, begins = self.epoch.starter == self.name, epoch.starter == self.name
        self._ledger.contribute({ROOT: 1.0} if begins else {}, {ROOT: 1.0} if was else {})
        self._ledger.restart()
        self._extrema = {key: bounds for key, part, bounds in self._parts.values() if part}
        self._asked.clear()
        self._struck.clear()
        self.epoch = epoch
        self.rounds = 0
        spread = int(self._rng.random() * (self.config.spread_rounds + 1))
        self._limit = self.config.epoch_rounds(len(self._peers) + 1) + spread

    # -- other nodes -----------------------------------------------------------------------------------------------

    def _meet(self, lives: Mapping[str, int]) -> None:
        lives = {name: lives[name] for name in sorted(lives) if name != self.name}
        starter = self.epoch.starter
        if starter in self._peers and starter not in lives:  # The root mass has left with the starter.
            self._enter(EpochId(self.epoch.number + 1, self.name))
        for name in self._peers.keys() - lives.keys():
            self._asked.pop(name, None)
            if self._ledger.strike(name):
                self._struck.add(name)
        for name, life in lives.items():
            link = self._ledger.links.get(name)
            if link is not None:
                self._ledger.reborn(link, life)
            if name in self._struck or (link is not None and link.given and self._peers.get(name) != life):
                self._struck.discard(name)
                self._number += 1
                # The node may hold mass that we have cancelled, or have lost what we sent.
                self._asked[name] = self._number
        self._peers = lives
        self._order = list(lives)

    def _hear(self, packet: Packet) -> list[Effect]:
        life = self._peers.get(packet.source)
        if life is None or packet.life < life:
            return []
        # Step 1: agree on the epoch, because the masses of two epochs must not mix. The reply to a push from an older
        # epoch announces the current epoch.
        if packet.epoch != self.epoch:
            if packet.epoch < self.epoch:
                return [self._reply(packet.source, 0)] if packet.kind is PacketKind.PUSH else []
            self._enter(packet.epoch)
        # Step 2: take the transferred mass. A packet carries the running total, so loss and duplication do no harm.
        link = self._ledger.link(packet.source)
        self._ledger.take(link, packet.given, packet.life, packet.sequence)
        for key, (low, high) in packet.extrema.items():
            least, greatest = self._extrema.get(key, (inf, -inf))
            self._extrema[key] = (min(low, least), max(high, greatest))
        if packet.kind is PacketKind.REPLY:
            if self._asked.get(packet.source) == packet.ask:
                del self._asked[packet.source]
            return []
        # Step 3: answer a push. A repeated push is averaged only once.
        if (packet.life, packet.ask) > link.asked:
            link.asked = (packet.life, packet.ask)
            if self.config.mode == "push-pull":
                self._even_out(link, packet.held)
        return [self._reply(packet.source, packet.ask)]

    def _even_out(self, link: PeerAccount, other: Mapping[Key, float]) -> None:
        """Transfer half of the difference between this node's mass and the other node's mass."""
        held = self._ledger.held
        keys = list(held)
        keys.extend(key for key in other if key not in held)
        self._ledger.give(link, {key: (held.get(key, 0.0) - other.get(key, 0.0)) / 2.0 for key in keys})

    def _push(self, to: str, ask: int) -> Send:
        held = dict(self._ledger.held) if self.config.mode == "push-pull" else {}
        return self._send(PacketKind.PUSH, to, ask, held)

    def _reply(self, to: str, ask: int) -> Send:
        return self._send(PacketKind.REPLY, to, ask, {})

    def _send(self, kind: PacketKind, to: str, ask: int, held: Mass) -> Send:
        self._number += 1
        link = self._ledger.links.get(to)
        packet = Packet(
            kind=kind,
            source=self.name,
            life=self.life,
            epoch=self.epoch,
            sequence=self._number,
            ask=ask,
            given={} if link is None else dict(link.given),
            held=held,
            extrema=dict(self._extrema),
        )
        return Send(to, packet)

    # -- what this node contributes --------------------------------------------------------------------------------

    def _contribute(self, name: str, summary: Summary) -> None:
        key = series(name, summary.bins.tag if summary.bins is not None else "")
        part: Mass = {}
        if summary.count:
            part = {(key, COUNT, 0): summary.count, (key, TOTAL, 0): summary.total, (key, SQUARES, 0): summary.squares}
            part.update({(key, BIN, index): mass for index, mass in summary.masses.items()})
        _, before, _ = self._parts.get(name, ("", {}, (inf, -inf)))
        size = len(self._ledger.own) - len(before) + len(part)
        if size > self.config.max_keys:
            raise ConfigurationError(
                f"aggregation: {name!r} would give this node {size} values, but only {self.config.max_keys} are"
                " allowed. Use "
                "wider bins or fewer series, or raise max_keys"
            )
        self._ledger.contribute(part, before)
        bounds = (summary.minimum, summary.maximum)
        self._parts[name] = (key, part, bounds)
        if summary.count:
            least, greatest = self._extrema.get(key, (inf, -inf))
            self._extrema[key] = (min(bounds[0], least), max(bounds[1], greatest))


def _summary(key: str, mass: Mass, extrema: Extrema, factor: float) -> Summary:
    summary = Summary(bins=bins_of(key.rpartition("|")[2]))
    summary.count = factor * mass[key, COUNT, 0]
    summary.total = factor * mass.get((key, TOTAL, 0), 0.0)
    summary.squares = factor * mass.get((key, SQUARES, 0), 0.0)
    summary.minimum, summary.maximum = extrema.get(key, (inf, -inf))
    for (of, what, index), value in mass.items():
        if of == key and what == BIN and value > 0.0:
            summary.masses[index] = factor * value
    return summary
