"""Immutable values of sharding: the job and its settings, the entries of a result log, and findings."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from enum import Enum
from typing import Annotated

from .._support._storage_defaults import FOREVER, REPLICAS
from .._support._subjects import check_name
from .._support._validation import THRESHOLD, Above, AtLeast, AtMost, Below, check_settings
from ..peers import PeerId
from ..storage.leases._model import LeaseConfig
from ..transports._stream_specs import StreamLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardConfig:
    """How a job's work is distributed, committed and verified.

    With n workers besides the holder, the checks cost about ``n * (f + 1) / (n - f)`` times as much as the work itself.

    Attributes:
        liars: The number f of workers that may lie at once. A segment is verified when f + 1 other workers have
            attested it.
        checked: The minimum probability q that an honest worker checks a given segment.
        segment_inputs: The maximum number of inputs in one segment.
        segment_bytes: A segment is committed as soon as its results, without the snapshot, exceed this size.
        idle_s: How often an idle holder polls for input.
        report_s: How often a worker sends a heartbeat with its shards.
        decide_s: How often a worker decides which shards to take or release.
        patience_s: The worker of rank k, by rendezvous hashing, waits ``k * patience_s`` before it takes a free shard.
            Rank 0 is the preferred holder.
        settle_s: How long the preferred holder must be alive before a shard is handed over to it. Each recent departure
            or failure doubles the time, up to a factor of 32.
        flap_memory_s: How long a departure or failure counts as recent.
        watchers: How many of the best-ranked workers watch a live holder's lease, to take over.
        probation_weight: The share of work of a worker on probation, relative to a normal worker.
        limit: The maximum number of shards per worker, or 0 for no limit.
        recheck_s: How often a worker draws again whether to check an unverified segment.
        max_checks: How many segments may wait for one worker's check. Dropped segments may be drawn again.
        commit_s: The timeout of one commit attempt.
        limits: The limits of each `Journal` stream, except that `ShardJob.replicas` sets the replicas, and that the
            id of an input lasts as long as the input. By default, a stream holds 256 MiB and nothing expires, because
            a log is useless without its first entries.
    """

    # Beyond `max_checks`, a worker drops the oldest waiting segment of the author that has the most waiting segments.

    liars: Annotated[int, AtLeast(0), THRESHOLD] = 1
    checked: Annotated[float, Above(0), Below(1)] = 0.8
    segment_inputs: Annotated[int, AtLeast(1), THRESHOLD] = 16
    segment_bytes: Annotated[int, THRESHOLD] = 256 << 10
    idle_s: Annotated[float, Above(0)] = 0.1
    report_s: Annotated[float, Above(0)] = 1.0
    decide_s: Annotated[float, Above(0)] = 0.25
    patience_s: Annotated[float, Above(0)] = 1.0
    settle_s: Annotated[float, Above(0)] = 5.0
    flap_memory_s: float = 60.0
    watchers: Annotated[int, AtLeast(1), THRESHOLD] = 3
    probation_weight: Annotated[float, Above(0), AtMost(1)] = 0.25
    limit: Annotated[int, AtLeast(0), THRESHOLD] = 0
    recheck_s: Annotated[float, Above(0)] = 2.0
    max_checks: Annotated[int, AtLeast(1)] = 256
    commit_s: Annotated[float, Above(0)] = 5.0
    leases: LeaseConfig = field(default_factory=LeaseConfig)
    limits: StreamLimits = field(default_factory=lambda: StreamLimits(max_age_s=FOREVER))

    def __post_init__(self) -> None:
        check_settings(self)

    def draw_probability(self, others: int) -> float:
        """Return the probability with which a worker checks another worker's segment.

        With `others` workers besides the author, ``h = others - f`` are honest. The result is the larger of
        ``1 - (1 - q)^(1/h)`` and ``(f + 1)/h``, but at most 1. If ``h < 1``, it is 1.
        """
        # Liars may never check. The first term ensures that at least one honest worker checks with probability q, and
        # the second that f + 1 honest workers check on average.
        honest = others - self.liars
        if honest < 1:
            return 1.0
        return min(1.0, max(1.0 - (1.0 - self.checked) ** (1.0 / honest), (self.liars + 1) / honest))


def local() -> ShardConfig:
    """Return faster settings for processes on one machine, or for a simulation."""
    return ShardConfig(report_s=0.5, decide_s=0.1, patience_s=0.5, settle_s=3.0, idle_s=0.05, recheck_s=1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardJob:
    """Describes a sharded job. Its number of shards is fixed, whatever the number of workers.

    Attributes:
        name: The name of the job, which must match ``[A-Za-z0-9_-]+``.
        shards: The number of shards. They are numbered from 0.
        replicas: The number of copies of the streams and leases in a cluster.
    """

    name: str
    shards: Annotated[int, AtLeast(1)]
    replicas: int = REPLICAS

    def __post_init__(self) -> None:
        check_settings(self)
        check_name(self.name, "job")


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The log entry with which a worker takes over a shard.

    `token` is the *fencing token*, a number that increases with each new holder, so that late writes of a former holder
    can be ignored. All segments after the sequence number `rewind_to` become void.
    """

    holder: PeerId
    node: str
    token: int
    rewind_to: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """One commit to a shard's log, with the results of several inputs.

    Attributes:
        token: The author's `Claim.token`.
        previous: The previous segment's sequence number, or 0.
        inputs: The sequence numbers of the inputs, in ascending order.
        results: One result for each input.
        digest: The SHA-256 of `checkpoint`.
        checkpoint: The `ShardWorker.snapshot` after this segment.
    """

    token: int
    previous: int
    inputs: tuple[int, ...]
    results: tuple[bytes, ...]
    digest: bytes
    checkpoint: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Attest:
    """An attestation that the worker `by` has recomputed a segment with the same results.

    `segment` is its sequence number in the log.
    """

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
    """A worker's report: it is alive, holds some shards, and does not take the `paused` shards."""

    job: str
    peer: PeerId
    node: str
    holds: tuple[int, ...]
    paused: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The progress of one shard, as one worker knows it.

    Attributes:
        holder: The holder according to the log, if any.
        position: The sequence number of the last committed input, or 0.
        committed: The number of inputs whose results are committed.
        verified: The number of inputs before the first unverified segment.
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
