"""A durable turn repeats an idempotent tool while the tool's HTTP server is unavailable."""

import pytest

from agentbus.testing import Simulation
from tests.conversations.tools.test_call_keys import World, ask
from tests.runtime.test_http_outages import CardService


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize(
    ("status", "header", "idempotent", "pauses"),
    [(503, "4", True, [4.0]), (429, "999", True, [60.0]), (404, "4", True, []), (503, "4", False, [])],
)
def test_tool_is_repeated_only_after_an_http_outage(status, header, idempotent, pauses, remote):
    service = CardService(status, failures=1, retry_after=header)

    async def refund(ctx):
        service.call(ctx)

    async def scenario(sim):
        return await ask(await World(remote=remote, idempotent=idempotent, effect=refund).start(sim))

    reply = Simulation(seed=1).run(scenario)
    assert service.pauses == pytest.approx(pauses, abs=0.5)
    assert ("refunded" if pauses else "HTTPError") in reply
