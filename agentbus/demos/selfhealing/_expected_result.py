"""Compute the correct scores in a plain loop, and compare the agents' results with them. No I/O.

Batch k holds the next records of the stream, and belongs to shard k mod `shards`. After the last record, the stream
starts again with the first. The plain loop runs the same scoring code without agents or a network. The agents must
produce the same scores bit for bit, even though some of them die, freeze and lie.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from agentbus.sharding._model import Attest, Claim, Entry, Segment
from agentbus.sharding._result_log import ShardLog

from ._scoring_workload import Floats, Scoring, pack, scores_of
from ._timeline import RunEventKind


@dataclass(frozen=True, slots=True, kw_only=True)
class InputBatch:
    """A batch of consecutive records.

    Attributes:
        shard: the shard that the batch belongs to.
        index: how many batches of that shard came before.
        first: the position of its first record in the stream, from 0.
        records: the number of records.
        body: the encoded input for the shard.
    """

    shard: int
    index: int
    first: int
    records: int
    body: bytes


class PlainLoop:
    """Splits the records into batches, and computes the correct result of each batch.

    Args:
        records: one row for each record.
        scoring: the scoring code that the agents also run.
        shards: the number of shards.
        batch: the number of records in a batch. The last batch of a pass may be smaller.

    Attributes:
        dealt: the number of records so far.
        batches: the batches so far, for each shard.
        results: the correct result of each batch, for each shard.
        digests: for each shard, the digest of the state after each of its batches.
    """

    def __init__(self, records: Floats, scoring: Scoring, *, shards: int, batch: int) -> None:
        self._records = records
        self._scoring = scoring
        self._shards = shards
        self._batch = batch
        self._states = [scoring.begin(shard) for shard in range(shards)]
        self._next = 0
        self._row = 0
        self.dealt = 0
        self.batches: list[list[InputBatch]] = [[] for _ in range(shards)]
        self.results: list[list[bytes]] = [[] for _ in range(shards)]
        self.digests: list[list[bytes]] = [[] for _ in range(shards)]

    @property
    def passes(self) -> int:
        """How many complete passes over the records have been made."""
        return self.dealt // len(self._records)

    def deal(self) -> InputBatch:
        """Create and score the next batch."""
        shard = self._next % self._shards
        rows = self._records[self._row : self._row + self._batch]
        batch = InputBatch(
            shard=shard,
            index=len(self.batches[shard]),
            first=self.dealt,
            records=len(rows),
            body=pack(self.dealt, shard, rows),
        )
        self._next += 1
        self._row = (self._row + len(rows)) % len(self._records)
        self.dealt += len(rows)
        self.batches[shard].append(batch)
        state = self._states[shard]
        self.results[shard].append(self._scoring.step(state, batch.body))
        self.digests[shard].append(hashlib.sha256(self._scoring.snapshot(state)).digest())
        return batch


@dataclass(frozen=True, slots=True)
class ScoreComparison:
    """The agents' scores compared with those of the plain loop.

    Attributes:
        records: the number of records in the stream.
        equal: records whose score is the same, bit for bit, and that were counted once.
        lost: records without a result.
        twice: surplus results for records that already have one.
        differing: records with another score.
    """

    records: int
    equal: int
    lost: int
    twice: int
    differing: int

    @property
    def ok(self) -> bool:
        """Whether every record has exactly one score, and that score is correct."""
        return self.equal == self.records and not (self.lost or self.twice or self.differing)


@dataclass(slots=True)
class _Tally:
    equal: int = 0
    twice: int = 0
    differing: int = 0
    seen: set[int] = field(default_factory=set[int])


def compare(plain: PlainLoop, answered: Sequence[Sequence[tuple[int, bytes]]]) -> ScoreComparison:
    """Compare the agents' results with the plain loop, record by record.

    Args:
        plain: the correct results.
        answered: the pairs of batch index and result for each shard, in any order and possibly with duplicates.
    """
    tally = _Tally()
    for shard, results in enumerate(answered):
        for index, result in results:
            _count(tally, plain, shard, index, result)
    return ScoreComparison(
        records=plain.dealt,
        equal=tally.equal,
        lost=plain.dealt - len(tally.seen),
        twice=tally.twice,
        differing=tally.differing,
    )


def _count(tally: _Tally, plain: PlainLoop, shard: int, index: int, result: bytes) -> None:
    batches = plain.batches[shard]
    if not 0 <= index < len(batches):
        tally.twice += 1  # a result for a batch that does not exist
        return
    batch, right = batches[index], scores_of(plain.results[shard][index])
    scores = scores_of(result)
    for offset in range(batch.records):
        record = batch.first + offset
        if record in tally.seen:
            tally.twice += 1
        elif offset < len(scores):
            tally.seen.add(record)
            same = bool(scores[offset] == right[offset])
            tally.equal += same
            tally.differing += not same
    tally.twice += max(0, len(scores) - batch.records)


Tell = Callable[..., None]
"""Receives the kind of an event and its fields, like `RunRecorder.add`."""


class CommitTracker:
    """Follows the result logs of all shards by the same rules as the agents, and checks each commit.

    Args:
        plain: the correct results.
        shards: the number of shards.
        tell: receives an event for each claim and each commit.
    """

    def __init__(self, plain: PlainLoop, shards: int, tell: Tell) -> None:
        self._plain = plain
        self._tell = tell
        self._logs = [ShardLog() for _ in range(shards)]
        self._segments: list[dict[int, Segment]] = [{} for _ in range(shards)]

    @property
    def committed(self) -> int:
        """The number of committed inputs in all shards."""
        return sum(log.committed for log in self._logs)

    def read(self, shard: int, sequence: int, entry: Entry | None) -> None:
        """Process the next entry of a shard's log, or an attestation."""
        log = self._logs[shard]
        before = log.committed
        counts = log.apply(sequence, entry)
        if not counts or isinstance(entry, Attest):
            return
        match entry:
            case Claim():
                void = self._records(shard, log.committed, before)
                self._tell(RunEventKind.CLAIMED, who=entry.node, shard=shard, records=void)
            case Segment():
                self._segments[shard][sequence] = entry
                assert log.claim is not None
                self._tell(
                    RunEventKind.COMMITTED,
                    who=log.claim.node,
                    shard=shard,
                    records=self._records(shard, before, log.committed),
                    right=self._is_right(shard, before, entry),
                    top_score=float(scores_of(b"".join(entry.results)).max(initial=0.0)),
                )
            case None:
                pass

    def verified(self, liars: int) -> int:
        """Return the number of inputs in segments that f + 1 other agents have confirmed."""
        return sum(link.inputs for log in self._logs for link in log.links[: log.verified(liars)])

    def answer(self) -> list[list[tuple[int, bytes]]]:
        """Return the index and the result of each committed batch, for each shard."""
        found: list[list[tuple[int, bytes]]] = []
        for log, segments in zip(self._logs, self._segments, strict=True):
            results = [result for link in log.links for result in segments[link.sequence].results]
            found.append(list(enumerate(results)))
        return found

    def inputs(self, shard: int) -> list[int]:
        """Return the stream sequence numbers of a shard's committed inputs."""
        segments = self._segments[shard]
        return [number for link in self._logs[shard].links for number in segments[link.sequence].inputs]

    def _records(self, shard: int, first: int, last: int) -> int:
        return sum(batch.records for batch in self._plain.batches[shard][first:last])

    def _is_right(self, shard: int, first: int, segment: Segment) -> bool:
        last = first + len(segment.inputs)
        results, digests = self._plain.results[shard][first:last], self._plain.digests[shard]
        return list(segment.results) == results and len(digests) >= last and segment.digest == digests[last - 1]
