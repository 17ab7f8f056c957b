"""The gossip state machine, which decides which changes to send to which nodes and reconciles two boards.

It combines rumour spreading with anti-entropy (A. Demers et al., "Epidemic algorithms for replicated database
maintenance", PODC 1987). In each round, a node sends new deltas to a few random nodes, which forward the deltas that
are new to them. It also compares its root with one of these nodes. If the roots differ, the other node replies with the
sums of its buckets, and receives the fingerprints of all items in the buckets that differ. Each side then sends the
items that the other lacks. No node tracks what the others know, so the next comparison repairs any loss, duplication,
delay or restart.

An accepted item is never replaced by an earlier item. No message is larger than `message_bytes`, and no message causes
more than `burst` replies.

Nodes compare hashes because a version vector would grow with every restart, and would be wrong if a node died after
sending only some of its changes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial

from .. import _upward as upward
from ..errors import BoardFull
from ._archive import TombstoneArchive
from ._config import BlackboardConfig
from ._crdt import BUCKETS, MAX_WHOLE, Board, HybridClock, Id, Item, Note, Retired, Tally
from ._model import Add, Ahead, Changed, Effect, Event, Outdone, Packet, PacketKind, Peers, Put, Send
from ._retirement import Retirement

SLACK = 2
"""The factor by which entries of other nodes may exceed the limits."""
RANGES_PER_ENTRY = 8
"""A board keeps this many ranges of retired notes for each of `max_entries`."""
TOMBSTONES_PER_ENTRY = 8
"""A board keeps this many tombstones that are older than `forget_s` for each of `max_entries`."""
TALLIES_PER_ENTRY = 32
"""A board has room for this many tallies for each of `max_entries`."""
SWEEPS = 100
"""The number of checks for old deletions within `forget_s`."""
NOTICED_S = 1.0
"""Clocks that differ by more seconds than this cause a warning."""
COMPLAINTS = 5
"""How often a writer is warned that its clock is ahead. One warning could be lost."""
PRINT_BYTES = 8
"""The size of a fingerprint on the wire."""


class Gossip:
    """The gossip state machine of one node.

    It does no I/O, and returns effects for the caller to carry out. `now` is in monotonic seconds, and `wall` is in
    seconds since 1970 and may jump backwards.

    Args:
        life: The node's start time (its epoch), which grows with each start.
        now: The current time, in seconds of a monotonic clock.

    Attributes:
        board: This node's copy of the board.
        actor: The writer id in this instance's tallies. Each instance starts with a new id.
        refused_ahead: See `Status.refused_ahead`.
        refused_full: See `Status.refused_full`.
    """

    def __init__(self, node: str, life: int, config: BlackboardConfig, rng: upward.Random, now: float) -> None:
        self.node = node
        self.life = life
        self.config = config
        self.board = Board()
        self.actor = f"{node}@{life:x}.{int(now * 1e6):x}"
        self.refused_ahead = 0
        self._refused: dict[str, int] = {}  # The nodes to warn, with the milliseconds by which their clocks are ahead.
        self._complaints: Counter[str] = Counter()
        self.refused_full = 0
        self._packet = partial(Packet, source=node, life=life)
        self._rng = rng
        self._clock = HybridClock(self.actor, config.max_ahead_s)
        self._serial = 0  # The last number that this instance has given to a note.
        self._unsent: set[str] = set()  # The keys whose note was written here, and has not left this node.
        self._retirement = Retirement(self.board, config.max_entries * RANGES_PER_ENTRY)
        self._archive = TombstoneArchive(self.board, config.max_entries * TOMBSTONES_PER_ENTRY)
        self._others: tuple[str, ...] = ()
        self._news: dict[Id, int] = {}  # The changes to spread, with their remaining rounds.
        self._at = now + rng.random() * config.period_s
        self._sweep_at = now + config.forget_s / SWEEPS

    @property
    def others(self) -> int:
        """The number of other nodes of the team that are believed to be alive."""
        return len(self._others)

    # -- events and time -----------------------------------------------------------------------------------------------

    def next_deadline(self) -> float:
        """The time at which `tick` is due."""
        return self._at

    def tick(self, now: float, wall: float) -> list[Effect]:
        """Run a gossip round if one is due. Missed rounds are skipped."""
        if now < self._at:
            return []
        period_s = self.config.period_s
        self._at = max(self._at + period_s, now + 0.5 * period_s)
        if now >= self._sweep_at:
            self._sweep_at = now + self.config.forget_s / SWEEPS
            self._retirement.sweep()
            self._forget(wall)
        return list(self._beat())

    def handle(self, event: Event, now: float, wall: float) -> list[Effect]:
        """Apply an event, and return its effects.

        Raises:
            BoardFull: This node would write more than the board may hold.
            ValueError: A counter would exceed 64 bits.
        """
        del now  # No event depends on the monotonic time.
        match event:
            case Packet():
                return list(self._hear(event, wall))
            case Peers():
                self._others = tuple(node for node in event.nodes if node != self.node)
                return []
            case Put():
                return self._put(event, wall)
            case Add():
                return self._add(event)

    # -- writing ---------------------------------------------------------------------------------------------------

    def _put(self, put: Put, wall: float) -> list[Effect]:
        if put.value is None and self.board.note(put.key) is None:
            return []
        before = self.board.get(Id(put.key))
        # Other boards would never learn of an unsent note's number, and would keep a gap in their ranges.
        reused = before.serial if isinstance(before, Note) and put.key in self._unsent else 0
        serial = 0 if put.value is None else reused or self._serial + 1
        self._write(Note(put.key, self._clock.next(wall), put.value, serial))
        self._serial = max(self._serial, serial)
        if isinstance(before, Note) and not (reused and serial):
            self._retirement.replaced(before)
        if serial:
            self._unsent.add(put.key)
        else:
            self._unsent.discard(put.key)
        return [Changed(put.key)]

    def _add(self, add: Add) -> list[Effect]:
        mine = self.board.get(Id(add.counter, self.actor))
        plus, minus = (mine.plus, mine.minus) if isinstance(mine, Tally) else (0, 0)
        if add.amount >= 0:
            plus += add.amount
        else:
            minus -= add.amount
        if max(plus, minus) > MAX_WHOLE:
            raise ValueError(f"blackboard: the counter {add.counter!r} goes beyond 64 bits")
        if add.amount:
            self._write(Tally(add.counter, self.actor, plus, minus))
        return []

    def _write(self, item: Item) -> None:
        deletes = isinstance(item, Note) and item.value is None
        if not deletes and not self._has_room(item, 1):
            board, config = self.board, self.config
            raise BoardFull(
                f"the board holds {board.entries} entries, {board.note_weight} bytes of notes and {board.tally_count} "
                f"tallies, and its limits are {config.max_entries}, {config.max_bytes} and "
                f"{config.max_entries * TALLIES_PER_ENTRY}. Delete notes, which makes room after "
                f"{config.forget_s:g} s, or raise max_entries= and max_bytes= on all nodes. Counters cannot be "
                "deleted, so keep a growing set of counters in entities."
            )
        self.board.merge(item)
        self._tell(item.id)

    def _has_room(self, item: Item, times: int) -> bool:
        board, max_entries = self.board, self.config.max_entries * times
        known = None if item.id in board.archived else board.get(item.id)
        match item:
            case Retired():
                return board.range_count < max_entries * RANGES_PER_ENTRY
            case Tally():
                fits = board.has_counter(item.counter) or board.entries < max_entries
                return known is not None or (fits and board.tally_count < max_entries * TALLIES_PER_ENTRY)
            case Note():
                grows = item.weight - (known.weight if known else 0)
                fits = known is not None or board.entries < max_entries
                return fits and (grows <= 0 or board.note_weight + grows <= self.config.max_bytes * times)

    # -- gossip ----------------------------------------------------------------------------------------------------

    def _beat(self) -> Iterator[Effect]:
        if not self._others:
            self._news.clear()  # A node that joins later gets the changes by comparison.
            return
        for writer, ahead_ms in self._refused.items():
            yield Send(writer, self._packet(kind=PacketKind.BEAT, ahead_ms=ahead_ms))
        self._refused = {}
        targets = self._rng.sample(self._others, min(self.config.fanout, len(self._others)))
        news = next(self._chunks(self._take_news()), list[Item]())
        for item_id in (item.id for item in news):
            self._count_transmission(item_id)
        root: int | None = self.board.root
        for to in targets:
            if news or root is not None:
                yield Send(to, self._packet(kind=PacketKind.BEAT, items=news, root=root))
            root = None

    def _take_news(self) -> Iterator[Item]:
        for which in list(self._news):
            item = self.board.get(which)
            if item is None:
                del self._news[which]
            else:
                yield item

    def _hear(self, packet: Packet, wall: float) -> Iterator[Effect]:
        if packet.ahead_ms:
            yield Ahead(packet.source, packet.ahead_ms / 1000.0)
        tombstones: list[Note] = []
        for item in packet.items:
            if isinstance(item, Note) and self.board.note(item.key) is None and self.board.is_retired(item):
                tombstones.append(Note(item.key, item.stamp, None))
                continue
            before = self.board.get(item.id)
            changed = self._take(item, wall)
            if changed and isinstance(item, Note):
                yield Changed(item.key)
                ahead_s = item.stamp.wall_ms / 1000.0 - wall
                if ahead_s > NOTICED_S and isinstance(before, Note) and before.stamp.actor == self._clock.actor:
                    yield Outdone(item.key, ahead_s)
            # Only rumours are passed on. A comparison can bring a whole board, and other nodes compare, too.
            if packet.kind is PacketKind.BEAT:
                if changed:
                    self._tell(item.id)
                elif self._stands(item):
                    self._count_transmission(item.id)
        yield from self._answer(packet.source, tombstones, [])
        match packet.kind:
            case PacketKind.BEAT if packet.root is not None and packet.root != self.board.root:
                yield Send(packet.source, self._packet(kind=PacketKind.BUCKETS, sums=tuple(self.board.sums)))
            case PacketKind.BUCKETS:
                yield from self._open(packet)
            case PacketKind.HAVE:
                yield from self._reconcile(packet)
            case PacketKind.ITEMS:
                items = (item for print_ in packet.want if (item := self.board.found(print_)) is not None)
                yield from self._answer(packet.source, items, [])
            case _:
                pass

    def _open(self, packet: Packet) -> Iterator[Effect]:
        """Sends the fingerprints of buckets that differ, in random order, as many as one message holds."""
        board = self.board
        differ = [number for number in range(BUCKETS) if packet.sums[number] != board.sums[number]]
        self._rng.shuffle(differ)
        most = self.config.message_bytes // PRINT_BYTES
        opened: list[int] = []
        have: list[int] = []
        for number in differ:
            if opened and len(have) + len(board.bucket(number)) > most:
                break
            opened.append(number)
            have += board.bucket(number)
        if opened:
            yield Send(packet.source, self._packet(kind=PacketKind.HAVE, opened=opened, have=have[:most]))

    def _reconcile(self, packet: Packet) -> Iterator[Effect]:
        """Sends the items that the other node lacks in its opened buckets, and requests those that are missing here."""
        theirs = set(packet.have)
        mine = {print_: which for number in packet.opened for print_, which in self.board.bucket(number).items()}
        lacking = [which for print_, which in mine.items() if print_ not in theirs]
        self._rng.shuffle(lacking)
        want = [print_ for print_ in packet.have if print_ not in mine]
        items = (item for which in lacking if (item := self.board.get(which)) is not None)
        yield from self._answer(packet.source, items, want)

    def _answer(self, to: str, items: Iterable[Item], want: list[int]) -> Iterator[Effect]:
        """Send items in at most `burst` messages, and then request the fingerprints in `want`.

        Items that the sent items replace can no longer be requested.
        """
        for chunk, _ in zip(self._chunks(items), range(self.config.burst), strict=False):
            yield Send(to, self._packet(kind=PacketKind.ITEMS, items=chunk))
        if want:
            yield Send(to, self._packet(kind=PacketKind.ITEMS, want=want))

    def _chunks(self, items: Iterable[Item]) -> Iterator[list[Item]]:
        chunk: list[Item] = []
        weight = 0
        for item in items:
            if chunk and weight + item.weight > self.config.message_bytes:
                yield chunk
                chunk, weight = [], 0
            if isinstance(item, Note):
                self._unsent.discard(item.key)
            chunk.append(item)
            weight += item.weight
        if chunk:
            yield chunk

    # -- merging received items ----------------------------------------------------------------------------------------

    def _take(self, item: Item, wall: float) -> bool:
        """Merges a received item, unless it is refused. Returns whether the board has changed."""
        board = self.board
        if isinstance(item, Note):
            if not self._clock.credible(item.stamp, wall):
                self.refused_ahead += 1
                writer = item.stamp.actor.partition("@")[0]
                if writer in self._others and self._complaints[writer] < COMPLAINTS:
                    self._complaints[writer] += 1
                    self._refused[writer] = int(item.stamp.wall_ms - wall * 1000.0)
                return False
            self._clock.hear(item.stamp)
            if self._forgettable(item, wall) and board.note(item.key) is None:
                self._archive.offer(item)
                return False  # It deletes nothing here, so it is no news for watches or for other nodes.
        joined = board.joined(item)
        outdated = joined is board.archived.get(item.id)  # It changes nothing, so it needs no room.
        if joined.weight > self.config.message_bytes or not (outdated or self._has_room(joined, SLACK)):
            self.refused_full += 1
            return False
        before = board.get(item.id)
        if isinstance(item, Note) and isinstance(before, Note) and before.stamp != item.stamp:
            self._retirement.replaced(min(before, item, key=lambda note: note.stamp))
        changed = board.merge(item)
        if changed and isinstance(item, Note):
            self._unsent.discard(item.key)
        return changed

    def _forget(self, wall: float) -> None:
        for which in [which for which, note in self.board.deleted.items() if self._forgettable(note, wall)]:
            self.board.archive(which)
        self._archive.sweep()

    def _forgettable(self, note: Note, wall: float) -> bool:
        return note.value is None and note.stamp.wall_ms < (wall - self.config.forget_s) * 1000.0

    # -- changes to spread ---------------------------------------------------------------------------------------------

    def _tell(self, which: Id) -> None:
        self._news.pop(which, None)  # Move it to the end of the queue.
        self._news[which] = self.config.rounds(len(self._others) + 1)

    def _stands(self, item: Item) -> bool:
        """Return whether the received item equals the stored item. If it is older, the sender still lacks the
        change."""
        mine = self.board.get(item.id)
        return mine is not None and mine.spelled == item.spelled

    def _count_transmission(self, which: Id) -> None:
        left = self._news.pop(which, 0) - 1
        if left > 0:
            self._news[which] = left  # Move it to the end, so that other changes are sent first.
