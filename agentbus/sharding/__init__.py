"""Sharded jobs that survive the loss of workers: each shard has one holder, which commits its work in segments that
other workers check.

* `ShardWorker`: subclass it with the work to do; see docs/guides/sharding.md
* `ShardJob`, `ShardConfig`: the job, and its settings
* `Journal`: a job's streams; `Journal.put` adds inputs
* `collect`, `Outcome`: a job's results
* `fold`, `ShardLog`: reads a shard's result log; pure
* `Finding`: the result of checking a segment
"""

from __future__ import annotations

from ._job_streams import Journal
from ._model import Attest, Claim, Finding, Progress, Segment, ShardConfig, ShardJob, local
from ._result_log import ShardLog, fold
from ._results import Outcome, ShardOutcome, collect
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
