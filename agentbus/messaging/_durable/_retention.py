"""How full the streams of durable events may get, and the descriptions of readers that fill them. Does no I/O.

All sizes are fractions of a stream's limit.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple, cast, get_args

from ..._support._storage_defaults import ENTITY_PREFIX
from ..._support._subjects import Subjects
from ...errors import StorageFull
from .._ports._room_gate import WARN_AT

NEARLY_FULL = 0.8
HOLDER_KEY = "agentbus-held-by"
"""The key of a stream's metadata under which an enroller notes the reader that holds most of the stream."""


class Marks(NamedTuple):
    """When a stream is filled to `start`, its oldest finished events are removed until it is filled to `target`."""

    start: float
    target: float


USUAL = Marks(3 / 4, 5 / 8)
CUT_OFF = Marks(1 / 8, 1 / 16)
"""For the streams from which nothing can be removed while an uplink is down. They need their room for that time."""


ReaderKind = Literal["durable name", "singleton", "entity", "uplink", "log"]


def is_turn_queue(durable: str) -> bool:
    """Return whether a durable name has the form of the names that deliver the turns of a durable method."""
    return durable.startswith("turns-")


class Reader(NamedTuple):
    """A reader that still needs events. An uplink has the name of its other end, and a log that of its place."""

    kind: ReaderKind
    name: str

    def __str__(self) -> str:
        return {"uplink": f"uplink to {self.name}", "log": f"log of {self.name}"}.get(self.kind, " ".join(self))

    @property
    def has_turns(self) -> bool:
        return self.kind == "durable name" and is_turn_queue(self.name)

    @property
    def has_dead_letters(self) -> bool:
        """Whether the reader's failed events go to the dead letter queue."""
        return not (self.has_turns or self.kind in ("uplink", "log"))

    def encode(self) -> str:
        return ":".join(self)

    @classmethod
    def decode(cls, text: str) -> Reader | None:
        kind, _, name = text.partition(":")
        return cls(cast("ReaderKind", kind), name) if kind in get_args(ReaderKind) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """A reader whose unfinished events use the fraction `used` of `limit`, which is a field of `StreamLimits`."""

    realm: str
    stream: str
    reader: Reader
    limit: str
    used: float

    @property
    def title(self) -> str:
        return f"The unfinished events of the {self.reader} are filling {self.stream}"

    @property
    def detail(self) -> str:
        return f"They use about {self.used:.0%} of its limit {self.limit}. A full stream refuses new events."

    @property
    def remedy(self) -> str:
        return remedy(self.realm, self.stream, self.limit, self.reader)


def worth_a_warning(shares: Mapping[Reader, float], used: float) -> list[Reader]:
    """Return the readers to report for a stream that is filled to `used`. Several small readers can fill it too."""
    largest = max(shares.values(), default=0.0)
    is_crowded = used >= NEARLY_FULL and sum(shares.values()) >= WARN_AT
    return [reader for reader, share in shares.items() if share >= WARN_AT or (is_crowded and share == largest)]


def how_to_enlarge(realm: str, stream: str, limit: str) -> str:
    """Return the clause that explains how to raise a limit of a stream."""
    command = Subjects(realm).command(f"cluster --max-bytes {stream.removeprefix(f'agentbus_{realm}_')}=SIZE")
    return f"enlarge the stream with `{command if limit == 'max_bytes' else f'StreamLimits({limit}=...)'}`"


def remedy(realm: str, stream: str, limit: str, reader: Reader | None) -> str:
    """Return the sentences that explain how to make room in a stream."""
    command = Subjects(realm).command
    enlarge = how_to_enlarge(realm, stream, limit)
    if reader is None:
        return (
            f"Find the reader with `{command('doctor')}`, or {enlarge}. Finished events are removed by an enroller, or "
            "in a realm without identities by any node that may purge the stream."
        )
    if reader.kind == "log":
        cause = "That log is full, or its server is older than 2.15.1."
        return f"{cause} Find the cause with `{command('doctor')}`, or {enlarge}."
    name = reader.name
    if reader.has_turns:
        return (
            f"These events are unfinished turns, which `{command('turn ls')}` lists. Let them end, cancel some with "
            f"`{command('turn cancel ID')}`, or {enlarge}."
        )
    first = "Let the reader catch up"
    if reader.kind == "uplink":
        first = f"Repair the uplink, check with `{command('doctor')}` at {name} that its log has room"
    remove = {
        "durable name": f"it with `{command(f'durable rm {name}')}`",
        "singleton": "it and its state with "
        f"`await Checkpoints(await Bucket.open(node, 'checkpoints')).forget({name!r})`. Import both classes from "
        "agentbus.storage. If the agent has its own bucket, open that bucket instead",
        "entity": f"it with `agentbus realm change DIR --remove-entity {name}`, or without identities delete its "
        f"state with `nats kv del {realm}_{ENTITY_PREFIX}{name}`",
        "uplink": "the site with `agentbus site rm DIR SITE`",
    }
    return f"{first}, or {enlarge}. If the reader is obsolete, remove {remove[reader.kind]}."


def full_error(realm: str, stream: str, limit: str, reader: Reader | None) -> StorageFull:
    """Return the error for an event that finds no room. It is retryable, so that a handler waits for room."""
    cause = "" if reader is None else f" of the unfinished events of the {reader}"
    advice = remedy(realm, stream, limit, reader)
    # A member may not read the state of the dead letter queue.
    if reader is None or reader.has_dead_letters:
        command = Subjects(realm).command
        advice += (
            " If the dead letter queue is full too, failed events cannot leave the log. In that case, fix the handler "
            f"and repeat `{command('dead retry --all')}`, or run `{command('cluster --max-bytes dead=SIZE')}`."
        )
    error = StorageFull(f"the event was not stored, because {stream} is full{cause}. {advice}")
    error.retryable = True
    return error
