"""What callers, models and approvers learn when a durable turn does not simply get its approval."""

import asyncio

import pytest

from agentbus import Agent, Context, DeadlineExceeded, HandlerFailed, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.conversations.sessions import read_session
from tests.security.approvals.refunds import EFFECTS, Bank, answer, assistant, decide_all, desk, leave_waiting, outcome
from tests.security.approvals.test_parked_turns import own_and_remote, shop, simulated
from tests.security.approvals.world import waiting


@own_and_remote
@pytest.mark.parametrize("denied", [True, False], ids=["denied", "expired"])
@simulated
async def test_model_learns_that_an_unrepeated_call_may_have_run(sim, remote, denied):
    node = await shop(sim, remote, {"wait_s": 30.0})
    turn = await leave_waiting(node)
    await decide_all(node)
    await sim.until(lambda: EFFECTS)
    sim.crash("office")
    await sim.restart("office")
    await sim.sleep(25.0)
    if denied:
        await decide_all(node, approved=False)
    assert (await outcome(node, turn, 60.0)).startswith("refund was interrupted, and may have taken effect")


@pytest.mark.parametrize("concurrency", [1, 8], ids=["parked", "running"])
@pytest.mark.parametrize("timeout_s", [None, 8.0])
@simulated
async def test_timeout_of_a_queued_request_names_the_blocking_turn(sim, concurrency, timeout_s):
    node = await shop(sim, concurrency=concurrency)
    turn = await leave_waiting(node)
    with pytest.raises(DeadlineExceeded, match=f"waiting for turn {turn}"):
        await node.request(Ask(text="hello", session="bert"), Part, to="assistant", timeout_s=timeout_s)


class Delegating(Bank):
    @tool
    async def mail(self, ctx: Context) -> str:
        """Waits for the specialist's refund."""
        return (await ctx.request(Ask(text="refund"), Part, to="specialist")).text

    @tool
    async def credit(self, ctx: Context) -> str:
        """Leaves a credit to the specialist."""
        async with ctx.stream(Ask(text="credit"), Part, to="specialist") as parts:
            await anext(parts)
        return "submitted"


@own_and_remote
@pytest.mark.parametrize("restart", [False, True])
@simulated
async def test_cancellation_reaches_only_the_turns_that_a_tool_still_awaits(sim, remote, restart):
    node = await sim.node("office", agents={"specialist": assistant(), "bank": Delegating(), "approvals": desk()})
    await sim.node("front", agents=[assistant(remote=remote, bank=Delegating), desk()])
    turn = await leave_waiting(node, "credit mail")
    await asyncio.sleep(3.0)
    assert len(await waiting(node, desks=2)) == 2
    if restart:
        sim.crash("front")
        await sim.restart("front")
    await node.cancel(turn)
    await asyncio.sleep(15.0 if restart else 3.0)
    assert [call.behavior for _, call in await waiting(node, desks=2)] == ["credit"]


@pytest.mark.parametrize("cancelled", [True, False])
@simulated
async def test_session_has_the_finished_call_of_a_parked_turn_once(sim, cancelled):
    node = await shop(sim)
    turn = await leave_waiting(node, "refund mail")
    await sim.sleep(5.0)
    await (node.cancel(turn) if cancelled else decide_all(node))
    await answer(node, "hello")
    said = await read_session(node.transport, "default", "assistant", "bert")
    results = [each.text[:9] for each in said if each.role == "tool"]
    assert results == ["done", "No result" if cancelled else "done"]
    assert [each.text for each in said if each.role == "user"] == ["refund mail", "hello"]


@pytest.mark.parametrize("cancelled", [True, False])
@simulated
async def test_session_has_the_finished_calls_of_a_crashed_turn_once(sim, cancelled):
    node = await shop(sim, True, concurrency=8)
    turn = await leave_waiting(node, "mail refund mail")
    await sim.sleep(5.0)
    sim.crash("front")
    await sim.sleep(5.0)
    await sim.restart("front")
    await (node.cancel(turn) if cancelled else decide_all(node))
    await answer(node, "hello")
    said = await read_session(node.transport, "default", "assistant", "bert")
    results = [each.text[:9] for each in said if each.role == "tool"]
    assert results == ["done", "done", "No result" if cancelled else "done"]


@pytest.mark.parametrize("concurrency", [1, 8], ids=["parked", "running"])
@simulated
async def test_turns_of_a_renamed_method_fail_a_minute_after_its_last_copy_stops(sim, concurrency):
    class Assistant(Agent):
        @rpc(Ask, Part, durable=True)
        async def talk(self, ask, ctx):
            yield Part()

    node = await shop(sim, True, concurrency=concurrency)
    turns = [await leave_waiting(node, session=session) for session in ("anna", "bert", "")]
    await sim.node("new", agents=[Assistant()])
    await sim.sleep(80.0)
    await sim.stop("front")
    await sim.sleep(50.0)
    assert len(await waiting(node)) == 3
    await sim.sleep(25.0)
    assert not await waiting(node)
    for turn in turns:
        with pytest.raises(HandlerFailed, match="durable method 'chat'"):
            await outcome(node, turn)


@pytest.mark.parametrize(
    ("concurrency", "durable", "old_runs"), [(1, True, False), (8, False, False), (1, False, True)]
)
@simulated
async def test_turn_whose_method_no_copy_has_frees_its_session(sim, concurrency, durable, old_runs):
    class Assistant(Agent):
        @rpc(Part, Part, durable=durable)
        async def talk(self, request, ctx):
            async with ctx.session("bert"):
                yield request

    async def talk():
        async with node.stream(Part(text="hello"), Part, timeout_s=300) as parts:
            return [part.text async for part in parts][-1]

    node = await shop(sim, True, concurrency=concurrency)
    turn = await leave_waiting(node)
    await sim.sleep(1.0)
    if not old_runs:
        await sim.stop("front")
    await sim.node("new", agents=[Assistant()])
    talking = asyncio.create_task(talk())
    await sim.sleep(200.0)
    assert await decide_all(node) == int(old_runs)
    assert await talking == "hello"
    if old_runs:
        assert await outcome(node, turn) == "done"
    else:
        with pytest.raises(HandlerFailed, match="durable method 'chat'"):
            await outcome(node, turn)
