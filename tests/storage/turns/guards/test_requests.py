"""A turn runs only for a request that its agent has accepted, and its steps run only while it is not lost."""

import asyncio

import pytest

from agentbus import Agent, Context, rpc
from agentbus._turns import _detached_requests
from agentbus._turns._codec import FORMAT, JoinTurn, TurnAsked, TurnJoined
from agentbus._turns._detached_requests import DetachedRequests
from agentbus._turns._durable_rpc import _begin
from agentbus._turns._earlier_owners import DELAY_S, client_of_turn
from agentbus._turns._journal_reader import JournalReader
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import MANY, TurnJournal, key_of
from agentbus._turns._machine import StepId, SubTurn, TurnClaimed
from agentbus._turns._resumable_reply import CLAIM_S, CONTINUE_S, _ResumingReader
from agentbus.errors import (
    AgentBusError,
    Conflict,
    HopLimitExceeded,
    StorageFailed,
    StorageFull,
)
from agentbus.messaging._encoding._caller_scope import ANY_CLIENT, CallerScope
from agentbus.messaging._encoding._serialization import Signs
from agentbus.storage.turns import TurnInterrupted, step_in_pieces
from tests.entities.journal import simulated
from tests.rare_moments import HeldCall, was_logged
from tests.storage.turns.earlier_journals import store_chosen_journal
from tests.storage.turns.world import Ask, Part


async def one_part(ctx):
    yield Part(text="done")


class Clerk(Agent):
    """Runs `script`. The text of a request is the id of its turn."""

    def __init__(self, script):
        self.script = script
        self.runs = 0

    @rpc(Ask, Part, durable=lambda ask: ask.text)
    async def sell(self, ask, ctx):
        self.runs += 1
        async for part in self.script(ctx):
            yield part


async def start(sim, script=one_part):
    node = await sim.node("a", agents=[clerk := Clerk(script)])
    return node, clerk, Context(node.cells["clerk"])


async def journal_of(node, turn="t"):
    return await node.bus.shared(JournalStore).journal("clerk", turn)


async def ask(node, turn="t"):
    async with node.stream(Clerk.sell, Ask(text=turn), to="clerk") as answer:
        return [part.text async for part in answer]


async def publish_turn(node, sender, **fields):
    await (await journal_of(node)).begin()
    await sender.publish(TurnAsked(**{"format": FORMAT, "id": "t"} | fields), topic="clerk.sell", durable=True)
    await asyncio.sleep(0.5)


@simulated
async def test_a_turn_runs_only_if_the_agent_itself_has_stored_it_in_a_known_format(sim):
    node, clerk, ctx = await start(sim)
    await publish_turn(node, node)
    assert was_logged(sim, "did not come from the agent itself")
    await publish_turn(node, ctx, format=99)
    assert clerk.runs == 0
    await publish_turn(node, ctx)
    assert clerk.runs == 1


@simulated
async def test_a_turn_whose_detached_request_is_gone_fails_without_running(sim):
    node, clerk, ctx = await start(sim)
    await publish_turn(node, ctx, request_prefix="clerk.requests.x", request_blob=_detached_requests.blob_id(b"x", 99))
    assert "no longer stored" in str((await node.turn_state("t", Part)).error)
    assert clerk.runs == 0


@simulated
async def test_a_request_is_refused_if_another_caller_has_chosen_its_message_id(sim):
    node, _, ctx = await start(sim)
    await store_chosen_journal(node, "clerk", "t", "bob")
    with pytest.raises(Conflict, match="another caller has taken the id"):
        await _begin(ctx, "t", "ann", b"")


@pytest.mark.parametrize(
    ("owner", "method", "error"),
    [(TurnJournal, "begin", StorageFailed), (Context, "publish", StorageFull), (Context, "publish", HopLimitExceeded)],
)
@simulated
async def test_a_request_that_was_certainly_not_stored_fails_at_once(sim, monkeypatch, owner, method, error):
    async def refuse(*_, **__):
        raise error("refused")

    async def delete(asked):
        deleted.append(asked)

    (node, _, _), deleted = await start(sim), []
    monkeypatch.setattr(owner, method, refuse)
    monkeypatch.setattr(node.bus.shared(DetachedRequests), "delete", delete)
    with pytest.raises(AgentBusError):
        await asyncio.wait_for(ask(node, ""), 1)
    assert len(deleted) == 1


@simulated
async def test_a_failed_turn_with_a_chosen_id_is_reopened(sim):
    errors = [ConnectionError("the bank is down")]

    async def script(ctx):
        if errors:
            raise errors.pop()
        yield Part()

    node, clerk, _ = await start(sim, script)
    with pytest.raises(AgentBusError) as raised:
        await ask(node)
    assert raised.value.retryable
    await ask(node)
    assert clerk.runs == 2


@simulated
async def test_a_part_of_the_wrong_type_ends_the_turn(sim):
    async def script(ctx):
        yield Ask(text="wrong")

    node, _, _ = await start(sim, script)
    with pytest.raises(AgentBusError, match="TypeError"):
        await ask(node)


@simulated
async def test_only_a_behavior_with_join_can_be_joined(sim):
    node, _, _ = await start(sim)
    for behavior in ("sell", "unknown"):
        with pytest.raises(AgentBusError, match="with join="):
            await node.request(JoinTurn(id="t", behavior=behavior), TurnJoined, to="clerk")


@pytest.mark.parametrize("in_pieces", [False, True])
@simulated
async def test_a_step_does_not_start_after_another_process_has_cancelled_the_turn(sim, in_pieces):
    effects = []

    async def pieces():
        effects.append("paid")
        yield "paid"

    async def script(ctx):
        await (await journal_of(node)).cancel()
        await asyncio.sleep(0.2)
        if in_pieces:
            async for piece in step_in_pieces(ctx, "pay", pieces):
                yield Part(text=piece)
        else:
            await ctx.step("pay", effects.append, "paid")

    node, clerk, ctx = await start(sim, script)
    await publish_turn(node, ctx)
    assert (clerk.runs, effects) == (1, [])


@simulated
async def test_a_cancellation_reaches_a_handler_in_the_same_process_at_once(sim):
    ended = asyncio.Event()

    async def script(ctx):
        try:
            yield await asyncio.sleep(9, Part())
        finally:
            ended.set()

    node, _, ctx = await start(sim, script)
    await publish_turn(node, ctx)
    await node.cancel("t")
    await sim.sleep(0.1)
    assert ended.is_set()


@pytest.mark.parametrize("work", ["a step", "many parts"])
@simulated
async def test_a_handler_waits_until_its_work_is_stored(sim, work):
    continued = asyncio.Event()

    async def script(ctx):
        sim.storage_faults(late_write=1.0, delay_s=(1, 1))
        if work == "a step":
            await ctx.step("pay", int)
        else:
            for _ in range(2 * MANY):
                yield Part()
        continued.set()

    node, _, ctx = await start(sim, script)
    await publish_turn(node, ctx)
    assert not continued.is_set()
    sim.storage_faults()
    await sim.until(continued.is_set)


@pytest.mark.parametrize("trouble", ["a takeover by a process that dies", "a failed write"])
@simulated
async def test_a_turn_that_has_not_ended_is_delivered_again(sim, trouble):
    async def script(ctx):
        if clerk.runs == 1 and trouble == "a failed write":
            HeldCall(ctx.steps.facts.journal, "_write").release(StorageFailed("no answer"))
        elif clerk.runs == 1:
            await (await journal_of(node)).take(TurnClaimed(ctx.event_id, "b"), first=False)
        yield Part(text="done")

    node, clerk, _ = await start(sim, script)
    assert await asyncio.wait_for(ask(node), 6 if trouble == "a failed write" else 30) == ["done"]


@simulated
async def test_a_caller_is_told_to_send_again_only_if_no_process_has_claimed_its_turn(sim):
    node, _, _ = await start(sim)
    port, lost = node.cells["clerk"].port, StorageFailed("send it again")
    pending = _ResumingReader(port, "clerk", Signs.Turn(id="t", pending=True, repeatable=True), lost)
    accepted = _ResumingReader(port, "clerk", Signs.Turn(id="t"), lost)
    assert await accepted._check(values=0) is lost
    await (await journal_of(node)).begin()
    assert await accepted._check(values=0) is None, "only the watch is behind"
    assert await pending._check(values=1) is None
    await sim.sleep(CLAIM_S + 1)
    assert await pending._check(values=1) is lost
    assert await pending._check(values=2) is None
    await sim.sleep(CONTINUE_S)
    assert await accepted._check(values=1) is None, "the turn is queued, and its agent is running"


@simulated
async def test_a_caller_does_not_wait_for_a_damaged_journal(sim):
    node, _, _ = await start(sim)
    await (await node.bus.shared(JournalStore).bucket()).create(f"{key_of('clerk', 't')}.0", b"damaged")
    reader = _ResumingReader(node.cells["clerk"].port, "clerk", Signs.Turn(id="t"), StorageFailed("send it again"))
    assert isinstance(await asyncio.wait_for(reader.read(None), 0.5), TurnInterrupted)


@pytest.mark.parametrize("ended", [False, True])
@simulated
async def test_a_redelivered_event_cancels_the_sub_turns_only_of_a_turn_that_has_ended(sim, ended):
    node, _, ctx = await start(sim)
    journal, sub_journal = await journal_of(node), await journal_of(node, "sub")
    await sub_journal.begin()
    await journal.begin()
    await journal.take(TurnClaimed("another event", "b"), first=True)
    journal.add(SubTurn(StepId("translate", 0), "sub"))
    journal.close()
    await journal.write()
    if ended:
        await journal.cancel()
    HeldCall(node.bus.shared(DetachedRequests), "load").release(StorageFailed("no answer"))
    await publish_turn(node, ctx)
    await sim.sleep(6)
    assert (await node.turn_state("sub", Part)).status == ("cancelled" if ended else "waiting")


@simulated
async def test_only_the_agents_own_request_from_that_time_names_the_client_of_a_turn(sim, monkeypatch):
    node, _, ctx = await start(sim)
    now_s = node.bus.clock_us() / 1e6
    await publish_turn(node, node, id="forged")
    await publish_turn(node, ctx)
    monkeypatch.setattr(type(node.bus.users), "scope", lambda *_: CallerScope("ann"))
    assert await client_of_turn(node.bus, "clerk", "t", now_s) == "ann"
    for turn, begun_s in [("forged", now_s), ("t", now_s - 2 * DELAY_S), ("t", now_s + DELAY_S)]:
        assert await client_of_turn(node.bus, "clerk", turn, begun_s) == ANY_CLIENT


@simulated
async def test_a_caller_reads_on_by_itself_if_the_agent_cannot_read_the_journal(sim, monkeypatch):
    async def fail(reader):
        raise StorageFailed("no answer")

    node, _, _ = await start(sim)
    monkeypatch.setattr(JournalReader, "next", fail)
    assert await ask(node) == ["done"]
