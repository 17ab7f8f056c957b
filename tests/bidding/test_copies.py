"""Jobs among agents that have the same name on several nodes, and buyers that wait for a working winner."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from math import inf
from pathlib import Path

import pytest

from agentbus import Node, PeerId, lowest_bid, second_price
from agentbus.awards import AwardRule, Bid, best, lowest_bids
from agentbus.bidding._codec import PROPOSAL, Proposal
from agentbus.bidding._job_records import WINDOW_S, JobRecords
from agentbus.deals import Winner
from agentbus.errors import DeadlineExceeded, NoBids, NoResponders, SchemaMismatch
from agentbus.membership import Membership, local
from agentbus.messaging._encoding._serialization import PLAIN, Frame, decode_frame, encode_frame
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from tests.wire import DEFAULT, wire

from .cabs import Cab, Ride, Tour, Trip


async def taxis(sim: Simulation, costs: Sequence[float], log: list[str] | None = None) -> list[Node]:
    """Start the nodes n0, n1 and so on, each with an agent named `taxi`."""
    return [await sim.node(f"n{number}", agents={"taxi": Cab(cost, log)}) for number, cost in enumerate(costs)]


@pytest.mark.parametrize("seed", range(3))
def test_copies_all_compete_and_the_award_reaches_the_best_one(seed: int) -> None:
    async def scenario(sim: Simulation) -> None:
        nodes, buyer = await taxis(sim, [3.0, 1.0, 2.0, 9.0]), await sim.node("buyer")
        sim.link(delay_s=(0.001, 0.02))
        for _ in range(10):
            deal = await buyer.negotiate(Ride(), Trip, award=second_price(), value=5.0)
            (winner,) = deal.winners
            assert (winner.agent, winner.by, winner.price, deal.result.node) == ("taxi", "taxi", 2.0, "n1")
            assert winner.peer == PeerId("taxi", nodes[1].epoch)
            assert (deal.bidders, list(deal.refusals), deal.failures) == (4, ["taxi"], {})
        assert sim.now() < WINDOW_S + 1.0
        assert next(buyer.bus.shared(JobRecords).decisions.of(deal.job)).facts["to"] == "taxi"

    Simulation(seed).run(scenario)


def test_copies_have_plain_names_in_award_rules_and_errors() -> None:
    class Copying(AwardRule):
        def rank(self, bids: Sequence[Bid], value: float | None):
            return AwardRule.rank(self, [Bid(*bid) for bid in bids], value)

    async def scenario(sim: Simulation) -> None:
        await taxis(sim, [1.0, 1.0, 2.0])
        buyer = await sim.node("buyer")
        assert (await buyer.delegate(Ride(), Trip, award=best(lambda bid: {"taxi": bid.bid}[bid.bidder]))).node == "n2"
        deal = await buyer.negotiate(Ride(), Trip, award=lowest_bids(2))
        assert {winner.result.node for winner in deal.winners} == {"n0", "n1"}
        assert (await buyer.negotiate(Ride(), Trip, award=Copying(score=lambda _: 1.0))).winners[0].agent == "taxi"
        with pytest.raises(NoBids, match=r"no bid: taxi: .* score of 'taxi'") as failure:
            await buyer.delegate(Ride(), Trip, award=best(lambda _: inf))
        assert list(failure.value.refusals) == ["taxi"]
        with pytest.raises(DeadlineExceeded, match="'taxi' had the job"):
            await buyer.delegate(Ride(takes_s=9.0), Trip, patience_s=inf)

    Simulation(1).run(scenario)


def test_copies_in_the_peer_view_are_awaited_for_the_first_job() -> None:
    async def scenario(sim: Simulation) -> None:
        buyer = await sim.node("buyer", agents=[Membership(local())])
        for name, cost in (("far", 1.0), ("near", 2.0)):
            await sim.node(name, agents={"taxi": Cab(cost), "membership": Membership(local())})
        await sim.sleep(3.0)
        sim.link("far", delay_s=(0.02, 0.02))
        began_s = sim.now()
        assert (await buyer.delegate(Ride(), Trip)).node == "far"
        assert sim.now() - began_s < WINDOW_S

    Simulation(1).run(scenario)


def test_copies_stream_results_and_only_the_winner_is_cancelled() -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        await taxis(sim, [2.0, 1.0, 3.0], log)
        buyer = await sim.node("buyer")
        for _ in range(5):
            async with buyer.stream(Tour(stops=100), Trip, award=lowest_bid()) as answer:
                assert [part.node async for part in answer] == ["n1"] * 100
            job = asyncio.create_task(buyer.delegate(Ride(takes_s=9.0), Trip))
            await sim.until(lambda: log, every_s=0.001)
            job.cancel()
            await sim.sleep(0.01)  # before the first heartbeat, so only the cancellation can have arrived
            assert log == ["start n1", "cancel n1"]
            log.clear()

    Simulation(1).run(scenario)


def test_a_copy_that_dies_before_its_first_heartbeat_is_replaced_although_its_name_lives() -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        await taxis(sim, [1.0, 2.0], log)
        buyer = await sim.node("buyer")
        job = asyncio.create_task(buyer.negotiate(Ride(takes_s=1.0), Trip, deadline_s=600.0))
        await sim.until(lambda: log, every_s=0.001)
        sim.crash("n0")
        deal = await job
        assert (deal.result.node, list(deal.failures)) == ("n1", ["taxi"])
        assert sim.now() < 6.0

    Simulation(1).run(scenario)


def test_an_award_to_an_agent_that_was_removed_is_refused_at_once() -> None:
    async def scenario(sim: Simulation) -> None:
        nodes, buyer = await taxis(sim, [1.0, 2.0]), await sim.node("buyer")
        job = asyncio.create_task(buyer.negotiate(Ride(), Trip))
        await sim.sleep(0.1)
        await nodes[0].remove("taxi")
        deal = await job
        assert (deal.result.node, type(deal.failures["taxi"])) == ("n1", NoResponders)
        assert sim.now() < 1.0

    Simulation(1).run(scenario)


def test_a_job_moves_from_a_busy_copy_to_another_copy_and_each_long_job_starts_once() -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        epochs = {node.name: node.epoch for node in await taxis(sim, [1.0, 1.2, 1.4], log)}
        buyer = await sim.node("buyer")
        jobs = (buyer.negotiate(Ride(takes_s=12.0), Trip, deadline_s=16.0, patience_s=inf) for _ in range(2))
        deals = await asyncio.gather(*jobs)
        assert sorted(deal.result.node for deal in deals) == ["n0", "n1"]
        assert log == ["start n0", "start n1"]
        assert all(deal.winners[0].peer.epoch == epochs[deal.result.node] for deal in deals)

    Simulation(1).run(scenario)


def test_a_winner_is_constructed_and_compared_without_its_peer() -> None:
    fields = {"agent": "a", "by": "a", "bid": 1.0, "price": 1.0, "payment": 1.0, "result": Trip()}
    assert Winner(**fields) == Winner(**fields, peer=PeerId("a", 7))


@pytest.mark.parametrize(("patience_s", "starts"), [(None, 1), (inf, 1), (2.5, 2)])
def test_patience_decides_whether_a_long_job_starts_twice(patience_s: float | None, starts: int) -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        await taxis(sim, [1.0, 2.0], log)
        buyer = await sim.node("buyer")
        assert (await buyer.delegate(Ride(takes_s=4.0), Trip, patience_s=patience_s)).node == "n0"
        assert sum(line.startswith("start") for line in log) == starts

    Simulation(1).run(scenario)


@pytest.mark.parametrize("after_s", [0.0, 5.0])
@pytest.mark.parametrize(("fault", "within_s"), [("crash", 4.0), ("freeze", 31.0)])
def test_silent_winner_is_replaced_while_its_copies_keep_bidding(fault: str, within_s: float, after_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        await taxis(sim, [1.0, 2.0], log)
        buyer = await sim.node("buyer")
        job = asyncio.create_task(buyer.delegate(Ride(takes_s=20.0), Trip, deadline_s=600.0))
        await sim.until(lambda: log, every_s=0.001)
        await sim.sleep(after_s)
        getattr(sim, fault)("n0")
        began_s = sim.now()
        while "start n1" not in log:
            assert sim.now() - began_s < within_s
            with pytest.raises(NoBids):
                await buyer.delegate(Ride(), Trip, value=0.5, bid_window_s=0.1)
            await sim.sleep(0.1)
        assert (await job).node == "n1"
        if fault == "freeze":
            sim.thaw("n0")

    Simulation(1).run(scenario)


def test_endless_patience_does_not_count_the_time_in_which_the_buyer_is_disconnected() -> None:
    async def scenario(sim: Simulation) -> None:
        log: list[str] = []
        await taxis(sim, [1.0, 2.0], log)
        buyer = await sim.node("buyer")
        job = asyncio.create_task(buyer.delegate(Ride(takes_s=20.0), Trip, deadline_s=60.0, patience_s=inf))
        await sim.sleep(2.0)
        sim.crash("broker")
        await sim.sleep(8.0)
        await sim.restart("broker")
        assert (await job).node == "n0"
        assert log == ["start n0"]

    Simulation(1).run(scenario)


@pytest.mark.slow
async def test_a_foreign_bidder_gets_its_award_only_if_it_names_a_valid_node(tmp_path: Path) -> None:
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        async with Node(server.url) as buyer, wire(server.url) as foreign:

            def send(source: str, epoch: int, kind: str, payload: bytes, body: bytes, reply: str) -> None:
                frame = Frame(kind, source, epoch, 1, 1, 0, [payload], [], [], [decode_frame(body[2:]).sequence])
                foreign.transport.send(reply.rsplit("_", 2)[0], PLAIN + encode_frame(frame))

            def bid(_subject: str, body: bytes, reply: str, _headers: object) -> None:
                send("odd", 5, PROPOSAL, Proposal(bid=0.5, node="a.>").SerializeToString(), body, reply)
                send("vague", 6, PROPOSAL, Proposal(bid=0.7).SerializeToString(), body, reply)
                send("taxi", 7, PROPOSAL, Proposal(bid=1.0, node="rank").SerializeToString(), body, reply)

            def drive(_subject: str, body: bytes, reply: str, _headers: object) -> None:
                send("taxi", 7, "cabs.Trip", Trip(node="rank").SerializeToString(), body, reply)

            foreign.transport.subscribe(DEFAULT.call("cabs.Ride"), bid)
            foreign.transport.subscribe("default.in.rank.7", drive)
            await foreign.flush()
            deal = await buyer.negotiate(Ride(), Trip)
            assert deal.winners[0].peer == PeerId("taxi", 7)
            assert isinstance(deal.failures["odd"], SchemaMismatch)
            assert isinstance(deal.failures["vague"], SchemaMismatch)
    finally:
        server.stop(kill=True)
