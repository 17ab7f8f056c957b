"""Immutable values of sharding: the job and its settings, the entries of a result log, and findings."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import Enum

from .._subjects import check_name
from .._validation import settle_numbers
from ..errors import ConfigurationError
from ..peers import PeerId
from ..storage.leases._model import LeaseConfig
from ..transports._stream_specs import FOREVER, ONE, StreamLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardConfig:
    """How a job's work is distributed, committed and verified.

    Attributes:
        liars: The number f of workers that may lie at the same time. A segment is verified when f + 1 other workers
            have attested it.
        checked: The minimum probability q that an honest worker checks a segment.
        segment_inputs: The maximum number of inputs in one commit.
        segment_bytes: A commit ends once its results exceed this many bytes. The checkpoint is not counted.
        idle_s: The interval at which an idle holder polls for new input.
        report_s: The interval between a worker's reports to the other workers.
        decide_s: The interval between decisions about which shards to hold.
        patience_s: The worker of rank k waits k times this long before it takes a free shard.
        settle_s: How long a worker must have been alive before its shards are handed back to it. The time doubles with
            each departure within `flap_memory_s`, up to a factor of 32.
        flap_memory_s: How long a worker's departure is remembered.
        watchers: The number of top-ranked workers that watch a lease held by a live worker.
        probation_weight: The relative share of work of a worker on probation. A normal worker has 1.
        limit: The maximum number of shards per worker, or 0 for no limit.
        recheck_s: Seconds after which workers draw again whether to check an unverified segment.
        max_checks: The maximum number of queued checks per worker. Beyond it, the oldest is dropped and may be drawn
            again.
        commit_s: The timeout of one commit attempt.
        leases: The lease settings.
        limits: The limits of each of the job's two streams. The number of replicas comes from the job. By default
            nothing expires, because a log is useless without its start.
    """

    liars: int = 1
    checked: float = 0.8
    segment_inputs: int = 16
    segment_bytes: int = 256 << 10
    idle_s: float = 0.1
    report_s: float = 1.0
    decide_s: float = 0.25
    patience_s: float = 1.0
    settle_s: float = 5.0
    flap_memory_s: float = 60.0
    watchers: int = 3
    probation_weight: float = 0.25
    limit: int = 0
    recheck_s: float = 2.0
    max_checks: int = 256
    commit_s: float = 5.0
    leases: LeaseConfig = field(default_factory=LeaseConfig)
    limits: StreamLimits = field(default_factory=lambda: StreamLimits(max_age_s=FOREVER))

    def __post_init__(self) -> None:
        settle_numbers(self)
        times = (
            self.idle_s,
            self.report_s,
            self.decide_s,
            self.patience_s,
            self.settle_s,
            self.recheck_s,
            self.commit_s,
        )
        if min(times) <= 0:
            raise ConfigurationError(f"{self}: every ..._s setting must be a number of seconds above 0")
        if not 0.0 < self.checked < 1.0:
            raise ConfigurationError(f"checked={self.checked} is out of range. Use a probability between 0 and 1")
        if self.liars < 0 or self.limit < 0 or min(self.segment_inputs, self.watchers, self.max_checks) < 1:
            raise ConfigurationError(f"{self}: liars and limit must be at least 0, and the counts at least 1")
        if not 0.0 < self.probation_weight <= 1.0:
            raise ConfigurationError(
                f"probation_weight={self.probation_weight} is out of range. Use a value above 0 and at most 1"
            )

    def draw_probability(self, others: int) -> float:
        """Return the probability with which a worker checks another worker's segment.

        Of n other workers, up to f lie and may never check, which leaves h = n - f honest ones. For at least one of
        them to check with probability q, each must check with probability 1 - (1 - q)^(1/h). For f + 1 of them to check
        on average, each must check with probability (f + 1)/h. The result is the larger of the two, or 1 if h < 1.

        Args:
            others: The number of workers other than the segment's author.
        """
        honest = others - self.liars
        if honest < 1:
            return 1.0
        return min(1.0, max(1.0 - (1.0 - self.checked) ** (1.0 / honest), (self.liars + 1) / honest))


def local() -> ShardConfig:
    """Return faster settings for processes on one machine, or for a simulation."""
    return ShardConfig(report_s=0.5, decide_s=0.1, patience_s=0.5, settle_s=3.0, idle_s=0.05, recheck_s=1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardJob:
    """A job with a fixed number of shards, which is independent of the number of workers.

    Attributes:
        name: The name of the job, which must match ``[A-Za-z0-9_-]+``.
        shards: The number of shards. They are numbered from 0.
        replicas: The number of copies of the job's streams and leases in a cluster.
    """

    name: str
    shards: int
    replicas: int = ONE

    def __post_init__(self) -> None:
        settle_numbers(self)
        check_name(self.name, "job")
        if self.shards < 1:
            raise ConfigurationError(f"job {self.name!r}: shards={self.shards} is too small. Use at least 1")


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The first log entry of a new holder. It voids the segments after the sequence number `rewind_to`."""

    holder: PeerId
    node: str
    token: int
    rewind_to: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """One commit, which holds the results of several inputs.

    Attributes:
        token: The holder's fencing token.
        previous: The sequence number of the previous segment, or 0 for the first segment.
        inputs: The sequence numbers of the inputs, in ascending order.
        results: One result for each input.
        digest: The SHA-256 of `checkpoint`.
        checkpoint: The snapshot of the state after this segment.
    """

    token: int
    previous: int
    inputs: tuple[int, ...]
    results: tuple[bytes, ...]
    digest: bytes
    checkpoint: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Attest:
    """An attestation: `by` has computed segment number `segment` again with the same results."""

    segment: int
    by: PeerId


Entry = Claim | Segment | Attest


class Finding(Enum):
    """The result of checking whether a segment is wrong. `CONFIRMED` means wrong, and `DENIED` means correct."""

    CONFIRMED = "confirmed"
    DENIED = "denied"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """A worker's report: it is alive, and holds these shards."""

    job: str
    peer: PeerId
    node: str
    holds: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The progress of one shard, as one worker knows it.

    Attributes:
        holder: The holder according to the log, or None before the first claim.
        position: The sequence number of the last committed input, or 0.
        committed, verified: The number of committed inputs, and how many of them are in verified segments.
        void_segments: The number of voided segments.
        backlog: The number of waiting inputs.
    """

    shard: int
    holder: PeerId | None
    node: str
    token: int
    position: int
    committed: int
    verified: int
    void_segments: int
    backlog: int


def digest_of(checkpoint: bytes) -> bytes:
    """SHA-256 of a snapshot."""
    return hashlib.sha256(checkpoint).digest()


def evidence_of(job: str, shard: int, sequence: int) -> str:
    """The evidence that names a segment in an accusation: ``job/shard/sequence``."""
    return f"{job}/{shard}/{sequence}"


def parse_evidence(evidence: str) -> tuple[str, int, int] | None:
    """Parse evidence into job, shard and sequence number. Return None if it has another form."""
    parts = evidence.split("/")
    if len(parts) != 3 or not all(part.isascii() and part.isdigit() for part in parts[1:]):
        return None
    return parts[0], int(parts[1]), int(parts[2])
