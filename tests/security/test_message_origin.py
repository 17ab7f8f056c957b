"""A member that has the epoch of another node cannot act as that node."""

import asyncio
import copyreg
import time
from contextlib import asynccontextmanager
from copy import deepcopy
from itertools import count

import pytest

from agentbus import Agent, Node, PeerId, on
from agentbus._lowlevel import is_from_own_node
from agentbus.faults import LYING, PEER_EVENT_KIND_LEFT, Fault, PeerEvent
from agentbus.healing import Healer, HealingConfig
from agentbus.healing._codec import StandingTold, to_belief
from agentbus.healing._model import Belief, Life
from agentbus.ledger import Ed25519, Folder, Ledger, read_record
from agentbus.membership import Membership, local
from agentbus.membership._codec import encode
from agentbus.membership._model import Leave
from agentbus.peers import Standing
from agentbus.testing import Simulation

from .guards import enrolled, guard, pair_of


class PeerEvents(Agent):
    def __init__(self):
        self.seen = []

    @on(PeerEvent, topic="{node}")
    async def note(self, event, ctx):
        self.seen.append((event.kind, event.node))


async def member(sim, name, **agents):
    return await sim.node(name, realm="city", guard=guard(name, "*", clock=lambda: 1.8e9 + sim.now()), agents=agents)


async def fleet(sim):
    """Start four nodes, and return them with the healer of the first."""
    healers = {name: Healer(config=HealingConfig(faulty=1)) for name in "abcd"}
    nodes = [await member(sim, name, membership=Membership(local()), healer=each) for name, each in healers.items()]
    await sim.sleep(3)
    return nodes, healers["a"]


@asynccontextmanager
async def sender(sim, node, genuine):
    """Provide the node itself, or another member that has chosen the node's epoch."""
    if not genuine:
        epoch, node = node.epoch, await member(sim, f"not-{node.name}")
        node.bus.epoch = epoch
    yield node
    await sim.sleep(0.5)


@pytest.mark.parametrize("genuine", [True, False])
def test_fault_counts_only_from_the_healers_own_node(genuine):
    async def scenario(sim):
        (a, _, _, d), healer = await fleet(sim)
        async with sender(sim, a, genuine) as node:
            await node.publish(Fault(kind=LYING, agent="shop", node="d", epoch=d.epoch), topic="a")
        assert (healer.standing(PeerId("shop", d.epoch)) is Standing.QUARANTINED) == genuine

    Simulation().run(scenario)


@pytest.mark.parametrize("genuine", [True, False])
def test_standing_counts_only_from_the_node_that_it_names(genuine):
    async def scenario(sim):
        (_, b, c, d), healer = await fleet(sim)
        standing = to_belief(
            Belief(life=Life("shop", "d", d.epoch), kind=LYING, standing=Standing.QUARANTINED), sim.now()
        )
        for witness in (b, c):
            async with sender(sim, witness, genuine) as node:
                await node.publish(StandingTold(standing=standing, by=witness.name, by_epoch=witness.epoch))
        assert (healer.standing(PeerId("shop", d.epoch)) is Standing.QUARANTINED) == genuine

    Simulation().run(scenario)


def test_fault_of_a_node_with_a_copied_epoch_does_not_count_against_the_original():
    async def scenario(sim):
        (a, _, _, d), healer = await fleet(sim)
        await a.publish(Fault(kind=LYING, agent="shop", node="not-d", epoch=d.epoch), topic="a")
        await sim.sleep(1)
        assert healer.standing(PeerId("shop", d.epoch)) is Standing.TRUSTED

    Simulation().run(scenario)


@pytest.mark.parametrize("genuine", [True, False])
def test_farewell_counts_only_from_the_node_that_leaves(genuine, monkeypatch):
    # Python cannot copy an itertools.count, which the machine uses.
    monkeypatch.setitem(copyreg.dispatch_table, count, lambda numbers: (count, (next(numbers),)))

    async def scenario(sim):
        a = await member(sim, "a", membership=Membership(local()))
        b = await member(sim, "b", membership=(leaving := Membership(local())))
        await sim.sleep(3)
        packet = deepcopy(leaving.machine).handle(Leave(), sim.now())[0].packet
        await a.add(events := PeerEvents())
        async with sender(sim, b, genuine) as node:
            await node.publish(encode(packet), topic="a")
        assert ((PEER_EVENT_KIND_LEFT, "b") in events.seen) == genuine

    Simulation().run(scenario)


@pytest.mark.parametrize("genuine", [True, False])
async def test_audit_log_records_only_the_faults_of_its_own_node(genuine, tmp_path):
    ledger = Ledger(Folder(tmp_path), Ed25519("example.org/log"), witnesses={})
    a, other = (Node("memory://log", realm="city", name=name, guard=guard(name, "*", clock=time.time)) for name in "ab")
    async with a, other:
        await a.add(ledger)
        other.bus.epoch = a.epoch
        await (a if genuine else other).publish(Fault(kind=LYING, agent="shop"), topic="a")
        other.bus.end_turn()
        await a.publish(last := Fault(kind=LYING, agent="last"), topic="a")
        payloads = []
        while last.SerializeToString() not in payloads:
            await asyncio.sleep(0)
            await ledger.log.seal()
            payloads = [read_record(each).payload for each in await ledger.log.sealed_records()]
        assert any(b"shop" in (each or b"") for each in payloads) == genuine


def test_own_node_is_recognized_while_its_key_rotates():
    seen = []

    class Listener(Agent):
        @on(Fault)
        async def note(self, fault, ctx):
            seen.append((ctx.sender_epoch == ctx.epoch, is_from_own_node(ctx)))

    async def scenario(sim):
        a = await member(sim, "a", listener=Listener())
        await a.publish(Fault())
        a.bus.guard.renew(enrolled("a", "*", now_s=1.8e9, pair=pair_of("new")), pair_of("new"))
        for genuine in (True, False):
            async with sender(sim, a, genuine) as node:
                await node.publish(Fault())

    Simulation().run(scenario)
    assert seen == [(True, True), (True, True), (True, False)]
