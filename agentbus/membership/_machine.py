"""SWIM with Lifeguard: decides which node to probe and when, and what the answers mean. Pure: events in, effects out.

Das, Gupta, Motivala: SWIM, DSN 2002; Dadgar, Phillips, Currey: Lifeguard, DSN-W 2018.

How a crash is found:

1. **Probe.** In each period a node pings one other node. Without an answer in time, it asks some others to ping that
   node, too: perhaps only the way between the two is broken (`probing`, `relays`).
2. **Suspect.** If nobody gets an answer, the node tells others that the target is suspected. The target hears of it,
   and refutes it by a new description of itself with a higher incarnation (`beliefs`).
3. **Declare.** A suspected node that does not refute in time has failed.

How everybody hears of it:

4. **Gossip.** Such words travel on pings and acks, and in packets of their own. Each node passes a word on a few times.
5. **Tables.** A new node tells everybody that it joins, and some nodes answer with all that they know. Later, random
   pairs exchange their tables now and then. So a word that was lost is not missing for long.

A node that may be ill itself gives no verdicts (`freeze`).

The driver calls `start` once, `handle` for each event and `tick` when `next_deadline` is reached, and carries out what
they return, in order. Timers that are overdue may be ticked before or after the packets that waited: this node notices
that it was late and gives no verdict (`freeze`).

Invariants: at most one probe runs; a verdict is given only after something sent since was answered; the node is silent
after `Leave`, and when another node that started later has its name.
"""

from __future__ import annotations

import heapq
from itertools import count
from math import inf

from .. import _late as late
from .._backoff import backoff_s
from ._config import MembershipConfig
from ._member_states import MemberStates
from ._model import AgentEntry, Broadcast, Describe, Effect, Event, Link, Packet, PacketKind, Send, Word
from ._probing import IndirectProbes, Prober

MAX_FAREWELLS = 256
"""Members that a node which leaves says good-bye to itself: from itself it needs no second voice."""


class Swim:
    """The protocol's state machine on one node.

    Args:
        name: the node's name.
        epoch: the start of its lifetime.
        config: the settings.
        rng: source of random numbers.
        now: the time in seconds. All later calls must use the same clock.
        agents: the agents that the node hosts.

    Attributes:
        started: whether `start` was called.
    """

    def __init__(
        self,
        name: str,
        epoch: int,
        config: MembershipConfig,
        rng: late.Random,
        now: float,
        agents: tuple[AgentEntry, ...] = (),
    ) -> None:
        self.name = name
        self.epoch = epoch
        self.config = config
        self.beliefs = MemberStates(name, epoch, agents, config, rng, now)
        self._members = self.beliefs.members
        self._rng = rng
        self.started = False
        self._told = False  # somebody has told us all that it knows
        self._untold = 0  # joins that nobody has answered
        self._probing = Prober(self.beliefs, config, now)
        self._relays = IndirectProbes(self.beliefs, self._probing, config)
        self._gossip_at = inf
        self._gossiped = -inf
        self._introduce_at = now
        self._later: list[tuple[float, int, str, str]] = []
        self._numbers = count()

    # -- what the driver calls -------------------------------------------------------------------------------------

    @property
    def over(self) -> bool:
        """Whether this node is silent for good, because it has left or was replaced."""
        return self.beliefs.over

    def start(self, now: float) -> list[Effect]:
        """Joins: tells everybody, and begins to probe."""
        config, random = self.config, self._rng.random
        self.started = True
        self._probing.restart(now + random() * config.period_s)
        if config.push_pull_s:
            self._at(now + random() * config.push_pull_s, "push-pull")
        self._join(now)
        return self._effects(now)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Takes an event; returns the effects."""
        beliefs = self.beliefs
        if beliefs.over or not (self.started or isinstance(event, Describe)):
            return []
        if isinstance(event, Packet):
            self._notice_lag(now)
            self._receive(event, now)
        elif isinstance(event, Link):
            self._change_link(event.up, now)
        elif isinstance(event, Describe):
            beliefs.describe(event.agents)
        else:
            self._leave()
        return self._effects(now)

    def tick(self, now: float) -> list[Effect]:
        """Carries out what is due."""
        beliefs = self.beliefs
        if beliefs.over or beliefs.freeze.down or not self.started:
            return []
        self._notice_lag(now)
        self._do_due(now)
        return self._effects(now)

    def next_deadline(self) -> float | None:
        """When to call `tick`; None: not before the next event."""
        due = self._due()
        return None if due == inf else due

    # -- time ------------------------------------------------------------------------------------------------------

    def _due(self) -> float:
        beliefs = self.beliefs
        if beliefs.over or beliefs.freeze.down:
            return inf
        later = self._later[0][0] if self._later else inf
        return min(self._probing.at, self._gossip_at, later, self._relays.at, beliefs.next_expiry())

    def _notice_lag(self, now: float) -> None:
        late_s = now - self._due()
        if late_s > self.config.lag_s and self.config.freeze:
            self.beliefs.postpone(self.beliefs.freeze.late(now, late_s))
            self._relays.clear()
            self._probing.restart(now)

    def _do_due(self, now: float) -> None:
        later = self._later
        while later and later[0][0] <= now:
            _, _, what, about = heapq.heappop(later)
            self._do_later(what, about, now)
        if self._relays.at <= now:
            self._relays.step(now)
        if self._probing.at <= now:
            self._probing.step(now)
        if self._gossip_at <= now:
            self._gossip(now)
        beliefs = self.beliefs
        if beliefs.next_expiry() <= now:
            # A node that hears nothing can't hear a refutation either. So it tests its own link before the verdict.
            if beliefs.freeze.doubtful(now, self._probing.allowed_s):
                self._probing.send_echo(now)
                beliefs.postpone(self.config.timeout_s * beliefs.awareness.factor)
            else:
                beliefs.expire(now)

    def _at(self, when: float, what: str, about: str = "") -> None:
        heapq.heappush(self._later, (when, next(self._numbers), what, about))

    def _do_later(self, what: str, about: str, now: float) -> None:
        if what == "tell":
            if about not in self._members.living and (claim := self._claim(about)):
                self.beliefs.send(about, PacketKind.GOSSIP, 0, "", claim)
            self._send_table(PacketKind.TELL, about)
        elif what == "join" or (what == "join, if untold" and not self._told):
            self._join(now)
        elif what == "join, if untold":
            self._rejoin_some_day(now)
        else:
            self._at(now + (0.75 + 0.5 * self._rng.random()) * self.config.push_pull_s, "push-pull")
            partner = self._members.living.pick()
            if partner is not None:
                self._send_table(PacketKind.ASK, partner)

    def _effects(self, now: float) -> list[Effect]:
        beliefs = self.beliefs
        if self._gossip_at == inf and len(beliefs.news) and len(self._members.living):
            gossip_s = self.config.gossip_s
            self._gossip_at = max(now + gossip_s / 20, self._gossiped + gossip_s)
        out = beliefs.out
        if not out:
            return []
        beliefs.out = []
        return out

    # -- packets ---------------------------------------------------------------------------------------------------

    def _receive(self, packet: Packet, now: float) -> None:
        kind, source, epoch, sequence, target, words = packet
        beliefs = self.beliefs

        # Step 1: this node's own packets come back. Only an echo has a purpose then.
        if source == self.name and epoch == self.epoch:
            if kind is PacketKind.ECHO:
                self._probing.hear_echo(sequence, now)
            return
        known = beliefs.knows(source, epoch)
        table = kind is PacketKind.ASK or kind is PacketKind.TELL
        if kind is PacketKind.JOIN:
            self._hear_join(packet, known, now)
            return

        # Step 2: the words, before the purpose of the packet. They may introduce the sender, or end this node's life.
        if words:
            own = beliefs.own
            beliefs.hear(words, source, epoch, now, table=table)
            if beliefs.own is not own and not known:
                # It takes this node for dead. Gossip goes only to living members, so it would not hear the refutation.
                beliefs.send(source, PacketKind.GOSSIP, 0, "", (beliefs.own,))
            if not known and beliefs.knows(source, epoch):
                # Its description of itself was among the words. So the others count, too, which were ignored before.
                known = True
                beliefs.hear(words, source, epoch, now, table=table)
                self._introduce(source, kind, now)
            if beliefs.over:
                return

        # Step 3: the purpose.
        if kind is PacketKind.PING:
            self._answer_ping(source, sequence, known)
        elif kind is PacketKind.ACK:
            self._probing.hear_ack(source, epoch, sequence, target, now)
            self._relays.hear_ack(source, sequence)
        elif kind is PacketKind.PING_REQUEST:
            if known:
                self._relays.ask(source, sequence, target, now)
        elif kind is PacketKind.NACK:
            self._probing.hear_nack(source, sequence)
        elif kind is PacketKind.ASK:
            self._told = True
            self._send_table(PacketKind.TELL, source)
        elif kind is PacketKind.TELL:
            self._told = True

        # Step 4: a sender that is still unknown, or believed dead, is told so. It can refute that.
        if not known:
            self._meet_stranger(source, kind, now)

    def _answer_ping(self, source: str, sequence: int, known: bool) -> None:
        words = self.beliefs.take_news()
        if not known:  # it is believed dead, or of another life: it is told so
            words = (*self._claim(source), *words)
        self.beliefs.send(source, PacketKind.ACK, sequence, self.name, words)

    def _claim(self, source: str) -> tuple[Word, ...]:
        word = self._members.claim(source)
        return () if word is None else (word,)

    # -- strangers and tables --------------------------------------------------------------------------------------

    def _introduce(self, source: str, kind: PacketKind, now: float) -> None:
        """Asks a node for its table that was unknown, or believed dead, and has described itself."""
        if kind is not PacketKind.ASK and kind is not PacketKind.TELL and now >= self._introduce_at:
            self._introduce_at = now + self.config.period_s
            self._send_table(PacketKind.ASK, source)

    def _meet_stranger(self, source: str, kind: PacketKind, now: float) -> None:
        """Answers a sender that is unknown, or believed dead, by telling it so."""
        if now < self._introduce_at:
            return
        claim = self._claim(source)
        if claim:
            if kind is PacketKind.PING:
                return  # the ack says it
            self._introduce_at = now + self.config.period_s
            self.beliefs.send(source, PacketKind.GOSSIP, 0, "", claim)
        else:
            self._introduce(source, kind, now)

    def _send_table(self, kind: PacketKind, to: str) -> None:
        for number, words in enumerate(self.beliefs.table()):
            # Only the first part asks for the other's table.
            self.beliefs.send(to, kind if number == 0 else PacketKind.TELL, 0, "", words)

    # -- joining and leaving ---------------------------------------------------------------------------------------

    def _join(self, now: float) -> None:
        config, random = self.config, self._rng.random
        untold = not self._told
        self.beliefs.out.append(
            Broadcast(Packet(PacketKind.JOIN, self.name, self.epoch, int(untold), "", (self.beliefs.own,)))
        )
        if untold:
            again_s = backoff_s(self._untold, config.join_s, random=random, jitter=(0.75, 1.25))
            self._untold = min(self._untold + 1, 16)
            self._at(now + (min(again_s, config.rejoin_s) if config.rejoin_s else again_s), "join, if untold")
        else:
            self._rejoin_some_day(now)

    def _rejoin_some_day(self, now: float) -> None:
        """Repeats the join at random times, so that about one node of the realm does so each `rejoin_s`."""
        if self.config.rejoin_s:
            self._at(now + self._rng.expovariate(1.0 / (self.config.rejoin_s * self.beliefs.size)), "join")

    def _hear_join(self, packet: Packet, known: bool, now: float) -> None:
        beliefs, source = self.beliefs, packet.source
        there = len(self._members.living) + 1
        beliefs.hear(packet.words, source, packet.epoch, now)
        if beliefs.over or source == self.name:
            return
        # All nodes hear a join. By chance only a few of them answer, however large the realm is.
        if (packet.sequence or not known) and self._rng.random() * there < self.config.answers:
            self._at(now + self._rng.random() * self.config.answer_within_s, "tell", source)
        elif not known and beliefs.knows(source, packet.epoch):
            beliefs.news.drop(source)  # everybody has heard it; the answering nodes pass it on to others

    def _leave(self) -> None:
        last = self.beliefs.leave()
        packet = Packet(PacketKind.GOSSIP, self.name, self.epoch, 0, "", (last,))
        for other in self._members.living.sample(MAX_FAREWELLS):
            self.beliefs.out.append(Send(other, packet))

    def _change_link(self, up: bool, now: float) -> None:
        freeze = self.beliefs.freeze
        if up == (not freeze.down):
            return
        self.beliefs.postpone(freeze.link(up, now))
        self._relays.clear()
        self._probing.restart(now + self._rng.random() * self.config.period_s)
        if up:
            self._do_due(now)

    # -- gossip ----------------------------------------------------------------------------------------------------

    def _gossip(self, now: float) -> None:
        beliefs = self.beliefs
        self._gossip_at = inf
        others = self._members.living.sample(self.config.fanout)
        words = beliefs.take_news(len(others)) if others else ()
        if not words:
            return
        self._gossiped = now
        packet = Packet(PacketKind.GOSSIP, self.name, self.epoch, 0, "", words)
        for other in others:
            beliefs.out.append(Send(other, packet))
        if len(beliefs.news):
            self._gossip_at = now + self.config.gossip_s
