"""Skipped repetitions are counted, and a publisher that reuses a chosen id gets a warning."""

import pytest

from agentbus import Agent, on, rpc
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.messaging._ports._chosen_id_warnings import CHANGED
from agentbus.middleware import dedupe
from agentbus.testing import Simulation
from agentbus.users import NO_USER

from .journal import Cancel, Journal, Note, Noted, Ring, lines, note, simulated
from .test_retried_letters import Desk


def warnings(sim, text):
    return [each for each in sim.logs if each["event"] == text and each["level"] == "warning"]


def skipped(node, agent="journal"):
    return node.agent_statistics(agent).skipped_repetitions


async def pay(sender, text="fare", name="7", key="k"):
    await sender.publish(Note(key=key, text=text), durable=True, id=name)


@simulated
async def test_publisher_counts_within_the_window_and_the_entity_after_it(sim):
    node = await sim.node("a", agents=[Journal()])
    await pay(node)
    await pay(node)
    await lines(node, "k")
    assert (node.statistics().skipped_repetitions, skipped(node)) == (1, 0)
    for _ in range(3):
        sim.forget_message_ids()
        await pay(node)
        await sim.sleep(2)
    assert skipped(node) == 3


@simulated
async def test_publishing_entity_counts_its_skipped_events(sim):
    class Naming(Journal):
        async def write(self, text, ctx):
            await ctx.publish(Noted(), durable=True, id="same")

    node = await sim.node("a", agents={"journal": Naming()})
    for _ in range(3):
        await lines(node, "k", "x")
    assert skipped(node) == 2


@simulated
async def test_automatic_ids_and_requests_are_counted(sim):
    class Relay(Agent):
        @on(Ring, durable="relay", max_deliver=2)
        async def relay(self, _, ctx):
            await note(ctx, "k", "x")
            sim.forget_message_ids()
            raise KeyError

    node = await sim.node("a", agents=[Journal(), Relay(), Desk()])
    await node.publish(Ring(), durable=True)
    for _ in range(3):
        await lines(node, "k", "y", id="7")
        await node.request(Cancel(), Cancel, to="desk", id="7")
    await sim.sleep(5)
    assert (skipped(node), skipped(node, "desk"), skipped(node, "relay")) == (2, 2, 1)


@simulated
async def test_turn_that_chooses_its_id_counts_repeated_requests(sim):
    class Writer(Agent):
        @rpc(Ring, Ring, durable=lambda ring: ring.text, join=lambda parts: parts[-1])
        async def write(self, ring, ctx):
            yield ring

    node = await sim.node("a", agents=[Writer()])
    for text in "aba":
        await node.request(Ring(text=text), Ring)
    assert skipped(node, "writer") == 1


@simulated
async def test_dedupe_counts_without_a_warning(sim):
    class Reader(Agent):
        @on(Note, durable="reader")
        async def read(self, _, ctx):
            pass

    node = await sim.node("a", agents=[Journal(), Reader()], middleware=(dedupe(),))
    for text in "xy":
        sim.forget_message_ids()
        await pay(node, text)
    await sim.sleep(2)
    assert (skipped(node), skipped(node, "reader"), warnings(sim, CHANGED)) == (1, 1, [])


@pytest.mark.parametrize(
    ("signed", "sender", "text", "effects"),
    [
        (True, "other", "fare", {"stored as a new event"}),
        (True, "web", "later", {"stored as a new event"}),
        (True, "web", "fare", set()),
        (False, "web", "later", {"skipped"}),
        (False, "other", "fare", set()),
    ],
)
def test_known_id_with_another_sender_or_content_is_reported(signed, sender, text, effects):
    async def scenario(sim):
        await sim.node("a", agents=[Journal()])
        nodes = {name: await sim.node(name) for name in ("web", "other")}
        await pay(nodes["web"])
        await pay(nodes[sender], text)
        await lines(nodes["web"], "k")
        return warnings(sim, CHANGED)

    found = Simulation(signed=signed).run(scenario)
    assert {each["effect"] for each in found} == effects
    assert all(each["type"] == "journal.Note" and "request(id=" in each["remedy"] for each in found)


@simulated
async def test_other_clients_and_keys_may_use_the_same_id(sim):
    class Till(Agent):
        @rpc(Ring, Ring)
        async def ring(self, ring, ctx):
            await pay(ctx, ring.text)
            return ring

    node = await sim.node("a", agents=[Journal(), Till()])
    await pay(node)
    await UserSpeaker(node, NO_USER).request(Ring(text="other"), Ring)
    sim.forget_message_ids()
    await pay(node, key="other")
    await sim.sleep(2)
    assert await lines(node, "k") == ["fare", "other"]
    assert not warnings(sim, CHANGED)
