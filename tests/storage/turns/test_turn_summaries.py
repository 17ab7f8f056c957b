"""The commands, the timeline and the handle use the same names for a turn and for its states."""

from agentbus._inspection._turns import TurnFinder
from tests.entities.journal import simulated

from .signalling import Case, host, reviewer, status


@simulated
async def test_turn_has_one_name_for_each_state_and_is_listed_with_its_chosen_id(sim):
    async def body(ctx):
        await ctx.sleep(3600)
        raise ValueError("no decision")

    async def names():
        [summary] = await (await TurnFinder.open(web)).find("t")
        timeline = await turn.timeline()
        assert (summary.chosen_id, summary.activity) == ("t", timeline.activity)
        return {summary.state, timeline.status, await status(turn)}, summary.activity

    web = await sim.node("web")
    turn = await web.submit((kind := reviewer(body)).review, Case(), to="review", id="t")
    assert await names() == ({"waiting"}, "")
    await host(sim, kind)
    await sim.sleep(1)
    assert await names() == ({"running"}, "parked")
    await sim.skip(3600)
    await sim.sleep(1)
    assert await names() == ({"failed"}, "")
