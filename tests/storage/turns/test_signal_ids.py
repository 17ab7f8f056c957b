"""A sender learns that it has used a signal's id for other content."""

import pytest

from agentbus import Refused
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .signalling import DAY_S, Case, Decision, receiving, reviewer, started, texts

YES, NO = Decision(text="yes"), Decision(text="no")


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("moment", ["before any host", "unread", "received", "after the end"])
def test_signal_with_a_used_id_and_other_content_is_refused(moment, signed):
    async def scenario(sim):
        web, turn = await started(sim, kind := reviewer(receiving(2, busy_s=10, timeout_s=1000)))
        if moment == "before any host":
            await sim.stop("a")
            turn = await web.submit(kind.review, Case(), to="review", id="u")
        await turn.signal(YES, id="click")
        await sim.skip({"received": 600, "after the end": 2000}.get(moment, 0))
        with pytest.raises(Refused, match="other content"):
            await turn.signal(NO, id="click")
        await turn.signal(YES, id="click")
        if moment == "before any host":
            await sim.restart("a")
        await sim.skip(2000)
        assert await texts(turn) == ["yes", "timeout"]

    Simulation(signed=signed).run(scenario)


@simulated
async def test_signal_of_an_earlier_turn_with_the_same_id_does_not_count(sim):
    web, turn = await started(sim, kind := reviewer(receiving()))
    await turn.signal(YES, id="click")
    assert await texts(turn) == ["yes"]
    await sim.skip(2 * DAY_S)
    await sim.sleep(60)
    turn = await web.submit(kind.review, Case(text="again"), to="review", id="t")
    await turn.signal(NO, id="click")
    assert await texts(turn) == ["no"]


@pytest.mark.parametrize("is_accepted", [False, True])
def test_handle_of_an_expired_turn_does_not_signal_another_request_with_its_id(is_accepted):
    async def scenario(sim):
        web, expired = await started(sim, kind := reviewer(receiving()))
        await expired.signal(YES)
        assert await texts(expired) == ["yes"]
        await sim.skip(2 * DAY_S)
        await sim.sleep(60)
        await sim.stop("a")
        turn = await web.submit(kind.review, Case(text="again"), to="review", id="t")
        if is_accepted:
            await sim.restart("a")
            await sim.sleep(10)
        with pytest.raises(Refused, match="another request"):
            await expired.signal(YES)
        if not is_accepted:
            await sim.restart("a")
        await turn.signal(NO)
        assert await texts(turn) == ["no"]

    Simulation().run(scenario)
