"""Standings govern awards, and the replies of quarantined agents are discarded."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping

import pytest

from agentbus import Agent, Node, PeerId, second_price
from agentbus.bidding._job_records import WINDOW_S, JobRecords
from agentbus.errors import HandlerFailed, NoBids, Refused
from agentbus.faults import LYING, SLOW, Fault
from agentbus.healing import Healer, HealingConfig
from agentbus.membership import Membership, lan
from agentbus.testing import Simulation

from .cabs import Cab, Ride, Sleeper, Tour, Trip


async def fleet(sim: Simulation, agents: Mapping[str, Agent], name: str = "") -> dict[str, Node]:
    """Start a node for each agent, and the nodes `buyer` and `spare`. All of them ignore requests to restart."""
    nodes: dict[str, Node] = {}
    for node in (*agents, "buyer", "spare"):
        healer = Healer(config=HealingConfig.lan(faulty=1), on_restart=lambda _agent, _why: None)
        own = {name or node: agents[node]} if node in agents else {}
        nodes[node] = await sim.node(node, agents={"membership": Membership(lan()), "healer": healer, **own})
    await sim.sleep(3.0)
    return nodes


async def convict(sim: Simulation, kind: str, node: Node, at: Iterable[Node], name: str = "") -> None:
    """Report a fault to some nodes. The other nodes do not believe the word of a single node."""
    fault = Fault(kind=kind, agent=name or node.name, node=node.name, epoch=node.epoch, witnesses=["buyer", "spare"])
    for each in at:
        await each.publish(fault, topic=each.name)
    await sim.sleep(0.2)


def decisions(node: Node, job: str) -> list[tuple[str, object]]:
    return [(entry.what, entry.facts.get("reason")) for entry in node.bus.shared(JobRecords).decisions.of(job)]


def test_a_quarantined_bid_is_discarded_sets_no_price_and_is_not_awaited() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = await fleet(sim, {"anna": Cab(1.0), "cheat": Cab(2.0), "bert": Cab(3.0)})
        buyer = nodes["buyer"]
        await convict(sim, LYING, nodes["cheat"], [buyer])
        sim.link("bert", delay_s=(0.01, 0.01))
        deal = await buyer.negotiate(Ride(), Trip, award=second_price())
        assert (deal.winners[0].price, type(deal.refusals["cheat"])) == (3.0, Refused)
        assert ("discarded", "it is quarantined") in decisions(buyer, deal.job)
        sim.freeze("cheat")
        began_s = sim.now()
        await buyer.delegate(Ride(), Trip)
        assert sim.now() - began_s < WINDOW_S / 2
        sim.thaw("cheat")

    Simulation(1).run(scenario)


def test_a_quarantine_during_bidding_discards_a_bid_that_has_arrived() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = await fleet(sim, {"cheat": Cab(1.0), "anna": Cab(2.0), "clerk": Sleeper(0.0)})
        job = asyncio.create_task(nodes["buyer"].negotiate(Ride(), Trip))  # it waits for the clerk, which does not bid
        await sim.sleep(0.1)
        await convict(sim, LYING, nodes["cheat"], [nodes["buyer"]])
        deal = await job
        assert (deal.result.node, list(deal.refusals), deal.failures) == ("anna", ["cheat"], {})

    Simulation(1).run(scenario)


def test_a_bidder_that_knows_of_its_quarantine_refuses_a_buyer_without_a_healer() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = await fleet(sim, {"cheat": Cab(1.0)})
        await convict(sim, LYING, nodes["cheat"], nodes.values())
        with pytest.raises(NoBids, match="cheat: it is quarantined"):
            await (await sim.node("stranger")).delegate(Ride(), Trip)

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("takes_s", [0.3, 20.0])
def test_a_winner_that_is_quarantined_at_work_is_replaced(takes_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        nodes = await fleet(sim, {"cheat": Cab(1.0, log), "anna": Cab(2.0, log)})
        job = asyncio.create_task(nodes["buyer"].negotiate(Ride(takes_s=takes_s), Trip, deadline_s=100.0))
        await sim.until(lambda: log)
        await convict(sim, LYING, nodes["cheat"], [nodes["buyer"]])
        await sim.until(lambda: "start anna" in log, timeout_s=1.0)
        deal = await job
        assert (deal.result.node, "quarantined" in str(deal.failures["cheat"])) == ("anna", True)
        assert ("cancel cheat" in log) == (takes_s > 1)
        assert ("discarded", "it was quarantined before it finished the job") in decisions(nodes["buyer"], deal.job)

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_a_copy_on_probation_gets_its_share_and_every_award_arrives() -> None:
    async def scenario(sim: Simulation) -> list[str]:
        nodes = await fleet(sim, {"slow": Cab(1.0), "anna": Cab(2.0)}, "taxi")
        buyer = nodes["buyer"]
        await convict(sim, SLOW, nodes["slow"], [buyer, nodes["slow"]], "taxi")
        for node in (buyer, nodes["slow"]):
            assert 0 < node.bus.standings.weight(PeerId("taxi", nodes["slow"].epoch)) <= 0.25
        won: list[str] = []
        for _ in range(100):
            deal = await buyer.negotiate(Ride(), Trip)
            assert deal.failures == {}
            assert ("ranked last" in dict(decisions(buyer, deal.job))) == (deal.result.node == "anna")
            won.append(deal.result.node)
            await sim.sleep(0.02)
        for _ in range(10):
            assert (await buyer.delegate(Ride(), Trip, value=1.5)).node == "slow", "it is the last resort"
            await sim.sleep(0.1)
        return won

    won = Simulation(1).run(scenario)
    assert 5 <= Counter(won)["slow"] <= 40
    assert Simulation(1).run(scenario) == won


def test_a_quarantined_reply_fails_a_request_and_a_stream_at_once() -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        nodes = await fleet(sim, {"cheat": Cab(1.0, log)})
        buyer = nodes["buyer"]
        await nodes["cheat"].add(Cab(1.0), name="anna")
        await convict(sim, LYING, nodes["cheat"], [buyer])
        began_s = sim.now()
        both = (buyer.request(Ride(), Trip, to=name) for name in ("cheat", "anna") * 2)  # the replies share frames
        outcomes = await asyncio.gather(*both, return_exceptions=True)
        assert [type(outcome) for outcome in outcomes] == [HandlerFailed, Trip] * 2
        assert outcomes[0].error_type == "Quarantined"
        with pytest.raises(HandlerFailed, match="'cheat' is quarantined"):
            async with buyer.stream(Tour(stops=1000), Trip, to="cheat") as answer:
                await anext(aiter(answer))
        assert sim.now() - began_s < 0.1
        await sim.until(lambda: "cancel cheat" in log, timeout_s=1.0)

    Simulation(1).run(scenario)


def test_a_quarantined_reply_does_not_count_in_a_gather() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes = await fleet(sim, {"cheat": Sleeper(0.0), "anna": Sleeper(2.0)})
        buyer = nodes["buyer"]
        await convict(sim, LYING, nodes["cheat"], [buyer])
        for options in ({"at_most": 1}, {"to": ["cheat", "anna"]}):
            began_s = sim.now()
            replies = await buyer.gather(Ride(), Trip, timeout_s=10.0, **options)
            assert ([reply.sender for reply in replies], list(replies.failures)) == (["anna"], ["cheat"])
            assert sim.now() - began_s < 3.0

    Simulation(1).run(scenario)
