"""Sharded jobs that survive the loss of workers. A job's inputs are divided into *shards*. Each shard is processed by
one worker at a time, the *holder*, which has a *lease* (a lock that expires) on the shard. The holder commits its
results to the shard's log in batches, called *segments*. Other workers check a segment by computing it again, and
*attest* the segment if they get the same results. A segment with enough attestations is *verified*. If a segment is
wrong, the log is *rewound*: that segment and all later segments become *void*, and their inputs are processed again.
Readers of the log ignore invalid segments, such as late writes of a former holder. A segment that is neither ignored
nor void is called *live*.

Each shard has one holder. The holder commits its work in segments, which other workers check.

* `ShardWorker` is the agent to subclass with your work. See docs/guides/sharding.md.
* `ShardJob` and `ShardConfig` describe the job and its settings.
* `Journal` gives access to a job's streams. `Journal.put` adds inputs.
* `collect` reads a job's results into an `Outcome`.
* `fold` and `ShardLog` compute the state of a shard from its result log, without I/O.
* `Finding` is the result of checking a segment.
"""

from __future__ import annotations

from ._job_streams import Journal
from ._model import Attest, Claim, Finding, Progress, Segment, ShardConfig, ShardJob, local
from ._result_collection import Outcome, ShardOutcome, collect
from ._result_log import ShardLog, fold
from ._service import Accuse, ShardWorker

__all__ = [
    "Accuse",
    "Attest",
    "Claim",
    "Finding",
    "Journal",
    "Outcome",
    "Progress",
    "Segment",
    "ShardConfig",
    "ShardJob",
    "ShardLog",
    "ShardOutcome",
    "ShardWorker",
    "collect",
    "fold",
    "local",
]
