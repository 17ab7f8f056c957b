"""A handler that misuses its context, or a request that does not fit, changes nothing."""

import asyncio
from math import inf

import pytest

from agentbus import rpc
from agentbus.entities._changes import Transaction
from agentbus.entities._handover import PartitionState
from agentbus.entities._model import KeyEntry
from agentbus.errors import AgentBusError, Busy, ConfigurationError
from tests.entities.journal import Journal, Lines, Note, Noted, Read, Ring, lines, note, simulated

from .copies import NUMBER, Once, reasons, start


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda ctx: setattr(ctx, "state", Ring(text="x")), "must be a Lines"),
        (lambda ctx: ctx.remind("bell", Ring(), after_s="1"), "finite number"),
        (lambda ctx: ctx.cancel_reminder(1), "valid reminder name"),
        (lambda ctx: ctx.cancel_reminder("x" * 257), "valid reminder name"),
        (lambda ctx: ctx.publish(Noted(), plain=True, subject="s", durable=True), "go together"),
        (lambda ctx: ctx.publish(Noted(), id="1"), "only to durable events"),
    ],
)
@simulated
async def test_a_context_refuses_a_wrong_call(sim, mistake, text):
    class Mistaken(Journal):
        async def write(self, _, ctx):
            try:
                await mistake(ctx)
            except (TypeError, ConfigurationError) as error:
                ctx.state.lines.append(str(error))

    node, _ = await start(sim, Mistaken())
    (error,) = await lines(node, "k", "x")
    assert text in error


@simulated
async def test_a_reply_of_the_wrong_type_rolls_its_request_back(sim):
    class Mistaken(Journal):
        @rpc(Read, Lines, key="key")
        async def read(self, read, ctx):
            ctx.state.lines.append(read.text)
            return Ring() if read.text == "wrong" else ctx.state

    node, _ = await start(sim, Mistaken())
    with pytest.raises(AgentBusError, match="Ring"):
        await lines(node, "k", "wrong")
    assert await lines(node, "k", "right") == ["right"]


@simulated
async def test_a_loop_of_events_ends_at_the_hop_limit(sim):
    class Echo(Once):
        async def write(self, text, ctx):
            if len(text) < 9:
                await ctx.publish(Note(key="k", text=text + "x"), durable=True)

    node = await sim.node("a", agents={"journal": Echo()}, max_hops=3)
    await note(node, "k", "")
    await sim.sleep(1)
    (reason,) = await reasons(node)
    assert "HopLimitExceeded" in reason


@pytest.mark.slow
@simulated
async def test_the_context_of_a_failed_handler_refuses_changes(sim):
    class Leaking(Once):
        async def write(self, text, ctx):
            self.runs.append(ctx)
            raise ValueError(text)

    node, _ = await start(sim, agent := Leaking())
    await note(node, "k", "x")
    await lines(node, "k")
    with pytest.raises(ConfigurationError, match="has ended"):
        agent.runs[0].delete()


@simulated
async def test_a_plain_client_that_reuses_an_id_gets_another_idempotency_key(sim):
    class Keys(Journal):
        async def write(self, text, ctx):
            ctx.state.lines.append(ctx.idempotency_key)

    node, _ = await start(sim, Keys())
    body = Note(key="k").SerializeToString()
    for _ in range(2):
        await node.transport.store(node.subjects.durable("journal.Note"), body, message_id="1")
        await sim.sleep(0.1)
        sim.forget_message_ids()
    assert len(set(await lines(node, "k"))) == 2


@pytest.mark.parametrize("limit", [{"mailbox": 1}, {"mailbox_bytes": 2000}])
@simulated
async def test_a_full_mailbox_refuses_a_request(sim, limit):
    class Small(Journal):
        @rpc(Read, Lines, key="key", **limit)
        async def read(self, read, ctx):
            await asyncio.sleep(1)
            return ctx.state

    node, _ = await start(sim, Small())
    first = asyncio.create_task(lines(node, "k", "x" * 2000))
    await sim.sleep(0.1)
    with pytest.raises(Busy, match="mailbox is full"):
        await lines(node, "other")
    await first


def test_the_fields_of_a_newer_release_are_stored_once():
    entry = KeyEntry(Noted(key="known", text="unknown").SerializeToString())
    transaction = Transaction("journal", Ring, (), 1000, "k", entry, None, 0.0, 0.0, lambda: 0.0)
    transaction.parsed_state()
    assert transaction.snapshot() == entry


@simulated
async def test_a_request_for_a_draining_partition_is_answered_by_the_next_holder(sim):
    node, service = await start(sim)
    await note(node, "k", "x", sleep_s=0.5)
    await sim.sleep(0.1)
    service.held[NUMBER].enter(PartitionState.SURPLUS, -inf)
    service._hand_over(service.held[NUMBER])
    request = asyncio.create_task(lines(node, "k"))
    await sim.sleep(0.1)
    assert len(service.router._waiting) == 1
    assert await request == ["x"]


@simulated
async def test_no_handler_starts_while_its_agent_is_not_running(sim, monkeypatch):
    node, service = await start(sim, agent := Once())
    with monkeypatch.context() as patch:
        patch.setattr(type(node.cells["journal"]), "running", property(lambda _: False))
        await note(node, "k", "x")
        await sim.sleep(0.1)
    assert agent.runs == []
    service.resume()
    assert await lines(node, "k") == ["x"]


@simulated
async def test_a_request_that_makes_the_state_too_large_commits_nothing(sim, monkeypatch):
    monkeypatch.setattr("agentbus.entities._changes.MAX_STATE_BYTES", 1000)
    node, _ = await start(sim)
    assert await lines(node, "k", "x") == ["x"]
    with pytest.raises(AgentBusError, match="bytes of state"):
        await lines(node, "k", "y" * 1000)
    assert await lines(node, "k") == ["x"]
