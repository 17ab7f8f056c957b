"""A failed turn stays retryable if a release that cannot read its request has tried to run it."""

import pytest

from agentbus import Agent, AgentBusError, Refused, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import RECEIPTS_S, _check_safe, request_retry
from agentbus.testing import Simulation
from tests.declared.changes import HARMFUL

from .transfers import Done

RENAMED = HARMFUL["renamed field"]


def desk(kind, calls, steps, *, has_bug=False):
    class Desk(Agent):
        @rpc(kind, Done, durable=True)
        async def buy(self, request, ctx):
            for step in steps:
                await ctx.step(step, self.call, step)
            return Done()

        def call(self, step):
            if has_bug and step == "pay":
                raise KeyError(step)
            calls.append(step)

    return {"desk": Desk()}


@pytest.mark.parametrize("steps", [["quote", "pay"], ["pay"]])
@pytest.mark.parametrize("retried_by", ["the operator", "the caller"])
def test_turn_continues_after_the_rollback_of_a_conflicting_release(steps, retried_by):
    async def scenario(sim):
        calls = []
        web = await sim.node("web")

        async def retry():
            [listed] = await finder.failed()
            await request_retry(web, listed.failed)
            await sim.sleep(2)

        await sim.node("old", agents=desk(RENAMED.old, calls, steps, has_bug=True))
        with pytest.raises(AgentBusError, match="KeyError"):
            await web.request(RENAMED.sent, Done, to="desk", id="o1")
        await sim.sleep(2)
        await sim.stop("old")
        finder = await TurnFinder.open(web)

        await sim.node("new", agents=desk(RENAMED.new, calls, steps))
        await retry()
        await retry()
        await sim.stop("new")
        [listed] = await finder.failed()
        assert "ConflictingDeclaration" in listed.failed.error
        with pytest.raises(Refused, match="over a day ago"):
            _check_safe(listed.failed, RECEIPTS_S + 1, from_turn=False)

        await sim.node("back", agents=desk(RENAMED.old, calls, steps))
        await (retry() if retried_by == "the operator" else web.request(RENAMED.sent, Done, to="desk", id="o1"))
        assert calls == steps
        assert not await finder.failed()

    Simulation(seed=1).run(scenario)
