"""The `Anchor` agent, and the comparison of a log with its anchor."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path

from .._concurrency._backoff import backoff_s
from .._concurrency._retry import OutageLog, retry
from .._concurrency._tasks import background
from .._lowlevel import Handling
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..errors import AgentBusError, ChainFailed, ConfigurationError, LedgerInvalid
from ..ledger import Checkpoint, Ledger, Reader
from ..ledger._merkle import verify_consistency
from ._client import Chain, DeployedContract, check_seconds

CHECK_S = 2.0
"""Seconds for which the start waits for the check of the contract. A slower chain is checked in the background."""
POLL_S = 0.1
"""Seconds between two checks for the log's next checkpoint."""


@dataclass(frozen=True, slots=True)
class AnchoredRoot:
    """The state of a contract ``anchor``. `origin` is the SHA-256 hash of the log's name."""

    owner: str
    origin: bytes
    size: int
    root: bytes

    @classmethod
    async def read(cls, contract: DeployedContract) -> AnchoredRoot:
        await contract.check()
        return cls(*await contract.read("head"))

    def conflict(self, checkpoint: Checkpoint, proof: list[bytes]) -> str | None:
        """Return why a checkpoint does not continue the anchored log, or None if it does."""
        if self.origin != origin_hash(checkpoint):
            return f"the contract anchors another log, not {checkpoint.origin!r}"
        if checkpoint.size < self.size:
            return f"the chain has anchored {self.size} records, but the log has only {checkpoint.size}"
        if not verify_consistency(self.size, checkpoint.size, self.root, checkpoint.root, proof):
            return f"the log was rewritten: its first {self.size} records are not those that the chain has anchored"
        return None

    def audit(self, folder: Path, checkpoint: Checkpoint | None) -> str | None:
        """Return why the anchor does not confirm the log in a folder, or None if it does."""
        if not self.size:
            return "the contract has anchored no records yet"
        if checkpoint is None:
            return f"the chain has anchored {self.size} records, but the log has no valid checkpoint"
        try:
            proof = Reader(folder, checkpoint.size).prove_consistency(min(self.size, checkpoint.size), checkpoint.size)
        except LedgerInvalid as error:
            return f"the log cannot be compared with its anchor: {error}"
        return self.conflict(checkpoint, proof)


def origin_hash(checkpoint: Checkpoint) -> bytes:
    return sha256(checkpoint.origin.encode()).digest()


class Anchor(Agent):
    """An agent that periodically *anchors* an audit log, by storing the log's size and root hash on the chain.

    See docs/guides/smart-contracts.md#anchor-an-audit-log. After a failure, the agent logs an error and retries within
    a minute.

    Args:
        ledger: The `Ledger` agent, which must run on the same node.
        chain: A client with the key that deployed the contract at `address`.

    Attributes:
        size: The number of anchored records, as last seen on the chain.
        failure: The error of the latest periodic attempt, or None if it succeeded.

    Raises:
        ConfigurationError: An argument is invalid. A wrong chain, contract or key also fails the start, unless the
            chain takes over two seconds to answer.
    """

    def __init__(self, ledger: Ledger, chain: Chain, address: str, *, every_s: float = 3600.0) -> None:
        if not isinstance(ledger, Ledger):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"a {type(ledger).__name__} cannot be anchored. Pass an agentbus.ledger.Ledger")
        self.size = 0
        self.failure: AgentBusError | None = None
        self._ledger = ledger
        self._contract = DeployedContract(chain, "anchor", address)
        self._owner = chain.address
        self._every_s = check_seconds("every_s", every_s)
        self._advancing = asyncio.Lock()

    async def advance(self) -> int:
        """Anchor all durable records now, and return their number.

        Raises:
            LedgerInvalid: The log does not continue the anchored log. Nothing was sent.
            ConfigurationError: The chain, the contract or the key is wrong.
            ChainFailed: The key has too few coins, or the chain is unavailable.
        """
        async with self._advancing:
            held, log = await self._read(), self._ledger.log
            if log.checkpoint is not None and log.checkpoint.size < log.size:
                await log.seal()
            checkpoint = await self._checkpoint()
            proof = await log.prove_consistency(held.size, checkpoint.size) if 0 < held.size < checkpoint.size else []
            if held.size and (conflict := held.conflict(checkpoint, proof)):
                raise LedgerInvalid(f"{conflict}. Check the address {self._contract.address}, or restore the log")
            if checkpoint.size > held.size:
                await self._contract.send("advance", origin_hash(checkpoint), checkpoint.size, checkpoint.root, proof)
            self.size = checkpoint.size
            return self.size

    async def _checkpoint(self) -> Checkpoint:
        """Return the latest checkpoint. A new log has none in its first second."""
        for _ in range(round(self._ledger.config.append_s / POLL_S) + 20):
            if (checkpoint := self._ledger.log.checkpoint) is not None:
                return checkpoint
            await asyncio.sleep(POLL_S)
        raise ConfigurationError("the log has no checkpoint. Host the Ledger on the same node as its Anchor")

    async def _read(self) -> AnchoredRoot:
        held = await AnchoredRoot.read(self._contract)
        if held.owner != self._owner:
            raise ConfigurationError(
                f"the contract at {self._contract.address} accepts roots only from {held.owner}, not from "
                f"{self._owner}. Use the key that has deployed it"
            )
        return held

    @lifespan
    async def _anchoring(self, ctx: Context) -> AsyncIterator[None]:
        with suppress(TimeoutError, ChainFailed):  # The task reports these.
            async with asyncio.timeout(CHECK_S):
                await self._read()
        async with background(self._keep_anchoring(ctx), f"{ctx.me}: anchor", on_failure=partial(self._died, ctx)):
            yield

    def _died(self, ctx: Context, error: BaseException) -> None:
        self._failed(error)
        Handling(ctx).host.task_failed(error, restart=False)  # Each restart could pay for another transaction.

    def _failed(self, error: BaseException) -> None:
        stopped = ChainFailed(f"anchoring has stopped after {error!r}. Restart the agent")
        self.failure = error if isinstance(error, AgentBusError) else stopped

    async def _keep_anchoring(self, ctx: Context) -> None:
        outage = OutageLog(ctx.log, "the log was not anchored", "error")
        delay_s = partial(backoff_s, first_s=1.0, max_s=min(self._every_s, 60.0))
        while True:
            before = self.size
            await retry(self.advance, AgentBusError, delay_s, on_retry=self._failed, outage=outage)
            self.failure = None
            if self.size > before:
                ctx.log.info("the log is anchored", records=self.size)
            while not self._ledger.log.size:  # noqa: ASYNC110 - the log has no event for its first record
                await asyncio.sleep(POLL_S)
            if self.size:
                await asyncio.sleep(self._every_s)
