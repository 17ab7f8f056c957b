"""With identities, other members can neither read a record, nor choose what its reader receives or sends."""

import pytest

from agentbus import Refused
from agentbus.messaging._durable._records._sealing import RecordSeal
from agentbus.testing import Simulation

from .shop import Shop, hang, request

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("size", [0, 20_000])
@pytest.mark.parametrize("kind", ["handler", "entity"])
def test_record_is_encrypted_in_the_stream_and_in_its_dead_letter(kind, size):
    async def work(ctx, _):
        await request(ctx, "4111-1111", blob=bytes(size))
        raise Refused("no")

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start()
        await sim.until(lambda: shop.runs == 2)
        return b"".join((await shop.stored()).values())

    assert b"4111-1111" in Simulation(seed=1).run(scenario)
    stored = Simulation(seed=1, signed=True).run(scenario)
    assert len(stored) > size
    assert b"4111-1111" not in stored


@pytest.mark.parametrize(("kind", "is_found"), [("handler", True), ("entity", False)])
def test_origin_of_an_event_does_not_lead_to_the_record_of_an_entity(kind, is_found):
    async def scenario(sim):
        async def work(ctx, _):
            addresses.append(RecordSeal(shop.web.bus, "web", ctx._key_source().origin).address)
            await request(ctx, "debit")
            await hang()

        addresses = []
        shop = Shop(sim, kind, work)
        await shop.start()
        await sim.sleep(5)
        (subject,) = await shop.stored()
        return subject.endswith(addresses[0])

    assert Simulation(seed=1, signed=True).run(scenario) == is_found


@pytest.mark.parametrize(("name", "stops"), [("worker", False), ("other", True)])
def test_reply_in_the_record_of_another_name_needs_an_operator(name, stops):
    async def work(ctx, run):
        await request(ctx, f"saw {len(await request(ctx))}")
        await (hang() if run == 1 else request(ctx, "done"))

    async def scenario(sim):
        shop = await Shop(sim, "handler", work, enrolled=True).start()
        await shop.replace_worker(name=name)
        if stops:
            assert "'worker' has recorded replies" in (await shop.letter()).reason
            assert shop.runs == 1
            await shop.retry(recorded=True)
        await sim.sleep(45)
        return await shop.texts()

    assert Simulation(seed=1).run(scenario) == ["saw 0", "done"]
