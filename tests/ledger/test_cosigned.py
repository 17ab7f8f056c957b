"""`Ledger.cosigned`, which does not wait for the next periodic checkpoint or for slow witnesses."""

from __future__ import annotations

import asyncio

import pytest

from agentbus.errors import AgentStopped, Closed, ConfigurationError, DeadlineExceeded, LedgerInvalid
from agentbus.ledger import COSIGNATURE, Ed25519, InBucket, Key, Kind, Ledger, LedgerConfig, Record, Witness
from agentbus.testing import Simulation

LOG = Ed25519("example.org/log", bytes(32))
SIGNERS = {name: Ed25519(f"example.org/{name}", name.encode() * 32) for name in "abcd"}
KEYS = {name: Key.of(signer, COSIGNATURE) for name, signer in SIGNERS.items()}


def test_cosigned_returns_as_soon_as_the_quorum_has_signed():
    ledger = Ledger(InBucket("log"), LOG, witnesses=KEYS, config=LedgerConfig(quorum=3), hear=False)
    witnesses = {
        name: Witness(InBucket(name), signer, logs=[Key.of(LOG)], new=True) for name, signer in SIGNERS.items()
    }

    async def cosigners():
        number = await ledger.append(Record(at_us=0, kind=Kind.DECIDED, agent="a", type="office.rule"))
        note = await ledger.cosigned(number)
        assert note.checkpoint.size > number
        return {name for name, key in KEYS.items() if note.signed_by(key)}

    async def scenario(sim):
        for name, witness in witnesses.items():
            await sim.node(name, agents={name: witness})
        await sim.node("keeper", agents=[ledger])
        sim.link(delay_s=(0.0, 0.005))
        assert all(len(names) >= 3 for names in await asyncio.gather(*(cosigners() for _ in range(20))))
        await sim.sleep(0.5)
        assert all(ledger.witnessed.signed_by(key) for key in KEYS.values())  # The slowest witness is added later.
        sim.freeze("d")
        for _ in range(5):
            began = sim.now()
            assert await cosigners() == {"a", "b", "c"}
            assert sim.now() - began < 0.25
        with pytest.raises(LedgerInvalid, match="no record 99"):
            await ledger.cosigned(99)
        sim.freeze("c")
        with pytest.raises(DeadlineExceeded, match="c, d"):
            await cosigners()
        sim.thaw("c")
        sim.thaw("d")
        assert len(await cosigners()) >= 3

    Simulation().run(scenario)
    assert not any(witness.evidence(LOG.name) for witness in witnesses.values())


async def test_cosigned_needs_witnesses_and_a_running_ledger():
    with pytest.raises(ConfigurationError, match="no witnesses"):
        await Ledger(InBucket("log"), LOG, witnesses={}).cosigned(0)
    with pytest.raises(Closed, match="not running"):
        await Ledger(InBucket("log"), LOG, witnesses=KEYS).cosigned(0)


def test_witness_starts_with_an_empty_store_only_if_it_is_new():
    async def scenario(sim):
        def witness(bucket, **options):
            return [Witness(InBucket(bucket), SIGNERS["a"], logs=[Key.of(LOG)], **options)]

        await sim.node("first", agents=witness("kept", new=True))
        await sim.stop("first")
        await sim.node("second", agents=witness("kept"))
        await sim.stop("second")
        with pytest.raises(AgentStopped, match="would cosign any history"):
            await sim.node("third", agents=witness("lost"))

    Simulation().run(scenario)
