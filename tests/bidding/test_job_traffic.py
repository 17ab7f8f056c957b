"""The frames that jobs take, and the messages that postpone the replacement of a winner."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, Context, Node, cooperative, rpc
from agentbus.agents._handler_context import bus_of
from agentbus.testing import Simulation

from .cabs import Cab, Ride, Tour, Trip


class ReachableCab(Agent):
    """Answers requests while it drives."""

    @cooperative(Ride, Trip)
    async def drive(self, ride: Ride, ctx: Context) -> Trip:
        await asyncio.sleep(ride.takes_s)
        return Trip(node=ctx.node)

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return 1.0

    @rpc(Tour, Trip)
    async def locate(self, tour: Tour, ctx: Context) -> Trip:
        return Trip(node=ctx.node)


@pytest.mark.parametrize(("replies", "replaced"), [(0, True), (2, True), (8, False)])
def test_replies_from_a_winner_postpone_its_replacement(replies: int, replaced: bool) -> None:
    log: list[str] = []

    async def scenario(sim: Simulation) -> None:
        await sim.node("cabs", agents={"near": ReachableCab(), "far": Cab(2.0, log)})
        buyer = await sim.node("buyer")
        await buyer.delegate(Ride(), Trip)
        job = asyncio.create_task(buyer.delegate(Ride(takes_s=2.5), Trip, patience_s=1.0))
        for _ in range(replies):
            await sim.sleep(0.3)
            await buyer.request(Tour(stops=0), Trip, to="near")
        await job

    Simulation(1).run(scenario)
    assert ("start cabs" in log) == replaced


def test_jobs_that_end_together_share_one_frame_of_rejections_and_one_of_new_calls() -> None:
    async def job_after_job(buyer: Node) -> None:
        await buyer.delegate(Ride(), Trip)
        await buyer.delegate(Ride(), Trip)

    class RoomyCab(Agent):
        @cooperative(Ride, Trip, concurrency=8)
        async def drive(self, ride: Ride, ctx: Context) -> Trip:
            bus_of(ctx).hold()  # the results share a frame
            return Trip(node=ctx.node)

        @drive.cost
        def cost(self, ride: Ride) -> float:
            return 0.0

    async def scenario(sim: Simulation) -> None:
        await sim.node("cabs", agents={"near": RoomyCab(), "far": Cab(2.0)})
        buyer = await sim.node("buyer")
        await buyer.delegate(Ride(), Trip)
        buyer.bus.end_turn()
        sent: list[tuple[str, int]] = []
        buyer.bus.hand_sealed_to(lambda subject, frame: sent.append((subject.split(".")[1], len(frame.payloads))))
        await asyncio.gather(*(job_after_job(buyer) for _ in range(8)))
        first_rejection = [kind for kind, _ in sent].index("closed")
        assert sent[first_rejection : first_rejection + 2] == [("closed", 8), ("call", 8)]

    Simulation(1).run(scenario)
