"""Durable turns that wait for a person: parking, waking, and approvals that belong to one call."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial, wraps
from inspect import signature
from typing import Any

import pytest

from agentbus import AgentBusError, Context, DeadlineExceeded, Node, rpc
from agentbus._turns import _parked_turns
from agentbus.conversations import Ask, Model, Part
from agentbus.conversations.tools._codec import FindTools, FoundTools
from agentbus.errors import StorageFailed
from agentbus.messaging._durable import _delivery_attempt_store
from agentbus.security.approvals import ApprovalOutcome, WaitingReply, WaitingRequest, _pending_call_conversion
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.transports.memory import MemoryTransport
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from tests.security.approvals import refunds
from tests.security.approvals.refunds import (
    DAY_S,
    EFFECTS,
    Bank,
    answer,
    assistant,
    decide_all,
    desk,
    joined,
    leave_waiting,
    outcome,
    scripted,
)
from tests.security.approvals.world import MALLORY, Recorder, Till, say, waiting

own_and_remote = pytest.mark.parametrize("remote", [False, True], ids=["own tool", "remote tool"])


def simulated(scenario: Callable[..., Any]) -> Callable[..., None]:
    @wraps(scenario)
    def test(**arguments: Any) -> None:
        EFFECTS.clear()
        Simulation(seed=1, limit_s=6 * DAY_S).run(partial(scenario, **arguments))

    test.__signature__ = signature(partial(scenario, None))
    return test


async def shop(sim: Simulation, remote: bool = False, limits: Any = None, **options: Any) -> Node:
    """Start the agents, and return a customer's node. The desk is on the node ``office``."""
    agent = assistant(remote=remote, **options)
    await sim.node("office", agents=[Bank() if remote else agent, desk(**limits or {})])
    if remote:
        await sim.node("front", agents=[agent])
    return await sim.node("customer")


async def leftovers(node: Node) -> list[str]:
    keys = await (await Bucket.open(node, "checkpoints")).keys()
    return [key for key in keys if ".parked." in key or ".calls." in key]


@own_and_remote
@simulated
async def test_waiting_turns_block_nobody_and_their_callers_get_the_answers(sim: Simulation, remote: bool) -> None:
    node = await shop(sim, remote, {"pending": 1, "pending_each": 1}, concurrency=2)
    answers = asyncio.gather(*(answer(node, "refund", f"c{number}") for number in range(5)))
    await sim.sleep(3.0)
    assert len(sim.running("front" if remote else "office").bus.pending) == 1  # Only one turn is not parked.
    assert await asyncio.wait_for(answer(node, "hello"), 1.0) == "hello"
    assert await decide_all(node) == 5
    assert await asyncio.wait_for(answers, 7.0) == ["done"] * 5
    assert EFFECTS == ["refund"] * 5
    await sim.sleep(1.0)
    assert await leftovers(node) == []


@own_and_remote
@simulated
async def test_parking_waits_for_a_parallel_call(sim: Simulation, remote: bool) -> None:
    node = await shop(sim, remote)
    turn = await leave_waiting(node, "refund mail")
    await sim.sleep(3.0)
    await decide_all(node)
    assert await outcome(node, turn) == "done"
    assert EFFECTS == ["mail", "refund"]


@own_and_remote
@simulated
async def test_equal_calls_need_one_approval_each(sim: Simulation, remote: bool) -> None:
    node = await shop(sim, remote)
    turn = await leave_waiting(node, "credit credit")
    await sim.sleep(1.0)
    first, _ = await waiting(node)
    await say(node, *first)
    await sim.sleep(4.0)
    assert await decide_all(node, approved=False) == 1
    await outcome(node, turn)
    assert len(EFFECTS) == 1


@own_and_remote
@pytest.mark.parametrize("name", ["refund", "credit"])
@simulated
async def test_interrupted_call_is_asked_again_unless_idempotent(sim: Simulation, remote: bool, name: str) -> None:
    node = await shop(sim, remote)
    await leave_waiting(node, name)
    await decide_all(node)
    await sim.until(lambda: EFFECTS)
    sim.crash("office")
    await sim.restart("office")
    await sim.sleep(25.0)
    assert [call.may_have_run for _, call in await waiting(node)] == ([True] if name == "refund" else [])
    assert [EFFECTS[0]] * (1 if name == "refund" else 2) == EFFECTS


@own_and_remote
@simulated
async def test_expiry_wakes_a_parked_turn(sim: Simulation, remote: bool) -> None:
    node = await shop(sim, remote, {"wait_s": 20.0})
    await sim.node("audit", agents=[recorder := Recorder()])
    assert "nobody answered in time" in await outcome(node, await leave_waiting(node), 21.0)
    await sim.sleep(1.0)
    assert [event.outcome for event in recorder.heard] == [ApprovalOutcome.APPROVAL_OUTCOME_EXPIRED]
    assert (EFFECTS, await waiting(node)) == ([], [])


@pytest.mark.parametrize("desk_is_down", [False, True])
@simulated
async def test_cancellation_withdraws_the_approval(sim: Simulation, desk_is_down: bool) -> None:
    node = await shop(sim, remote=True)
    turn = await leave_waiting(node)
    await sim.sleep(1.0)
    if desk_is_down:
        sim.crash("office")
    await node.cancel(turn)
    if desk_is_down:
        await sim.restart("office")
    await sim.sleep(1.0)
    assert (await waiting(node), await leftovers(node)) == ([], [])


@simulated
async def test_decision_wakes_a_turn_whose_agent_and_desk_were_down(sim: Simulation) -> None:
    node = await shop(sim, remote=True)
    turn = await leave_waiting(node)
    await sim.sleep(1.0)
    sim.crash("front")
    await decide_all(node)
    sim.crash("office")
    await sim.node("new", agents=[desk(), Bank(), assistant(remote=True)])
    assert await outcome(node, turn, 20.0) == "done"


@simulated
async def test_lost_wake_up_is_repeated(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await shop(sim)
    turn = await leave_waiting(node)
    await sim.sleep(1.0)
    with monkeypatch.context() as patch:
        patch.setattr(MemoryTransport, "redeliver", lambda *_: None)
        await decide_all(node)
        await sim.sleep(1.0)
    assert EFFECTS == []
    assert await outcome(node, turn, 15.0) == "done"


@own_and_remote
@simulated
async def test_approval_after_almost_five_days_on_another_node(sim: Simulation, remote: bool) -> None:
    node = await shop(sim, remote)
    found = await node.request(FindTools(text="refund order"), FoundTools)
    assert [(each.timeout_s, each.approval_s) for each in found.tools] == [(DAY_S, 5 * DAY_S)]
    turn = await leave_waiting(node)
    ((_, asked),) = await waiting(node)
    for name in ("customer", "office", *["front"] * remote):
        await sim.stop(name)
    await sim.sleep(4.9 * DAY_S)
    node = await sim.node("new", agents=[assistant(remote=remote), Bank(), desk()])
    await sim.sleep(5.0)
    assert [call.id for _, call in await waiting(node)] == [asked.id]
    await decide_all(node)
    assert await outcome(node, turn) == "done"


@simulated
async def test_redeliveries_are_neither_attempts_nor_backlog(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_parked_turns, "REDELIVERY_S", 0.2)
    node = await shop(sim)
    turn = await leave_waiting(node)
    await sim.sleep(0.2 * (_delivery_attempt_store.LONG_AGO + 5))
    (backlog,) = sim.running("office").statistics().agents["assistant"].durables.values()
    assert (backlog.waiting, backlog.retrying) == (0, 0)
    assert sum(bool(part.waits_for) for part in (await node.turn_state(turn, Part)).parts) == 1
    await decide_all(node)
    assert await outcome(node, turn) == "done"


@pytest.mark.parametrize(("remote", "concurrency", "crash"), [(False, 1, False), (True, 1, False), (False, 8, True)])
@simulated
async def test_dropped_event_fails_its_turn(sim: Simulation, remote: bool, concurrency: int, crash: bool) -> None:
    node = await shop(sim, remote, concurrency=concurrency)
    first = asyncio.create_task(answer(node, "refund"))
    await sim.sleep(2.0)
    second = asyncio.create_task(answer(node, "hello"))
    await sim.sleep(2.0)
    if crash:
        sim.crash("office")
    assert await node.transport.delete_message(f"agentbus_{node.subjects.realm}_log", 1)
    if crash:
        await sim.restart("office")
    assert "the log dropped" in await asyncio.wait_for(first, 15.0)
    assert await asyncio.wait_for(second, 15.0) == "hello"
    await sim.sleep(1.0)
    assert (await waiting(node), await leftovers(node)) == ([], [])


@simulated
async def test_desk_pages_its_calls_and_limits_them(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_pending_call_conversion, "LIST_BYTES", 500)
    node = await shop(sim, limits={"stored": 5})
    turns = [await leave_waiting(node, session=f"c{number}") for number in range(5)]
    assert "ApprovalsConfig.stored" in await asyncio.wait_for(answer(node, "refund"), 120.0)
    pages = [await node.request(WaitingRequest(), WaitingReply)]
    await say(node, pages[0], pages[0].calls[0])  # The later pages must not shift.
    while pages[-1].more:
        pages.append(await node.request(WaitingRequest(after={"office": pages[-1].cursor}), WaitingReply))
    assert len(pages) > 1
    assert [call.message_id for page in pages for call in page.calls] == turns


@own_and_remote
@pytest.mark.parametrize(("durable", "concurrency", "wait_s"), [(False, 8, 20.0), (True, 8, 20.0), (True, 1, 320.0)])
@simulated
async def test_default_deadline_pauses(
    sim: Simulation, remote: bool, durable: bool, concurrency: int, wait_s: float
) -> None:
    node = await shop(sim, remote, durable=durable, concurrency=concurrency)
    reply = asyncio.create_task(node.request(Ask(text="refund"), Part, to="assistant"))
    await sim.sleep(wait_s)
    await decide_all(node)
    assert (await reply).text == "done"


@simulated
async def test_first_of_two_approvals_survives_a_crash(sim: Simulation) -> None:
    node = await shop(sim)
    turn = await leave_waiting(node, "transfer")
    await decide_all(node)
    sim.crash("office")
    await sim.node("new", agents=[assistant(), desk()])
    await sim.sleep(3.0)
    (listed,) = await waiting(node)
    assert (len(listed[1].agreed), EFFECTS) == (1, [])
    await say(node, *listed, pair=MALLORY)
    assert await outcome(node, turn) == "done"


@simulated
async def test_answer_that_was_not_stored_can_be_sent_again(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise StorageFailed("no leader")

    node = await shop(sim)
    turn = await leave_waiting(node)
    (listed,) = await waiting(node)
    with monkeypatch.context() as patch:
        patch.setattr(Bucket, "update", refuse)
        assert (await say(node, *listed)).error == "StorageFailed"
    assert await decide_all(node) == 1
    assert await outcome(node, turn) == "done"


@pytest.mark.parametrize("session", ["", "bert"])
@simulated
async def test_reopened_turn_keeps_its_approval(sim: Simulation, session: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def unreachable(_: str) -> str:
        raise ConnectionRefusedError

    node = await shop(sim, concurrency=8)
    ask = partial(node.request, Ask(text="credit", session=session), Part, to="assistant", id="7", timeout_s=200)
    with monkeypatch.context() as patch:
        patch.setattr(refunds, "effect", unreachable)
        first = asyncio.create_task(ask())
        await sim.sleep(1.0)
        await decide_all(node)
        with pytest.raises(AgentBusError, match="unavailable"):
            await first
    await sim.sleep(1.0)
    assert (await asyncio.wait_for(ask(), 5.0)).text == "done"


class Clerk(Bank):
    model = Model(scripted)

    @rpc(Reading, Part)
    async def serve(self, request: Reading, ctx: Context) -> Part:
        async with ctx.session("") as session:
            parts = [part async for part in self.model.talk(session, "refund", tools=[self.refund])]
        await ctx.request(TargetRequest(), TargetReply)
        await asyncio.sleep(request.celsius)
        return joined(parts)


@pytest.mark.parametrize(("timeout_s", "hang_s"), [(None, 0.0), (None, 60.0), (8.0, 0.0)])
@simulated
async def test_deadline_of_a_plain_handler(sim: Simulation, timeout_s: float | None, hang_s: float) -> None:
    node = await sim.node("office", agents=[Clerk(), Till(), desk()])
    reply = asyncio.create_task(node.request(Reading(celsius=hang_s), Part, to="clerk", timeout_s=timeout_s))
    await sim.sleep(20.0)
    assert await decide_all(node) == (0 if timeout_s else 1)
    await sim.sleep(7.0)
    if timeout_s or hang_s:
        assert isinstance(reply.exception(), DeadlineExceeded)
    else:
        assert reply.result().text == "done"


@pytest.mark.parametrize(("after_s", "crash"), [(0.01, False), (3.0, False), (3.0, True)])
@simulated
async def test_rpc_is_withdrawn_when_its_caller_leaves(sim: Simulation, after_s: float, crash: bool) -> None:
    office = await sim.node("office", agents=[Till(), desk()])
    node = await sim.node("customer")
    reply = asyncio.create_task(node.request(Reading(), TargetReply, to="till"))
    await sim.sleep(after_s)
    assert len(office.bus.pending) == 1
    if crash:
        sim.crash("customer")
    else:
        reply.cancel()
    await sim.sleep(6.0 if crash else 0.2)
    await asyncio.gather(reply, return_exceptions=True)
    assert (await waiting(office), office.bus.pending.on_left) == ([], {})


@pytest.mark.parametrize("concurrency", [1, 8], ids=["parked", "running"])
@simulated
async def test_approval_expires_in_skipped_time(sim: Simulation, concurrency: int) -> None:
    node = await shop(sim, limits={"wait_s": 2 * DAY_S}, concurrency=concurrency)
    turn = await leave_waiting(node)
    await sim.skip(2 * DAY_S - 100)
    assert len(await waiting(node)) == 1
    await sim.skip(200)
    assert "nobody answered" in await outcome(node, turn)
