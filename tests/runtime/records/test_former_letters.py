"""A dead letter of an earlier format has no record of calls, and may have sent requests without an id."""

import pytest

from agentbus import Refused
from agentbus.messaging._durable._records._letters import RECORD_HEADERS
from agentbus.testing import Simulation

from .shop import Shop, publish, request

pytestmark = pytest.mark.slow


async def make_former(shop):
    """Replace the letter by one without the headers of this format."""
    letter = await shop.letter()
    transport = shop.web.transport
    stored = await transport.last("agentbus_default_dead", "default.dead.>")
    headers = {name: value for name, value in stored.headers.items() if name not in RECORD_HEADERS}
    await shop.web.dead_letters.drop(letter.number)
    await transport.store(stored.subject, stored.body, message_id="former", headers=headers)


@pytest.mark.parametrize("kind", ["handler", "entity"])
@pytest.mark.parametrize(("send", "needs_force"), [(request, True), (publish, False)])
def test_former_letter_needs_force_only_if_its_handler_sends_a_request(kind, send, needs_force):
    async def work(ctx, run):
        if run <= 5:
            raise KeyError("bug")
        await send(ctx, "debit")

    async def scenario(sim):
        shop = await Shop(sim, kind, work).start()
        await make_former(shop)
        await shop.retry()
        if needs_force:
            assert "without an id" in (await shop.letter()).reason
            with pytest.raises(Refused, match="--force"):
                await shop.retry()
            assert await shop.texts() == []
            await shop.retry(force=True)
        return await shop.texts()

    assert Simulation(seed=1).run(scenario) == ["debit"]
