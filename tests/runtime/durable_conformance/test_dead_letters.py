"""A storage failure delays a dead letter only briefly, and does not change the letter."""

import pytest

from agentbus.errors import NotConnected, StorageFailed
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport

from .shop import Shop, raising


@pytest.mark.slow
@pytest.mark.parametrize("failure", [StorageFailed, NotConnected])
@pytest.mark.parametrize("attempts", [[1], [1, 2, 3]])
def test_dead_letter_is_stored_with_its_reason_soon_after_a_failed_write(kind, attempts, failure, monkeypatch):
    store = MemoryTransport.store
    failures = [failure("the stream has no leader") for _ in range(2)]

    async def fail_first_letters(self, subject, *args, **options):
        if ".dead." in subject and failures:
            raise failures.pop()
        return await store(self, subject, *args, **options)

    async def scenario(sim):
        shop = Shop(kind, raising(ValueError), max_deliver=len(attempts))
        client = await shop.start(sim)
        await sim.sleep(20.0)
        assert [letter.reason for letter in await client.dead_letters.ls()] == ["ValueError: failed"]
        assert shop.attempts == attempts
        assert not failures

    monkeypatch.setattr(MemoryTransport, "store", fail_first_letters)
    Simulation().run(scenario)
