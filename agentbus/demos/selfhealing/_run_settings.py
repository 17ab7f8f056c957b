"""The settings of one run of the self-healing demo: its agents, its work and its faults."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from agentbus.sharding._model import ShardJob

from ._cli_options import FAULTS
from ._scoring_workload import Floats

SERVERS = 3
JOB = "telemetry"
REALM = "selfhealing"
RUSH = 3000.0
"""The minimum rate, in records per second, after all faults were healed."""
THRESHOLD = 0.8
"""The lowest score of an anomaly. It flags about as many records of the telemetry as are labelled as anomalies."""
AGENTS = ("membership", "detection", "healer")
"""The agents that each node hosts in addition to its scorer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lie:
    """The settings of the ``lie`` fault.

    Attributes:
        liars: how many agents lie at once.
        share: the fraction of its shards' records that a liar falsifies, from 0 to 1.
        poison: whether a liar publishes correct scores but wrong checkpoints.
        accuse: whether a liar also reports all other agents' work as wrong.
    """

    liars: int = 1
    share: float = 1.0
    poison: bool = False
    accuse: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HealingPlan:
    """The settings of one run.

    Attributes:
        records: one row for each record.
        source: a readable name for the origin of the records.
        labels: which records are anomalies, if that is known.
        threshold: the lowest score of an anomaly.
        faults: the kinds of fault, in order.
        agents: the number of agents. The last third of them connect through the relay.
        servers: the number of brokers.
        shards: the number of shards.
        batch: records in a batch.
        pace: the records per second while faults remain.
        rush: the records per second after the last fault, until all records have been sent once.
        seed: the seed for choosing the victims.
        lie: the settings of the ``lie`` fault.
        secure: whether to use a realm with identities.
        liars: how many liars the agents must tolerate (f). A quorum is f + 1.
        stop_s: how long an agent stays frozen, in seconds.
        cut_s: how long a partition lasts, in seconds.
        down_s: seconds until a dead broker is started again.
        patience_s: seconds that a fault may take to be healed.
        warm_up_s: the shortest time before the first fault, in seconds. The first agent to start may take all shards,
            and hands them over after three seconds.
        settle_s: how long all agents must be up before the next fault, in seconds, so that shards return to their
            preferred owners.
        rest_s: how long no shard may have moved before the next fault, in seconds.
        short: whether the agents have the longer deadlines of ``--short``, and request a killed agent's restart.
    """

    records: Floats
    source: str
    labels: NDArray[np.bool_] | None = None
    threshold: float = THRESHOLD
    faults: Sequence[str] = FAULTS
    agents: int = 12
    servers: int = SERVERS
    shards: int = 16
    batch: int = 40
    pace: float = 300.0
    rush: float = RUSH
    seed: int = 1
    lie: Lie = field(default_factory=Lie)
    secure: bool = False
    liars: int = 1
    stop_s: float = 10.0
    cut_s: float = 8.0
    down_s: float = 3.0
    patience_s: float = 45.0
    warm_up_s: float = 0.0
    settle_s: float = 4.0
    rest_s: float = 2.0
    short: bool = False

    def shortened(self) -> HealingPlan:
        """Return the plan for ``--short``, which saves CPU time with a single broker and larger batches."""
        return replace(
            self,
            short=True,
            servers=1,
            batch=125,
            rush=max(self.rush, 2 * RUSH),
            warm_up_s=4.5,
            settle_s=2.0,
            rest_s=1.0,
        )

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the agents' nodes."""
        return tuple(f"agent-{number}" for number in range(1, self.agents + 1))

    @property
    def behind(self) -> tuple[str, ...]:
        """The nodes that connect through the relay: a third of all nodes, and never a majority."""
        return self.names[self.agents - self.agents // 3 :]

    @property
    def brokers(self) -> tuple[str, ...]:
        """The names of the nats-servers."""
        return tuple(f"server-{index}" for index in range(self.servers))

    @property
    def job(self) -> ShardJob:
        """The sharded job that the agents work on."""
        return ShardJob(name=JOB, shards=self.shards, replicas=self.servers)

    @property
    def about(self) -> str:
        """A one-line description of the run."""
        brokers = "1 broker" if self.servers == 1 else f"{self.servers} brokers"
        return (
            f"{self.agents} agents, {brokers}, {len(self.records):,} records of {self.source} in "
            f"{self.shards} shards; seed {self.seed}{'; with identities' if self.secure else ''}"
        )
