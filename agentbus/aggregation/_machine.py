"""The gossip state machine that computes sums over a fleet. It does no I/O.

A mass is a sparse vector. It has a count, a sum, a sum of squares and bins for each series, a weight of 1 for each
node, and a root of 1 for the node that started the epoch. An epoch is one run of the protocol, and has many rounds. The
rounds spread the masses over the fleet until each node holds the same share of all contributions. A node then estimates
a sum by scaling its share up to the weight of the whole fleet.

* In push-sum, a node sends half of its mass to a random node (D. Kempe, A. Dobra, J. Gehrke, FOCS 2003, section 2).
* In push-pull, a node and a random node average their masses (M. Jelasity, A. Montresor, O. Babaoglu, TOCS 23(3), 2005,
  section 3.2, and section 4 for epochs and extrema).

Transfers are recorded in accounts (`_mass_accounting`), so mass is conserved despite loss, duplication, reordering and
churn. Each new epoch discards old extrema and errors. If two epochs start at once, the greater id wins.

A mass that is still mixing says nothing about the fleet. Each node therefore freezes its contributions when it enters
an epoch, and takes estimates only from a mass that has passed the test of `_checksums`. The starter announces an epoch
to all nodes, so that they freeze at the same moment, and a load that moves between two nodes is counted once.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf, isclose
from typing import NamedTuple

from .. import _upward as upward
from ..errors import ConfigurationError
from ._checksums import checksums, has_mixed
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
    Left,
    Lost,
    Mass,
    Packet,
    PacketKind,
    Peers,
    Send,
    series,
)
from ._quantile_sketch import Summary, bins_of

LOST_S = 300.0
"""How long a group that has lost half of the fleet assumes that it is cut off. A single node always assumes that."""
MAX_EPOCHS = 4
"""An epoch is abandoned if it has not settled after this many times the usual number of exchanges."""
REPLY_ROUNDS = 4
"""How many rounds a node waits for a reply before it offers the same mass to another node."""


class SettledEpoch(NamedTuple):
    """A mass that has mixed among `nodes` nodes, and the time at which its epoch started."""

    epoch: EpochId
    rounds: int
    started: float
    nodes: int
    mass: Mass
    extrema: Extrema


class Aggregation:
    """One node's state machine of the aggregation protocol. It does no I/O, and returns the packets to send.

    A *mass* holds the count, sum, sum of squares and bin counts of each series. In each epoch, nodes exchange parts of
    their contributed masses until all hold the same share.

    Args:
        life: A number that grows with each start of the node.
        now: Seconds, on the same clock in all calls.

    Attributes:
        epoch: The id of the current epoch.
        rounds: This node's rounds in the current epoch.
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
        self._size = 0  # The number of components in `_parts`.
        self._number = 0
        self._limit = 0
        self._agreed: SettledEpoch | None = None
        self._expected = checksums({name: life})
        self._lost: dict[str, float] = {}  # When each node vanished, since the last agreement.
        self._now = self._started = now
        self._at = now + rng.random() * config.period_s
        self._discovery_rounds = config.settle_rounds(1)  # A new node may not know the other members yet.
        self._exchanges = self._answered_round = 0
        self._awaited = ("", 0)  # The recipient and the round of the latest push.
        self._abandoned = False
        self.rounds = 0
        self.epoch = EpochId(0, "")
        self._enter(EpochId(1, name))

    # -- what the driver calls -------------------------------------------------------------------------------------

    @property
    def held(self) -> Mapping[Key, float]:
        """This node's current mass. Over all nodes, `held` and `own` have the same sum."""
        return self._ledger.held

    @property
    def own(self) -> Mapping[Key, float]:
        """The mass that this node contributes to the current epoch."""
        return self._ledger.own

    @property
    def waiting(self) -> int:
        """The number of unanswered pushes."""
        return len(self._asked)

    def next_deadline(self) -> float:
        """Return when `tick` is due."""
        return self._at

    def tick(self, now: float) -> list[Effect]:
        """Run one round if it is due. Missed rounds are skipped."""
        if now < self._at:
            return []
        period_s = self.config.period_s
        self._at = max(self._at + period_s, now + 0.5 * period_s)
        self._now = max(self._now, now)
        return self._round()

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event, and return the effects.

        Raises:
            ConfigurationError: A contribution would exceed `max_keys`.
        """
        self._now = max(self._now, now)
        if isinstance(event, Packet):
            effects = self._hear(event)
            self._settle()
            return effects
        if isinstance(event, Peers):
            self._meet(event.lives)
        elif isinstance(event, Lost):
            self._lost[event.name] = self._now
        elif isinstance(event, Left):
            self._lost.pop(event.name, None)
        elif isinstance(event, Contribute):
            self._contribute(event.name, event.summary)
        else:
            self._contribute(event.name, Summary())
            self._parts.pop(event.name, None)
        return []

    def step(self) -> list[Effect]:
        """Run a round now, which repeats unanswered pushes, and pushes to a random node."""
        self._now += self.config.period_s
        return self._round()

    def _round(self) -> list[Effect]:
        out: list[Effect] = []
        if self._is_over():
            self._enter(EpochId(self.epoch.number + 1, self.name))
            out += [self._reply(other, 0) for other in self._order]
        self.rounds += 1
        self._discovery_rounds -= 1
        self._settle()
        waiting = list(self._asked)[: self.config.repeats]
        for other in waiting:
            self._asked[other] = self._asked.pop(other)  # Move this push to the end of the queue.
            out.append(self._push(other, self._asked[other]))
        # On a slow link, several nodes would each take half of the same mass, and the masses would oscillate.
        awaited, since = self._awaited
        busy = self.config.mode == "push-pull" and awaited in self._asked and self.rounds - since < REPLY_ROUNDS
        if self._order and not busy:
            other = self._order[int(self._rng.random() * len(self._order))]
            if other not in waiting:
                if self.config.mode == "push-sum":
                    gift = {key: value / 2.0 for key, value in self._ledger.held.items()}
                    self._ledger.give(self._ledger.link(other), gift)
                self._number += 1
                self._asked[other] = self._number
                self._awaited = (other, self.rounds)
                out.append(self._push(other, self._number))
        return out

    # -- queries ---------------------------------------------------------------------------------------------------

    @property
    def settled(self) -> bool:
        """Whether the current epoch has converged, so that its estimates are used."""
        return self._agreed is not None and self._agreed.epoch == self.epoch

    @property
    def obstacle(self) -> str:
        """Why no new estimate is possible, or empty if unknown."""
        lost = sum(not self._peers or self._now - since < LOST_S for since in self._lost.values())
        if lost > len(self._peers):
            return "at least half of the nodes are unreachable. Restart them, or repair the network"
        return ""

    def names(self) -> list[str]:
        """Return the names of the series that have an estimate."""
        names = {key.rpartition("|")[0] for key in self._agreed.extrema} if self._agreed else ()
        return sorted(filter(self.estimate, names))

    def estimate(self, name: str, now: float | None = None) -> Estimate | None:
        """Return the last settled epoch's estimate for `name`, or None if there is none.

        Its age is measured at `now`, by default the latest event's time.
        """
        if self._agreed is None:
            return None
        epoch, rounds, started, nodes, mass, extrema = self._agreed
        found = [(mass.get((key, COUNT, 0), 0.0), key) for key in extrema if key.rpartition("|")[0] == name]
        share, best = max(found, default=(0.0, ""))
        count = share * nodes / mass[WEIGHT]
        if count < 0.5:  # A node that has left during the epoch leaves a trace of its series.
            return None
        if isclose(count, round(count), rel_tol=10 * self.config.precision):
            count = float(round(count))
        summary = _summary(best, mass, extrema, count)
        age_s = (self._now if now is None else now) - started
        return Estimate(nodes=float(nodes), summary=summary, epoch=epoch, rounds=rounds, age_s=age_s)

    # -- epochs ----------------------------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Take the estimates from the current mass if it has mixed."""
        held, nodes = self._ledger.held, len(self._peers) + 1
        if self._discovery_rounds > 0 or self._abandoned or self.obstacle:
            return
        if has_mixed(held, self._expected, self.config.precision):
            if not self.settled:  # The other nodes need a few more rounds.
                self._limit = max(self._limit, self.rounds + max(self.rounds // 4, 10))
            self._agreed = SettledEpoch(self.epoch, self.rounds, self._started, nodes, dict(held), dict(self._extrema))
            self._lost.clear()

    def _is_over(self) -> bool:
        if self._abandoned:
            return True
        if self.settled:
            return self.rounds >= self._limit
        starter = self.epoch.starter
        if starter != self.name and starter not in self._peers:
            return self.rounds >= self.config.settle_rounds(len(self._peers) + 1)
        # Without replies, the frozen values only get older.
        return self._exchanges >= MAX_EPOCHS * self._limit or self.rounds - self._answered_round >= self._limit

    def _freeze(self) -> None:
        own = checksums({self.name: self.life})
        if self.epoch.starter == self.name:
            own[ROOT] = 1.0
        for _, part, _ in self._parts.values():
            own.update(part)
        self._ledger.own.clear()
        self._ledger.contribute(own, {})
        self._ledger.restart()
        self._extrema = {key: bounds for key, part, bounds in self._parts.values() if part}

    def _enter(self, epoch: EpochId, age_s: float = 0.0) -> None:
        self._asked.clear()
        self._struck.clear()
        self.epoch = epoch
        self._freeze()
        self._started = self._now - age_s
        self._abandoned = False
        self.rounds = self._exchanges = self._answered_round = 0
        spread = int(self._rng.random() * (self.config.spread_rounds + 1))
        self._limit = self.config.epoch_rounds(len(self._peers) + 1) + spread

    # -- other nodes -----------------------------------------------------------------------------------------------

    def _meet(self, lives: Mapping[str, int]) -> None:
        lives = {name: lives[name] for name in sorted(lives) if name != self.name}
        starter = self.epoch.starter
        if starter in self._peers and lives.get(starter) != self._peers[starter]:  # The root leaves with the starter.
            self._abandoned = True
        self._lost = {name: since for name, since in self._lost.items() if name not in lives}
        self._expected = checksums({**lives, self.name: self.life})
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
            self._enter(packet.epoch, packet.age_s)
        # Step 2: take the transferred mass. A packet carries the running total, so loss and duplication do no harm.
        link = self._ledger.link(packet.source)
        self._ledger.take(link, packet.given, packet.life, packet.sequence)
        for key, (low, high) in packet.extrema.items():
            least, greatest = self._extrema.get(key, (inf, -inf))
            self._extrema[key] = (min(low, least), max(high, greatest))
        if packet.kind is PacketKind.REPLY:
            if self._asked.get(packet.source) == packet.ask:
                del self._asked[packet.source]
                self._exchanges += 1
                self._answered_round = self.rounds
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
            age_s=self._now - self._started,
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
        size = self._size - len(before) + len(part)
        if size > self.config.max_keys:
            raise ConfigurationError(
                f"aggregation: {name!r} would give this node {size} values, but only {self.config.max_keys} are"
                " allowed. Use "
                "wider bins or fewer series, or raise max_keys"
            )
        self._size = size
        self._parts[name] = (key, part, (summary.minimum, summary.maximum))
        if not self.rounds and not self._ledger.links:  # No other node has seen this node's mass yet.
            self._freeze()


def _summary(key: str, mass: Mass, extrema: Extrema, count: float) -> Summary:
    summary = Summary(bins=bins_of(key.rpartition("|")[2]))
    summary.count = count
    factor = count / mass[key, COUNT, 0]
    summary.total = factor * mass.get((key, TOTAL, 0), 0.0)
    summary.squares = factor * mass.get((key, SQUARES, 0), 0.0)
    summary.minimum, summary.maximum = extrema.get(key, (inf, -inf))
    for (of, what, index), value in mass.items():
        if of == key and what == BIN and value > 0.0:
            summary.masses[index] = factor * value
    return summary
