"""What a partition has apart from its keys: its state, its position in the log, and its last commit. Does no I/O."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from ..messaging._durable._log_witness import LogWitness
from ._handover import TRANSITIONS, PartitionState, Phase
from ._model import Chunks, EntryChunks, OutgoingEvent, Tick

_TAKEN = Phase(PartitionState.ACTIVE, -inf)
_SERVING = (PartitionState.ACTIVE, PartitionState.SURPLUS, PartitionState.REOPENED)
_DRAINING = (PartitionState.DRAINING, PartitionState.REOPENED)
_ENDED = (PartitionState.RELEASED, PartitionState.LOST)


@dataclass(slots=True)
class CommitFence:
    """What the next commit of a partition expects to replace. Only `Committer` changes it.

    Attributes:
        record, revision: The last record that this copy has encoded, and the revision of the stored record.
        marker: The sequence number of the partition's last marker in the log.
    """

    record: bytes = b""
    revision: int = 0
    marker: int = 0


@dataclass(slots=True, eq=False)
class PartitionHeader:
    """The base of `Partition`. Other modules change its fields only through methods.

    Attributes:
        position, time_s: The lanes have received all events up to this sequence number and this time.
        position_s, oldest: The storage time of the message at `position`, and the log's first message. See `_rewinds`.
        handled_s: The latest time of a committed handler. A new lane starts there, so idle keys need no stored time.
        commit, outbox, outbox_chunks, loose, restores, ticks: See `EntityPartition`. The holder also has the events
            of `outbox_chunks` in `outbox`, once it has read them.
        outbox_sent: How many events of `outbox` are in the log.
        entry_chunks: The chunks of each large entry that this holder has loaded or committed.
        recovering: Whether the last holder has crashed recently. Keys are then listed in the record before their
            handlers start, so that an event that kills each holder is found.
        phase: The state, which `_handover` describes.
        active: Whether the partition reads events and starts handlers in that state.
        draining: Whether it waits for its running handlers. It then starts only the lanes that have a request.
        clears_backlog: Whether it starts all lanes while it is reopened, to make room for a nested request.
        held: Whether it still takes part in commits.
        dirty: Whether the next commit writes the record even without outcomes.
    """

    number: int
    position: int = 0
    time_s: float = 0.0
    position_s: float = 0.0
    oldest: LogWitness = field(default_factory=LogWitness)
    handled_s: float = 0.0
    commit: int = 0
    outbox: list[OutgoingEvent] = field(default_factory=list[OutgoingEvent])
    outbox_chunks: Chunks | None = None
    outbox_sent: int = 0
    loose: dict[str, int] = field(default_factory=dict[str, int])
    entry_chunks: dict[str, EntryChunks] = field(default_factory=dict[str, EntryChunks])
    restores: tuple[float, ...] = ()
    ticks: dict[str, Tick] = field(default_factory=dict[str, Tick])
    fence: CommitFence = field(default_factory=CommitFence)
    recovering: bool = False
    phase: Phase = _TAKEN
    active: bool = True
    draining: bool = False
    clears_backlog: bool = False
    held: bool = True
    dirty: bool = False

    def enter(self, state: PartitionState, now: float) -> None:
        """Change the state."""
        assert state in TRANSITIONS[self.state], f"{self.state} cannot become {state}"
        self.phase = self.phase.followed_by(state, now)
        self.active = state in _SERVING
        self.draining = state in _DRAINING
        self.clears_backlog = False
        self.held = state not in _ENDED
        if state is PartitionState.RELEASING:
            self.dirty = True

    @property
    def state(self) -> PartitionState:
        return self.phase.state

    def set_clears_backlog(self, clears_backlog: bool) -> None:
        """Change `clears_backlog`, until the next change of the state."""
        self.clears_backlog = clears_backlog

    def mark_dirty(self) -> None:
        """Have the next commit write the record."""
        self.dirty = True

    def set_ticks(self, ticks: dict[str, Tick]) -> None:
        """Replace the runs of all timers, before the commit that takes the partition."""
        self.ticks = ticks

    def renew(self) -> None:
        """Have the record written, and end a recovery, because this holder has survived for a while."""
        self.dirty = True
        self.recovering = False

    def clear_outbox(self) -> None:
        """Forget the outgoing events, which are in the log. The next record then omits them."""
        if self.outbox_chunks:
            self.add_loose(self.outbox_chunks)
        self.outbox = []
        self.outbox_chunks = None
        self.outbox_sent = 0
        self.dirty = True

    def set_outbox_chunks(self, chunks: Chunks) -> None:
        """Have the record refer to chunks instead of containing the outgoing events."""
        self.outbox_chunks = chunks

    def load_outbox(self, events: list[OutgoingEvent]) -> None:
        """Take the events that were read from `outbox_chunks`."""
        self.outbox = events

    def replace_event(self, index: int, event: OutgoingEvent) -> None:
        """Replace a large outgoing event with one that refers to its stored payload."""
        self.outbox[index] = event

    def mark_sent(self, count: int) -> None:
        """Note how many of the outgoing events are in the log."""
        self.outbox_sent = count

    def set_entry_chunks(self, key: str, chunks: EntryChunks) -> None:
        """Note which chunks a key's stored entry refers to."""
        if any(chunks):
            self.entry_chunks[key] = chunks
        else:
            self.entry_chunks.pop(key, None)

    def add_loose(self, chunks: Chunks) -> None:
        """Have the next commit delete chunks."""
        self.loose[chunks.name] = max(chunks.length, self.loose.get(chunks.name, 0))
        self.dirty = True

    def take_loose(self) -> dict[str, int]:
        """Return the loose chunks for a commit that deletes them."""
        loose = self.loose
        self.loose = {}
        return loose

    @property
    def witness(self) -> LogWitness:
        return LogWitness(self.position, self.position_s)

    def advance(self, last: LogWitness, time_s: float) -> None:
        """Record that the lanes have all events up to a message and a time."""
        if last.sequence > self.position:
            self.position, self.position_s = last
        self.time_s = max(self.time_s, time_s)

    def set_witnesses(self, position_s: float, oldest: LogWitness) -> None:
        """Record what a takeover has found in the log."""
        self.position_s = position_s
        self.oldest = oldest
