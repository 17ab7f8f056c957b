"""A job, the messages of a shard's result log, and findings: frozen values."""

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
        liars: f, the number of workers that may lie at once. A segment is verified when f + 1 others have attested it.
        checked: q, the least probability that an honest worker checks a segment.
        segment_inputs: inputs that one commit holds at most.
        segment_bytes: bytes of results and checkpoint in one commit. A commit ends after the input that exceeds it.
        idle_s: seconds between two looks for new input, if a holder has finished all.
        report_s: seconds between two reports of a worker to the others.
        decide_s: seconds between two decisions about the shards to hold.
        patience_s: the worker of rank k waits k times so many seconds before it takes a free shard.
        settle_s: seconds that a worker must have been alive until another gives its shard back to it; doubled for each
            time that it went away within `flap_memory_s`, 32 times at most.
        flap_memory_s: seconds.
        watchers: how many ranks watch a lease that a living worker holds.
        probation_weight: the share of work of a worker on probation, where 1 is everybody's.
        limit: shards that one worker holds at most; 0: no limit.
        recheck_s: seconds after which workers draw again for a segment that is not verified.
        max_checks: checks that may wait at one worker; the oldest is dropped, and may be drawn again.
        commit_s: seconds that one attempt to commit may take.
        leases: the leases' settings.
        limits: the limits of each of the job's two streams; the copies come from the job. By default nothing is dropped
            because of its age, because a log is of no use without its beginning.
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
            raise ConfigurationError(f"{self}: every ..._s is a number of seconds above 0")
        if not 0.0 < self.checked < 1.0:
            raise ConfigurationError(f"checked={self.checked}: use a probability between 0 and 1")
        if self.liars < 0 or self.limit < 0 or min(self.segment_inputs, self.watchers, self.max_checks) < 1:
            raise ConfigurationError(f"{self}: liars and limit are at least 0; counts at least 1")
        if not 0.0 < self.probation_weight <= 1.0:
            raise ConfigurationError(f"probation_weight={self.probation_weight}: use above 0, at most 1")

    def draw_probability(self, others: int) -> float:
        """The probability with which a worker checks another's segment.

        Of n others up to f lie and may never check. So that at least one of the h = n - f honest ones does with
        probability q, each has to with at least p = 1 - (1 - q)^(1/h); so that f + 1 of them do on average,
        with (f + 1)/h. The greater of both; 1 when h < 1.

        Args:
            others: workers that are not the segment's author.
        """
        honest = others - self.liars
        if honest < 1:
            return 1.0
        return min(1.0, max(1.0 - (1.0 - self.checked) ** (1.0 / honest), (self.liars + 1) / honest))


def local() -> ShardConfig:
    """Many processes on one machine, or in a simulation: everything a little faster."""
    return ShardConfig(report_s=0.5, decide_s=0.1, patience_s=0.5, settle_s=3.0, idle_s=0.05, recheck_s=1.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardJob:
    """A job with a fixed number of shards, whatever the number of workers.

    Attributes:
        name: the job's, ``[A-Za-z0-9_-]+``.
        shards: how many; numbered from 0.
        replicas: copies of its streams and leases in a cluster.
    """

    name: str
    shards: int
    replicas: int = ONE

    def __post_init__(self) -> None:
        settle_numbers(self)
        check_name(self.name, "job")
        if self.shards < 1:
            raise ConfigurationError(f"job {self.name!r}: shards={self.shards}: use at least 1")


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The first message of a new holder. Segments of its log after number `rewind_to` are void."""

    holder: PeerId
    node: str
    token: int
    rewind_to: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Segment:
    """One commit: the results of some inputs.

    Attributes:
        token: the holder's fencing token.
        previous: the log's number of the segment before; 0: the beginning.
        inputs: stream numbers, ascending.
        results: one for each input.
        digest: SHA-256 of the snapshot.
        checkpoint: the snapshot of the state after it.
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
    """The result of checking a segment."""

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
        holder: by the log; None before the first claim.
        position: stream number of the last committed input; 0 for none.
        committed, verified: inputs, all and those in verified segments.
        void_segments: segments that were made void.
        backlog: inputs that wait.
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
    """Job, shard and sequence; None for anything else."""
    parts = evidence.split("/")
    if len(parts) != 3 or not all(part.isascii() and part.isdigit() for part in parts[1:]):
        return None
    return parts[0], int(parts[1]), int(parts[2])
