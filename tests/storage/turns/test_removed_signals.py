"""A turn is stopped and listed soon after the last copy that declares its signal has gone."""

import pytest

from tests.entities.journal import simulated

from .signalling import Comment, Decision, host, receiving, reviewer, started, status, texts
from .test_middleware import failed_turns


async def without_wait(_):
    return []


@pytest.mark.parametrize("body", [without_wait, receiving()], ids=["without the wait", "with the wait"])
@pytest.mark.parametrize("signals", [(), (Comment,)], ids=["none", "another"])
@simulated
async def test_turn_is_stopped_if_no_copy_declares_its_signal_and_continues_after_a_rollback(sim, body, signals):
    web, turn = await started(sim, reviewer(receiving()))
    await host(sim, reviewer(body, signals=signals), "b")
    await sim.sleep(200)
    assert await status(turn) == "running"

    await sim.stop("a")
    await turn.signal(Decision(text="yes"))
    await sim.sleep(90)
    assert (await turn.state()).error.error_type == "CannotRepeat"
    assert len(await failed_turns(web)) == 1

    await sim.stop("b")
    await sim.restart("a")
    await turn.retry()
    assert await texts(turn) == ["yes"]


@simulated
async def test_turn_that_waits_for_another_signal_is_not_woken(sim):
    runs = []

    async def body(ctx):
        runs.append(ctx.node)
        return await receiving()(ctx)

    _, turn = await started(sim, reviewer(body))
    await sim.stop("a")
    await host(sim, reviewer(body, signals=(Decision,)), "b")
    await sim.sleep(200)
    assert runs == ["a"]
    await turn.signal(Decision(text="yes"))
    assert await texts(turn) == ["yes"]
