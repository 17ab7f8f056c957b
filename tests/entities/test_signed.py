"""Signatures and replay protection.

These tests check a guarantee of SECURITY.md: an entity verifies an event's signature before any handler runs, and
stores a rejected event as a dead letter.
"""

import asyncio
from random import Random

import pytest

from agentbus import on
from agentbus.entities import _intake, _replays
from agentbus.entities._codec import (
    DeleteEntityKey,
    EntityKeyDeleted,
    EntityTypes,
    EntityWorkSkipped,
    RemoveEntityType,
    SkipEntityWork,
)
from agentbus.entities._model import partition_of
from agentbus.entities._signed_events import claim
from agentbus.errors import Unauthorized
from agentbus.security._replay_claim_pages import Page, SharedPage
from agentbus.security._replay_claim_store import page_of
from agentbus.security._replay_claims import ClaimVerdict
from agentbus.transports._interface import Opened
from tests.entities.journal import Journal, Note, lines, note, published, simulated, status
from tests.security.guards import guard

START_S = 946_684_800


async def member(sim, name, *agents, ahead_s=0):
    signer = guard(name, "journal", clock=lambda: START_S + sim.now() + ahead_s)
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


async def two_copies(sim, kind=Journal):
    """Return two nodes, and a key that each of them holds."""
    nodes = [await member(sim, name) for name in "ab"]
    for node in nodes:
        await node.add(kind(), name="journal")
    await sim.sleep(2)
    keys = [f"key-{number}" for number in range(10, 99)]
    return nodes, [next(key for key in keys if partition_of(key) in status(node).partitions) for node in nodes]


@pytest.mark.parametrize(("altered", "verifier"), [("text", 0), ("key", 1)])
@simulated
async def test_only_the_holder_of_the_unverified_key_verifies_and_rejects_an_event(sim, altered, verifier):
    nodes, keys = await two_copies(sim)
    old, new = {"text": ("good", "evil"), "key": keys}[altered]
    stored = await note(nodes[0], keys[0], "good")
    await store_again(nodes[0], stored.sequence, lambda body: body.replace(old.encode(), new.encode()))
    await sim.sleep(2)
    assert nodes[verifier].bus.guard.counters.forged == 1
    assert nodes[1 - verifier].bus.guard.counters.forged == 0
    assert [await lines(nodes[0], key) for key in keys] == [["good"], []]
    assert [letter.reason.partition(":")[0] for letter in await nodes[0].dead_letters.ls()] == ["Unauthorized"]


@simulated
async def test_an_event_without_a_readable_key_becomes_one_dead_letter(sim):
    (node, _), keys = await two_copies(sim)
    await note(node, "", "no key")
    for key in keys:
        await store_again(node, (await note(node, key, "good")).sequence, lambda body: body[:80])
    await sim.sleep(2)
    assert len(await node.dead_letters.ls()) == 3


@simulated
async def test_an_event_with_keys_at_two_copies_reaches_both(sim):
    class Transfer(Journal):
        @on(Note, key="text")
        async def receive(self, note, ctx):
            await self.write(note.key, ctx)

    (node, _), (first, second) = await two_copies(sim, Transfer)
    await note(node, first, second)
    assert [await lines(node, key) for key in (first, second)] == [[second], [first]]


@simulated
async def test_a_copy_verifies_the_events_that_it_has_passed_over_when_it_takes_their_key(sim):
    (_, node), (key, _) = await two_copies(sim)
    await note(node, key, "open", sleep_s=5)
    await sim.sleep(1)
    sim.crash("a")
    stored = await note(node, key, "good")
    await store_again(node, stored.sequence, lambda body: body.replace(b"good", b"evil"))
    await store_again(node, stored.sequence)
    await sim.sleep(20)
    assert await lines(node, key) == ["open", "good"]
    assert len(await node.dead_letters.ls()) == 1


@pytest.mark.slow
@simulated
async def test_many_changed_pages_are_committed_although_no_handler_ends(sim, monkeypatch):
    for module in (_intake, _replays):
        monkeypatch.setattr(module, "MAX_CHANGED_PAGES", 0)
    node = await member(sim, "a", Journal())
    await sim.sleep(1)
    await note(node, "slow", "x", sleep_s=8)
    await sim.sleep(0.1)
    await note(node, "k", "y")
    await sim.sleep(1)
    assert await published(node) == {"k": ["y"]}


@pytest.mark.parametrize("seed", range(3))
def test_claims_agree_with_the_claims_of_ordinary_consumers(seed):
    rng = Random(seed)
    page = Page()
    reference = Page()
    for each in (page, reference):
        each.floor_us = 2
    for _ in range(400):
        number = rng.randint(1, 20) + (5000 if rng.random() < 0.02 else 0)
        opened = Opened("a", rng.randrange(4), number, key=b"key", issued_us=rng.randrange(9))
        sequence = rng.randint(1, 2)
        complete = rng.random() < 0.5
        stream = page_of(opened.key, opened.epoch, opened.source, "subject")[1]
        verdict = SharedPage(reference).claim(stream, number, sequence, opened.issued_us)
        error = claim(page, opened, "subject", sequence, complete=complete)
        if verdict in (ClaimVerdict.FIRST, ClaimVerdict.AGAIN):
            assert error is None
            if complete:
                reference.complete(stream, number, sequence)
            reference.claims(stream)._gaps = None  # An entity keeps no gaps.
        else:
            assert verdict.value in str(error)
        assert page.to_bytes() == reference.to_bytes()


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


@pytest.mark.extended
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
