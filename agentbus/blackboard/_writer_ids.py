"""Reuse the writer ids of stopped boards, so that deployments do not add tallies to every counter.

Tallies can be neither merged nor deleted, because late gossip would bring them back, and they would count twice.
Instead, a stopping board gives its writer id (the `actor` of its tallies) to one peer, which keeps it as a *spare*.
After its first addition, a new board searches for a spare. It asks all peers, and claims an id from one that offers it.
If the peers that answer within a gossip round have none, it writes under its own id.

Three rules keep the counters exact:

1. An id has at most one owner. A board forgets an id when it sends it, and addresses it to one board instance. Each
   transfer has a higher generation, so that instance ignores duplicates, even after it has passed the id on.
2. A board continues an id only if it has exactly the final tallies of the previous writer. A checksum proves that.
3. Until the search ends, a board's tallies stay on its node. No other node has seen them, so they can be moved.

A crash or a lost packet can lose an id. That costs memory, but changes no count. Once tallies fill half of their room,
a board is *crowded*, and new boards take no id. They keep withholding their tallies, and `_shared_tallies` moves the
additions to one id that they all share.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from .. import _upward as upward
from ._config import BlackboardConfig
from ._crdt import MAX_WHOLE, Id, Item, Tally, fingerprint
from ._machine import SLACK, TALLIES_PER_ENTRY, Gossip
from ._model import Add, Effect, Event, Handover, HandoverStep, Packet, PacketKind, Send, WriterId

SEARCH_ROUNDS = 3
"""The number of gossip rounds for which a board waits for a first answer to its search, or for an offered spare."""
DISCOVERY_S = 1.0
"""The seconds after its start in which a board does not give up, because it may know only other new nodes."""
CROWDED = 0.5
"""The share of the room for tallies beyond which new boards use the shared id."""
SHARED = "shared:"
"""The prefix of a shared id."""


@dataclass(slots=True)
class _IdSearch:
    """The progress of a search for a spare id.

    Attributes:
        rounds: The number of rounds in which the board has asked.
        declined: The nodes that have no spare.
        offers: The nodes that have offered a spare in this round. Only the first one has been sent a claim.
    """

    rounds: int = 0
    declined: set[str] = field(default_factory=set[str])
    offers: list[str] = field(default_factory=list[str])


class IdReusingGossip(Gossip):
    """The gossip state machine, extended by the transfer of writer ids.

    Attributes:
        instance: Identifies this board instance. It is also the writer id, unless the board continues a spare.
        may_share: False once the storage of the shared id has proved unusable.
        moving: The withheld additions that are being written to the shared id.
    """

    def __init__(self, node: str, life: int, config: BlackboardConfig, rng: upward.Random, now: float) -> None:
        super().__init__(node, life, config, rng, now)
        self.instance = self.actor
        self.may_share = True
        self.moving: list[Tally] = []
        self._shared_name = ""
        self._search: _IdSearch | None = _IdSearch()  # None once the writer id is chosen.
        self._spares: dict[str, WriterId] = {}
        self._generations: dict[str, int] = {}  # The latest generation of each id that this board has received.
        self._contact = ""  # The sender of the last packet, even if membership does not list that node.
        self._released: list[Tally] = []  # The tallies with additions that were withheld until this round.
        self._started_s = now
        self._knows_team = False  # Whether a tick has happened after `DISCOVERY_S`.

    def tick(self, now: float, wall: float) -> list[Effect]:
        """Run a gossip round as `Gossip.tick` does, and continue the search."""
        self._knows_team = now - self._started_s >= DISCOVERY_S
        return super().tick(now, wall)

    def handle(self, event: Event, now: float, wall: float) -> list[Effect]:
        """Apply an event as `Gossip.handle` does, and answer a packet's handover step."""
        starts_search = isinstance(event, Add) and self._search is not None and not self.board.tallies(self.instance)
        effects = super().handle(event, now, wall)
        if starts_search and not self.is_sharing:
            self._at = min(self._at, now)  # The search then ends one round after the addition.
        if isinstance(event, Packet):
            self._contact = event.source
            if event.handover is not None:
                effects += self._receive_step(event.source, event.handover)
                if self._try_to_choose():
                    effects += super()._beat()  # The additions have already missed a round.
        return effects

    # -- stopping ------------------------------------------------------------------------------------------------------

    def flush(self) -> list[Effect]:
        """End the search, and send all recent changes to a few peers."""
        self._retirement.flush()
        self.moved([])  # These additions may be in the shared id already.
        self.may_share = False
        if not self._try_to_choose():
            self._search = None
        targets = self._rng.sample(self._others, min(self.config.fanout, len(self._others)))
        chunks = list(self._chunks(self._take_news()))
        return [Send(to, self._packet(kind=PacketKind.BEAT, items=chunk)) for to in targets for chunk in chunks]

    def hand_over(self, node: str, instance: str, root: int) -> list[Effect]:
        """Give all ids to a peer, and also the items if its `root` differs. The machine must not be used afterwards."""
        ids = list(self._complete_spares())
        if self.board.tallies(self.actor):
            ids.append(WriterId(self.actor, self._generations.get(self.actor, 0), self._checksum(self.actor)))
        effects: list[Effect] = [self._give(node, instance, each) for each in ids]
        if root != self.board.root:
            effects += (
                Send(node, self._packet(kind=PacketKind.ITEMS, items=each)) for each in self._chunks(self.board)
            )
        return effects

    # -- the shared id -------------------------------------------------------------------------------------------------

    @property
    def shared_name(self) -> str:
        """The name of the stored record of the shared id, or an empty string if the board is not crowded.

        The name is one of the board's writer ids, so a team that has lost its board does not find the old counts.
        """
        if not self._shared_name and self.board.tally_count >= CROWDED * TALLIES_PER_ENTRY * self.config.max_entries:
            self._shared_name = min(item.actor for item in self.board if isinstance(item, Tally))
        return self._shared_name

    @property
    def is_sharing(self) -> bool:
        """Whether this board's additions go to the shared id."""
        return self._search is not None and self.may_share and bool(self.shared_name)

    def moved(self, shared: Iterable[Tally]) -> None:
        """Replace the additions in `moving` by the tallies of the shared id, which now include them."""
        for tally in self.moving:
            own = self.board.get(tally.id)
            assert isinstance(own, Tally)
            self.board.discard(own.id)
            if own != tally:
                self.board.merge(Tally(own.counter, own.actor, own.plus - tally.plus, own.minus - tally.minus))
        self.moving = []
        for tally in shared:
            if self.board.merge(tally):
                self._tell(tally.id)
                self._released.append(tally)

    def _take(self, item: Item, wall: float) -> bool:
        if self.moving and isinstance(item, Tally) and item.actor.startswith(SHARED):
            return False  # It may include the moving additions, which would count twice. A comparison brings it again.
        return super()._take(item, wall)

    # -- searching -----------------------------------------------------------------------------------------------------

    def _beat(self) -> Iterator[Effect]:
        self._try_to_choose()
        search = None if self.is_sharing else self._search
        if search is not None and (self._others or self._contact) and self.board.tallies(self.instance):
            # A silent peer may be dead. It must not delay additions that another peer could receive.
            is_hopeless = search.declined and not (search.offers or self._spares)
            if search.rounds < (1 if is_hopeless else SEARCH_ROUNDS) or not self._knows_team:
                search.rounds += 1
                search.offers.clear()
                peers = self._others or [self._contact]
                yield from (self._step(node, HandoverStep.ASK) for node in peers if node not in search.declined)
            else:
                self._search = None
                self._released = self.board.tallies(self.instance)
        released, self._released = self._released, []
        if self._contact:  # The random targets of the round may all be dead.
            for chunk in self._chunks(released):
                yield Send(self._contact, self._packet(kind=PacketKind.BEAT, items=chunk))
        yield from super()._beat()

    def _chunks(self, items: Iterable[Item]) -> Iterator[list[Item]]:
        """Withhold this board's tallies during the search (rule 3). Every outgoing item passes through here."""
        return super()._chunks(item for item in items if not self._is_withheld(item))

    def _is_withheld(self, item: Item) -> bool:
        return self._search is not None and isinstance(item, Tally) and item.actor == self.instance

    def _try_to_choose(self) -> bool:
        """Choose the writer id if a spare is usable or all peers have declined. Return whether that has happened."""
        search = self._search
        if search is None or self.is_sharing or not self.board.tallies(self.instance):
            return False
        continued = any(self._continue(spare) for spare in self._complete_spares())
        all_declined = self._knows_team and self._others and search.declined.issuperset(self._others)
        if continued or (all_declined and not self._spares):
            self._search = None
        return self._search is None

    def _continue(self, spare: WriterId) -> bool:
        """Move the withheld additions to a spare's tallies. Return False if a tally would exceed 64 bits."""
        sums: list[Tally] = []
        for own in self.board.tallies(self.instance):
            final = self.board.get(Id(own.counter, spare.actor))
            plus, minus = (final.plus, final.minus) if isinstance(final, Tally) else (0, 0)
            sums.append(Tally(own.counter, spare.actor, plus + own.plus, minus + own.minus))
        if any(max(tally.plus, tally.minus) > MAX_WHOLE for tally in sums):
            return False
        del self._spares[spare.actor]
        self.actor = spare.actor
        for tally in sums:
            self.board.discard(Id(tally.counter, self.instance))
            self.board.merge(tally)
            self._tell(tally.id)
        return True

    # -- transfers -----------------------------------------------------------------------------------------------------

    def _receive_step(self, source: str, handover: Handover) -> Iterator[Effect]:
        match handover.step:
            case HandoverStep.ASK | HandoverStep.CLAIM:
                yield from self._answer_search(source, handover)
            case HandoverStep.OFFER | HandoverStep.DECLINE:
                yield from self._receive_answer(source, handover.step)
            case HandoverStep.SHARE:
                if handover.writer is not None:
                    self._shared_name = self._shared_name or handover.writer.actor
            case HandoverStep.GIVE:
                if handover.writer is not None and handover.instance == self.instance:
                    self._keep(handover.writer)

    def _answer_search(self, source: str, handover: Handover) -> Iterator[Effect]:
        spare = next(self._complete_spares(), None)
        if spare is None and self.shared_name:
            share = Handover(HandoverStep.SHARE, self.instance, WriterId(self.shared_name, 0, 0))
            yield Send(source, self._packet(kind=PacketKind.BEAT, handover=share))
        elif spare is None:
            yield self._step(source, HandoverStep.DECLINE)
        elif handover.step is HandoverStep.ASK:
            yield self._step(source, HandoverStep.OFFER)
        else:
            yield from self._answer(source, self.board.tallies(spare.actor), [])
            yield self._give(source, handover.instance, spare)

    def _receive_answer(self, source: str, step: HandoverStep) -> Iterator[Effect]:
        """Claim one offer at a time, so that the other spares remain for boards that search at the same time."""
        search = self._search
        if search is None or source not in self._others:
            return
        claimed = search.offers[:1]
        if step is HandoverStep.DECLINE:
            search.declined.add(source)
            search.offers = [node for node in search.offers if node != source]
        elif source not in search.offers:
            search.offers.append(source)
        if search.offers and search.offers[:1] != claimed:
            yield self._step(search.offers[0], HandoverStep.CLAIM)

    def _keep(self, writer: WriterId) -> None:
        has_room = writer.actor in self._generations or len(self._generations) < self.config.max_entries * SLACK
        if has_room and writer.generation > self._generations.get(writer.actor, 0):
            self._generations[writer.actor] = writer.generation
            self._spares[writer.actor] = writer

    def _give(self, node: str, instance: str, writer: WriterId) -> Send:
        self._spares.pop(writer.actor, None)
        handover = Handover(HandoverStep.GIVE, instance, writer._replace(generation=writer.generation + 1))
        return Send(node, self._packet(kind=PacketKind.BEAT, handover=handover))

    def _step(self, node: str, step: HandoverStep) -> Send:
        return Send(node, self._packet(kind=PacketKind.BEAT, handover=Handover(step, self.instance)))

    def _complete_spares(self) -> Iterator[WriterId]:
        """Yield the spares whose final tallies are all on this board (rule 2)."""
        return (spare for spare in list(self._spares.values()) if self._checksum(spare.actor) == spare.checksum)

    def _checksum(self, actor: str) -> int:
        checksum = 0
        for tally in self.board.tallies(actor):
            checksum ^= fingerprint(tally)
        return checksum
