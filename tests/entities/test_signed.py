"""Signatures and replay protection."""

import asyncio

import pytest

from agentbus.entities._codec import (
    DeleteEntityKey,
    EntityKeyDeleted,
    EntityTypes,
    EntityWorkSkipped,
    RemoveEntityType,
    SkipEntityWork,
)
from agentbus.errors import Unauthorized
from tests.entities.journal import Journal, Note, lines, note, published, simulated
from tests.security.guards import guard

START_S = 946_684_800


async def member(sim, name, *agents, ahead_s=0):
    signer = guard(name, "journal", clock=lambda: START_S + sim.now() + ahead_s, batch_signatures=True)
    return await sim.node(name, agents=agents, realm="city", guard=signer)


async def store_again(node, sequence, change=bytes):
    stored = await node.transport.after(node.streams.log, ">", sequence - 1)
    await node.transport.store(stored.subject, change(stored.body), message_id=str(node.bus.take_numbers(1)))


@pytest.mark.parametrize("stuck", [False, True])
@simulated
async def test_a_copy_of_an_event_is_skipped_before_and_after_a_takeover(sim, stuck):
    failing = {"x": OSError} if stuck else {}
    client = await member(sim, "client")
    await member(sim, "a", Journal(failing))
    stored = await note(client, "k", "x")
    await store_again(client, stored.sequence)
    await sim.sleep(1)
    sim.crash("a")
    await store_again(client, stored.sequence)
    await note(client, "k", "y")
    await member(sim, "b", Journal())
    assert await lines(client, "k") == ["x", "y"] == (await published(client))["k"]
    assert await client.dead_letters.ls() == []


@simulated
async def test_altered_and_unsigned_events_become_dead_letters(sim):
    node, _ = [await member(sim, name, Journal()) for name in "ab"]
    stored = await note(node, "k", "good")
    await store_again(node, stored.sequence, lambda body: body.replace(b"good", b"evil"))
    await store_again(node, stored.sequence, lambda _: Note(key="k", text="plain").SerializeToString())
    await sim.sleep(2)
    assert await lines(node, "k") == ["good"]
    assert [letter.reason.partition(":")[0] for letter in await node.dead_letters.ls()] == ["Unauthorized"] * 2


@simulated
async def test_an_event_that_is_not_trusted_yet_holds_back_only_its_key(sim):
    node, early = await member(sim, "a", Journal()), await member(sim, "early", ahead_s=20)
    await store_again(node, (await note(early, "k", "first")).sequence)
    for key in "kl":
        await note(node, key, "second")
    assert await lines(node, "l", timeout_s=1) == ["second"]
    assert await lines(node, "k") == ["first", "second"]


@simulated
async def test_only_an_operator_administers_an_entity(sim):
    node, _ = [await member(sim, name, Journal()) for name in "ab"]
    await sim.sleep(1)
    requests = [(DeleteEntityKey(key=key), EntityKeyDeleted) for key in "klmnop"]
    requests += [(SkipEntityWork(key=key), EntityWorkSkipped) for key in "klmnop"]
    for request, reply in (*requests, (RemoveEntityType(type="journal.Note"), EntityTypes)):
        with pytest.raises(Unauthorized, match="operator"):
            await node.request(request, reply, to="journal")


@pytest.mark.slow
@simulated
async def test_a_stuck_key_and_a_takeover_may_be_far_behind_the_replay_window(sim):
    class Quiet(Journal):
        async def write(self, text, ctx):
            if text:
                await super().write(text, ctx)

    failing = {"x": OSError}
    client = await member(sim, "client")
    await (await member(sim, "a")).add(Quiet(failing), name="journal")
    await note(client, "stuck", "x")
    await sim.sleep(1)
    sim.crash("a")
    await note(client, "stuck", "y")
    for _ in range(100):
        await asyncio.gather(*(note(client, f"k{number}", "") for number in range(200)))
    node = await member(sim, "b")
    await node.add(Quiet(failing), name="journal")
    await sim.until(lambda: node.statistics().agents["journal"].behaviors["note"].handled == 20_000)
    failing.clear()
    assert await lines(client, "stuck") == ["x", "y"]
