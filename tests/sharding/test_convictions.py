"""The conviction of workers that publish wrong results."""

from __future__ import annotations

from dataclasses import replace

import pytest

from agentbus import Agent, Context, Node, PeerId, on_start
from agentbus.detection import Detection, quorum_of
from agentbus.faults import LYING
from agentbus.healing import Healing
from agentbus.membership import Membership, local
from agentbus.testing import Simulation

from .world import CONFIG, JOB, Chain, batches, feed, outcome, plain_loop


class Worker(Chain):
    """Publishes wrong results while `lies` is set."""

    lies = False

    @on_start
    async def remember(self, ctx: Context) -> None:
        self.id = PeerId(ctx.me, ctx.epoch)

    def step(self, state: bytearray, batch: bytes) -> bytes:
        result = super().step(state, batch)
        return b"wrong" if self.lies else result


@pytest.mark.slow
def test_a_liar_that_was_briefly_declared_failed_is_convicted_when_it_returns() -> None:
    async def scenario(sim: Simulation) -> None:
        workers = [Worker(JOB, config=CONFIG) for _ in range(4)]
        detections = [Detection(replace(quorum_of(1), watch=None), reproducers={LYING: each}) for each in workers]
        nodes: list[Node] = []
        for number, (worker, detection) in enumerate(zip(workers, detections, strict=True)):
            agents: dict[str, Agent] = {"membership": Membership(local()), "detection": detection, f"w{number}": worker}
            nodes.append(await sim.node(f"n{number}", agents=agents))
        await sim.sleep(6.0)
        liar, transport = workers[0], nodes[1].transport
        assert liar.held

        # On a busy machine, membership can be faster than the checks. Here, the accusations start late instead.
        liar.lies, inputs = True, batches(8)
        await feed(transport, inputs)
        await sim.sleep(0.5)
        liar.lies = False
        sim.partition({"n0"})
        await sim.until(lambda: all(node.peers.get("w0") is None for node in nodes[1:]))
        for worker, detection in zip(workers, detections, strict=True):
            worker.accuse = detection.accuse
        await sim.sleep(8.0)
        found = await outcome(transport)
        assert found.results() == plain_loop(inputs)
        assert not detections[1].convicted(liar.id)

        sim.heal()
        await sim.until(lambda: detections[1].convicted(liar.id), timeout_s=15.0)
        assert {verdict.agent for verdict in detections[1].verdicts()} == {liar.id}

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_the_switch_undoes_the_work_of_a_liar_without_further_wiring() -> None:
    async def scenario(sim: Simulation) -> None:
        workers = [Worker(JOB, config=CONFIG) for _ in range(4)]
        nodes = [
            await sim.node(f"n{number}", agents={f"w{number}": each}, healing=Healing(reproducers={LYING: each}))
            for number, each in enumerate(workers)
        ]
        await sim.sleep(6.0)
        liar, transport, inputs = workers[0], nodes[1].transport, batches(32)
        assert liar.held
        liar.lies = True
        await feed(transport, inputs)
        await sim.until(lambda: all(peer.id != liar.id for peer in nodes[1].peers.alive()), timeout_s=15.0)
        await sim.sleep(10.0)
        assert (await outcome(transport)).results() == plain_loop(inputs)

    Simulation(1).run(scenario)
