"""The settings of an escrow ledger."""

from __future__ import annotations

from dataclasses import dataclass, field

from ..._validation import settle_numbers
from ...errors import ConfigurationError
from ...storage.leases._config import LeaseConfig
from ...transports._stream_specs import MAX_BATCH, ONE, default

ROOM = "host it with a greater max_bytes; in a realm of identities, also agentbus realm change --room LEDGER=SIZE"
"""The remedy for a full ledger."""
RECORDS = 4
"""The most records that one command writes: its transaction, two accounts and a hold."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EscrowConfig:
    """The settings of a ledger; the same for all agents that host it.

    Attributes:
        batch: the most records in one commit, the head included.
        waiting: the most commands that wait for the writer; a further one gets `Busy`.
        remember: the records that the writer keeps in memory, about 700 bytes each; others are read when needed. A
            repeated transaction that is not in memory makes the writer read the whole batch again. Before a refusal
            it reads whether the transaction was done.
        commit_s: the timeout of one commit or read, seconds; the election of a stream's leader takes up to 10.
        replicas: copies of the ledger in a cluster.
        max_bytes: the size of the ledger; a transfer takes about 320 bytes for ever. A full ledger refuses all changes.
            -1: no limit.
        leases: the settings of the writer's lease. They do not delay the replacement of a writer whose process has
            died, after half a second, or of one that hangs, after about 4 s or a report by `agentbus.membership`.
    """

    batch: int = MAX_BATCH
    waiting: int = 10_000
    remember: int = 50_000
    commit_s: float = 5.0
    replicas: int = ONE
    max_bytes: int = default(256 << 20)
    leases: LeaseConfig = field(default_factory=lambda: LeaseConfig(poll_s=0.25))

    def __post_init__(self) -> None:
        settle_numbers(self)
        if not RECORDS < self.batch <= MAX_BATCH:
            raise ConfigurationError(f"batch={self.batch}: use {RECORDS + 1} to {MAX_BATCH}")
        if min(self.waiting, self.remember) < 1:
            raise ConfigurationError(f"{self}: waiting and remember are at least 1")
        if self.commit_s <= 0:
            raise ConfigurationError(f"commit_s={self.commit_s}: use seconds above 0")
