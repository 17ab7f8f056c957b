"""One node's view of the states of all members, and the rules by which updates change it. It does no I/O.

Invariants: The rank of a member never falls. This node's incarnation never falls. This node counts itself as alive.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterable
from itertools import count
from math import inf
from typing import TYPE_CHECKING

from ._config import MembershipConfig
from ._gossip_queue import GossipQueue
from ._local_health import LocalHealth, PauseDetector
from ._member_table import MemberRecord, MemberTable
from ._model import AgentEntry, ChangeKind, Effect, Notify, Packet, PacketKind, Send, State, Word
from ._suspicion_timeout import Suspicion, retransmissions

if TYPE_CHECKING:
    from random import Random

MAX_URGENT = 256
"""The maximum number of members that wait for an immediate probe."""


class MemberStates:
    """Applies updates to the member table, runs suspicions, and refutes suspicions about this node.

    Args:
        name, epoch: The name and epoch of this node.
        agents: The agents that this node hosts.

    Attributes:
        own: This node's latest announcement of itself.
        members: The other nodes.
        news: The updates to forward.
        urgent: The members to probe out of turn, because another node considers them dead.
        out: The effects collected so far.
        over: Whether this node is silent, because it has left or a node that started later has taken its name.
    """

    def __init__(
        self,
        name: str,
        epoch: int,
        agents: tuple[AgentEntry, ...],
        config: MembershipConfig,
        rng: Random,
        now: float,
        site: str = "",
    ) -> None:
        self.name = name
        self.own = Word(state=State.ALIVE, node=name, epoch=epoch, life=epoch, incarnation=0, agents=agents, site=site)
        self.members = MemberTable(rng, config.reclaim_s)
        self.news = GossipQueue()
        self.awareness = LocalHealth(config.max_health if config.local_health else 0)
        self.freeze = PauseDetector(config, now)
        self.urgent: deque[str] = deque(maxlen=MAX_URGENT)
        self.out: list[Effect] = []
        self.over = False
        self._config = config
        self._started = now
        self._met: float | None = None  # When the first packet of another node arrived.
        self._expiries: list[tuple[float, int, MemberRecord, Suspicion]] = []
        self._numbers = count()

    @property
    def size(self) -> int:
        """The number of nodes considered alive, including this node."""
        return len(self.members.living) + 1

    def take_news(self, copies: int = 1) -> tuple[Word, ...]:
        """Select the updates for a packet with `copies` recipients."""
        news = self.news
        if not len(news):
            return ()
        config = self._config
        return news.take(config.packet_bytes, retransmissions(config.retransmit, self.size), copies)

    def table(self) -> list[tuple[Word, ...]]:
        """Return the whole table in parts of `table_bytes`. Each part starts with this node's own announcement."""
        parts: list[tuple[Word, ...]] = []
        part = [self.own]
        room = self._config.table_bytes - self.own.size
        for member in self.members:
            words = (member.word,) if member.suspicion is None or member.alive is None else (member.alive, member.word)
            size = sum(word.size for word in words)
            if size > room:
                parts.append(tuple(part))
                part, room = [self.own], self._config.table_bytes - self.own.size
            part.extend(words)
            room -= size
        return [*parts, tuple(part)]

    # -- receiving updates -----------------------------------------------------------------------------------------

    def knows(self, node: str, epoch: int) -> bool:
        """Return whether a node is considered alive in this lifetime. Only then do its packets count."""
        member = self.members.by_name.get(node)
        return member is not None and member.word.epoch == epoch and member.word.state < State.FAILED

    def hear(self, words: Iterable[Word], source: str, epoch: int, now: float, *, table: bool = False) -> None:
        """Apply received updates.

        All updates from a live member count. From a member that is considered dead, only alive updates count. From an
        unknown node, only its announcement of itself counts. Updates about this node always count, because this node
        can refute them.

        Args:
            source, epoch: The node that forwarded the updates, and its epoch.
            table: Whether the updates are the sender's whole table. A failure in a table may be outdated, or come from
                the other side of a partition. It is therefore not accepted. Instead, the affected node is informed and
                probed.
        """
        by_name = self.members.by_name
        speaker = by_name.get(source)
        stranger = speaker is None or speaker.word.epoch != epoch
        trusted = not stranger and speaker is not None and not speaker.dead
        if self._met is None and source != self.name:
            self._met = now
        for word in words:
            # Step 1: skip known updates. An update of equal rank is new only if it names further accusers.
            member = by_name.get(word.node)
            if member is not None:
                held = member.word
                if word is held or word.rank < held.rank:
                    continue
                if word.rank == held.rank:
                    suspicion = member.suspicion
                    if suspicion is None or suspicion.accusers.issuperset(word.by):
                        continue
            # Step 2: handle updates about this node, from any sender.
            elif word.node == self.name:
                self._hear_of_myself(word, now)
                if self.over:
                    return
                continue
            # Step 3: skip updates that the sender is not trusted with.
            if not trusted and (word.state is not State.ALIVE or (stranger and word.node != source)):
                continue
            # Step 4: accept the update, or verify it with a probe.
            if member is None:
                self._meet(word, now, table=table)
            elif word.state is State.ALIVE:
                self._revive(member, word, now)
            elif word.state is State.SUSPECT:
                self._suspect(member, word, now)
                member.voices.add(source)
            elif word.state is State.FAILED and table and not member.dead:
                self._look_into(member, word)
            elif member.dead or source == member.name or self._is_believed(member, source):
                self._die(member, word, now, f"reported by {source}")
            else:  # a single liar must not be able to remove a node
                if word.state is State.LEFT:
                    member.farewell = word
                self._look_into(member, word)

    def _is_believed(self, member: MemberRecord, source: str) -> bool:
        """Count `source` as a witness, and return whether enough nodes have reported the member suspected or dead."""
        member.voices.add(source)
        return len(member.voices) >= min(self._config.voices, self.size - 1)

    def _is_new(self, now: float) -> bool:
        """Return whether this node has just joined. Other nodes already know the updates that it receives then."""
        return self._met is None or now - self._met < self._config.join_s

    def _meet(self, word: Word, now: float, *, table: bool) -> None:
        buried = self.members.buried(word.node)
        if buried is not None and word.rank <= buried.rank:
            return
        if table and word.state >= State.FAILED:
            # A record would last for another `reclaim_s`, and so pass from each new node to the next for ever.
            self.members.bury(word)
            return
        if word.state is State.SUSPECT or len(self.members) >= self._config.max_members:
            return
        member = self.members.add(word, now)
        if word.state is State.ALIVE:
            if not (table and self._is_new(now)):
                self.news.put(word)
            kind = ChangeKind.JOINED if buried is None else ChangeKind.REJOINED
            self._notify(kind, member, "it has announced itself")

    def _revive(self, member: MemberRecord, word: Word, now: float) -> None:
        before, agents, dead = member.word, member.agents, member.dead
        reborn = before.epoch != word.epoch
        if reborn and not dead:
            self._notify(ChangeKind.FAILED, member, "it has restarted")
        self.members.believe(member, word, now)
        self.news.put(word)
        if dead or reborn:
            self._notify(ChangeKind.REJOINED, member, "after a restart" if reborn else "it has answered")
        elif before.state is State.SUSPECT:
            self._notify(ChangeKind.REFUTED, member, "it has answered")
        if agents != word.agents and not (dead or reborn):
            self._notify(ChangeKind.CHANGED, member, "it has announced itself")

    def _suspect(self, member: MemberRecord, word: Word, now: float) -> None:
        if member.dead or member.word.epoch != word.epoch:
            return  # The node must announce itself before it can be suspected.
        by_name = self.members.by_name
        accusers = [
            name
            for name in word.by
            if name != member.name and (name == self.name or ((of := by_name.get(name)) is not None and not of.dead))
        ]
        if not accusers:
            return
        if word.rank == member.word.rank:
            self._confirm(member, accusers)
        else:
            self._begin_suspicion(member, word, accusers, now)

    def _look_into(self, member: MemberRecord, word: Word) -> None:
        if member.name not in self.urgent:
            self.urgent.append(member.name)
            self._tell(member.name, word)

    def _die(self, member: MemberRecord, word: Word, now: float, reason: str) -> None:
        dead = member.dead
        self.members.believe(member, word, now)
        self.news.put(word)
        if not dead:
            kind = ChangeKind.FAILED if word.state is State.FAILED else ChangeKind.LEFT
            self._notify(kind, member, reason)

    # -- accusing --------------------------------------------------------------------------------------------------

    def accuse(self, member: MemberRecord, now: float) -> None:
        """Accuses a member that did not answer this node."""
        word, farewell = member.word, member.farewell
        # The member was reported to have left, and its silence confirms that. It needs no time to refute.
        if self._is_believed(member, self.name) and farewell is not None and farewell.epoch == word.epoch:
            self._die(member, farewell, now, "another node reported that it left, and it does not answer")
            return
        if word.state is State.ALIVE:
            suspicion = Word(
                state=State.SUSPECT,
                node=member.name,
                epoch=word.epoch,
                life=word.life,
                incarnation=word.incarnation,
                by=(self.name,),
            )
            self._begin_suspicion(member, suspicion, (self.name,), now)
        elif word.state is not State.SUSPECT or not self._confirm(member, (self.name,)):
            return
        if self._config.buddy:
            self._tell(member.name, member.word)

    def _begin_suspicion(self, member: MemberRecord, word: Word, accusers: Iterable[str], now: float) -> None:
        known = member.suspicion is not None
        shortest_s = self._config.shortest_s(self.size)
        enough = min(self._config.confirmations, self.size - 2) if self._config.confirm else 0
        self.members.believe(member, word, now)
        member.suspicion = Suspicion(
            max(now, self.freeze.until),
            shortest_s=shortest_s,
            longest_s=self._config.beta * shortest_s,
            enough=max(0, enough),
            accusers=accusers,
        )
        self._expect(member, member.suspicion)
        self.news.put(word)
        if not known:
            self._notify(ChangeKind.SUSPECTED, member, f"it did not answer {', '.join(word.by)}")

    def _confirm(self, member: MemberRecord, accusers: Iterable[str]) -> bool:
        suspicion = member.suspicion
        if suspicion is None or not suspicion.confirm(accusers):
            return False
        word = member.word
        member.word = Word(
            state=word.state,
            node=word.node,
            epoch=word.epoch,
            life=word.life,
            incarnation=word.incarnation,
            by=tuple(sorted(suspicion.accusers)),
        )
        self._expect(member, suspicion)
        self.news.put(member.word)
        return True

    # -- suspicion timeouts ----------------------------------------------------------------------------------------

    def next_expiry(self) -> float:
        """When the next suspicion ends, or infinity."""
        expiries = self._expiries
        if not expiries:
            return inf
        while expiries:
            due, _, member, suspicion = expiries[0]
            if member.suspicion is suspicion and suspicion.deadline == due:
                return due
            heapq.heappop(expiries)
        return inf

    def expire(self, now: float) -> None:
        """Declare suspected members failed if they have not refuted in time."""
        while self.next_expiry() <= now:
            _, _, member, suspicion = heapq.heappop(self._expiries)
            word = member.word
            failed = Word(
                state=State.FAILED,
                node=member.name,
                epoch=word.epoch,
                life=word.life,
                incarnation=word.incarnation,
                by=tuple(sorted(suspicion.accusers)),
            )
            self._die(member, failed, now, f"it did not answer {', '.join(failed.by)}, and did not refute")

    def postpone(self, seconds: float) -> None:
        """Extends the running suspicions by that time."""
        if seconds <= 0.0 or not self._expiries:
            return
        running = {id(member): member for _, _, member, suspicion in self._expiries if member.suspicion is suspicion}
        self._expiries = []
        for member in running.values():
            if member.suspicion is not None:
                member.suspicion.postpone(seconds)
                self._expect(member, member.suspicion)

    def _expect(self, member: MemberRecord, suspicion: Suspicion) -> None:
        heapq.heappush(self._expiries, (suspicion.deadline, next(self._numbers), member, suspicion))

    # -- this node -------------------------------------------------------------------------------------------------

    def describe(self, agents: tuple[AgentEntry, ...]) -> None:
        """Updates the agents that this node hosts."""
        if agents != self.own.agents:
            self._speak(self.own.life, self.own.incarnation + 1, agents)

    def leave(self) -> Word:
        """Become silent, and return the update that announces this node's departure."""
        own, self.over = self.own, True
        return Word(
            state=State.LEFT, node=own.node, epoch=own.epoch, life=own.life, incarnation=own.incarnation, by=(own.node,)
        )

    def _hear_of_myself(self, word: Word, now: float) -> None:
        own = self.own
        if word.epoch != own.epoch:
            self._hear_of_another_life(word, now)
        elif word.state is not State.ALIVE and word.rank > own.rank:
            self._speak(max(word.life, own.life), word.incarnation + 1, own.agents)
            self.awareness.apply(1)
        elif word.rank > own.rank:  # An update about this node that this node never sent.
            self._speak(word.life, word.incarnation + 1, own.agents)

    def _hear_of_another_life(self, word: Word, now: float) -> None:
        if word.life < self.own.life:
            return
        if self._may_be_later_than(word, now) or word.state >= State.FAILED:
            # An earlier lifetime had a clock that was ahead. The lifetime that is starting takes precedence.
            self._speak(word.life + 1, 0, self.own.agents)
            return
        self.over = True
        why = f"another node named {self.name!r} has started later: epoch {word.epoch}"
        self.out.append(Notify(ChangeKind.SUPERSEDED, self.own, self.own.agents, why, self.own.site))

    def _may_be_later_than(self, word: Word, now: float) -> bool:
        """Return whether this node may have started after the node with the same name that `word` describes."""
        if self._met is None:  # A node without peers never finishes joining, so its age and the epochs decide.
            return now - self._started < self._config.join_s or word.epoch < self.own.epoch
        return self._is_new(now)

    def _speak(self, life: int, incarnation: int, agents: tuple[AgentEntry, ...]) -> None:
        self.own = Word(
            state=State.ALIVE,
            node=self.name,
            epoch=self.own.epoch,
            life=life,
            incarnation=incarnation,
            agents=agents,
            site=self.own.site,
        )
        self.news.put(self.own)

    # -- effects ---------------------------------------------------------------------------------------------------

    def send(self, to: str, kind: PacketKind, sequence: int, target: str = "", words: tuple[Word, ...] = ()) -> None:
        """Queue a packet from this node."""
        self.out.append(Send(to, Packet(kind, self.name, self.own.epoch, sequence, target, words)))

    def _tell(self, node: str, word: Word) -> None:
        self.send(node, PacketKind.GOSSIP, 0, "", (word,))

    def _notify(self, kind: ChangeKind, member: MemberRecord, reason: str) -> None:
        self.out.append(Notify(kind, member.word, member.agents, reason, member.site))
