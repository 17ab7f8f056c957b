"""Logs in a bucket of a realm of identities: each is written by the agent that keeps it, and by no other."""

from __future__ import annotations

import pytest

from agentbus._support._failure_classification import FailureKind, classify
from agentbus.errors import Unauthorized
from agentbus.ledger import Ed25519, InBucket, Kind, Ledger, Record
from agentbus.storage import Bucket
from harness.realm_servers import Worlds

SIGNER = Ed25519("example.org/plant/hall")


def ledger() -> Ledger:
    return Ledger(InBucket("ledger", under="ledger"), SIGNER, witnesses={})


async def test_a_log_is_written_by_its_agent_and_read_again(worlds: Worlds) -> None:
    world = worlds(buckets={"ledger": ("{agent}.>",)})
    async with world.enroller():
        first, again = ledger(), ledger()
        async with world.node("hall", {"ledger": first}, names=("ledger",)):
            for number in range(3):
                record = Record(at_us=0, kind=Kind.DECIDED, agent="x", type="t", outcome=str(number))
                assert await first.append(record) is not None
            size = first.log.size
        async with world.node("hall", {"ledger": again}, names=("ledger",)):
            assert again.log.size >= size >= 3
            async with world.node("spy", names=("spy",)) as spy:
                bucket = await Bucket.open(spy.transport, "ledger", realm="plant")
                assert await bucket.get("ledger.checkpoint") is not None
                for key in ("ledger.checkpoint", f"ledger.journal/{again.log.size:020}", "checkpoint"):
                    with pytest.raises(Unauthorized):
                        await bucket.put(key, b"forged")


@pytest.mark.slow
async def test_a_log_writes_one_checkpoint_after_the_other_and_drops_its_journal(worlds: Worlds) -> None:
    """Its agent may not purge: what is in a tile is deleted, and the deletions are forgotten."""
    world = worlds(buckets={"ledger": ("{agent}.>",)})
    size = 0
    async with world.enroller():
        for _ in range(3):
            kept = ledger()
            async with world.node("hall", {"ledger": kept}, names=("ledger",)) as node:
                assert kept.log.size >= size
                for number in range(3):
                    await kept.append(Record(at_us=0, kind=Kind.DECIDED, agent="x", type="t", outcome=str(number)))
                    await kept.log.seal()
                assert kept.log.checkpoint is not None
                size = kept.log.checkpoint.size
                bucket = await Bucket.open(node.transport, "ledger", realm="plant")
                assert [key for key in await bucket.keys() if key.startswith("ledger.journal/")] == []
                assert "permission" not in node.transport.statistics().errors  # type: ignore[attr-defined]


@pytest.mark.parametrize("bucket", ["undeclared", "checkpoints"])
async def test_a_missing_permission_is_a_bug_unless_a_caller_receives_it(worlds: Worlds, bucket: str) -> None:
    world = worlds()
    async with world.enroller(), world.node("shop", names=("shop",)) as node:
        with pytest.raises(Unauthorized) as caught:
            await (await Bucket.open(node, bucket)).put("other", b"")
    assert classify(caught.value).kind is FailureKind.BUG
    assert classify(caught.value, answered=True).kind is FailureKind.REFUSAL
