"""A message that is sent to an agent that is not there is counted, and told of."""

from __future__ import annotations

from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, on
from agentbus.messaging._requests._backpressure import CHECK_S
from agentbus.testing import Simulation
from harness.waiting import until


class Hearer(Agent):
    """Counts what it hears."""

    heard = 0

    @on(StringValue)
    async def hear(self, message: StringValue, ctx: Context) -> None:
        self.heard += 1


async def test_what_nobody_hears_is_counted_and_told(url: str) -> None:
    agent = Hearer()
    with capture_logs() as logs:
        async with Node(url, agents=[agent]) as host, Node(url, name="script") as script:
            for _ in range(3):
                await host.send(StringValue(), to="script")  # a node without agents hears only answers
                await script.send(StringValue(), to="hearer")
            await until(lambda: host.statistics().unhandled == 3 and agent.heard == 3)
            await until(lambda: host.statistics().open_calls == script.statistics().open_calls == 0)
            assert script.statistics().unhandled == 0
    told = [(entry["to"], entry["count"]) for entry in logs if entry["event"].startswith("messages lost")]
    assert told == [("script", 3)]


def test_it_looks_again_after_a_while() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Hearer()])
        user = await sim.node("user")
        await user.send(StringValue(), to="hearer")
        await sim.sleep(0.1)
        sim.crash("host")
        await user.send(StringValue(), to="hearer")
        await sim.sleep(CHECK_S)
        assert user.statistics().unhandled == 0
        await user.send(StringValue(), to="hearer")
        await sim.sleep(0.1)
        assert user.statistics().unhandled == 2

    Simulation(seed=1).run(scenario)
