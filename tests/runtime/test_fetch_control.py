"""A durable worker fetches only the events that it can start soon, and returns them if its handler turns slow."""

import asyncio
import json
from collections import Counter
from dataclasses import asdict
from typing import NamedTuple

import pytest

from agentbus import Agent, Message, Node, on
from agentbus.testing import Cluster, Simulation
from agentbus.transport import ConsumerSpec, StreamSpec
from agentbus.transports._demand import Demand, with_demand
from agentbus.transports.memory import MemoryBroker, MemoryTransport
from harness.waiting import poll_until

from .test_running_handlers import reports

HANGS = 3000.0


class Clip(Message, package="fetch_control"):
    number: int = 0
    work_s: float = 0.0


class Click(Message, package="fetch_control"):
    pass


class Run(NamedTuple):
    node: str
    number: int
    attempt: int


class Only(Agent):
    singleton = True


def encoder(done, base=Agent, **options):
    class Encoder(base):
        @on(Clip, durable="encode", **options)
        async def encode(self, clip, ctx):
            await asyncio.sleep(clip.work_s)
            done.append(Run(ctx.node, clip.number, ctx.delivery.attempt))

    return Encoder()


async def publish(node, durations_s):
    clips = [Clip(number=number, work_s=work_s) for number, work_s in enumerate(durations_s)]
    await asyncio.gather(*(node.publish(clip, durable=True) for clip in clips))


def queued(node):
    return node.agent_statistics("encoder").queued


def received(node):
    return node.agent_statistics("encoder").behaviors["encode"].received


@pytest.mark.parametrize(("work_s", "concurrency", "waiting"), [(2.0, 1, 0), (2.0, 4, 0), (0.1, 1, 2), (0.06, 2, 8)])
def test_worker_holds_a_quarter_second_of_work(work_s, concurrency, waiting):
    async def scenario(sim):
        done = []
        node = await sim.node("a", agents=[encoder(done, concurrency=concurrency)])
        await publish(node, [work_s] * 50)
        await sim.sleep(8.5 * work_s)
        assert (len(done), queued(node)) == (8 * concurrency, waiting)

    Simulation().run(scenario)


def test_singleton_fetches_all_events():
    async def scenario(sim):
        node = await sim.node("a", agents=[encoder([], Only)])
        await publish(node, [HANGS] * 10)
        await sim.until(lambda: queued(node) == 9)

    Simulation().run(scenario)


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize(("quick", "options"), [(0, {}), (4, {}), (4, {"max_deliver": 1})])
def test_added_workers_share_a_backlog_without_using_attempts(quick, options, signed):
    async def scenario(sim):
        done = []
        await publish(await sim.node("a", agents=[encoder(done, **options)]), [0.0] * quick + [2.0] * 15)
        await sim.sleep(0.5)
        for name in "bc":
            await sim.node(name, agents=[encoder(done, **options)])
        await sim.sleep(11.5)
        assert sorted(run.number for run in done) == list(range(quick + 15))
        assert {run.attempt for run in done} == {1}

    Simulation(signed=signed).run(scenario)


def test_lone_worker_keeps_its_events_and_their_order():
    async def scenario(sim):
        done = []
        node = await sim.node("a", agents=[encoder(done)])
        await publish(node, [0.0, 0.0, 12.0, 0.0, 1.0] * 3)
        await sim.sleep(40)
        assert [run.number for run in done] == list(range(15))
        assert received(node) == 15

    Simulation().run(scenario)


def test_events_leave_a_hung_worker_later_while_the_others_have_a_backlog():
    async def scenario(sim):
        node = await sim.node("a", agents=[encoder([], mailbox=6)])
        await publish(node, [0.0, HANGS] + [1.0] * 40)
        await sim.sleep(0.1)
        await sim.node("b", agents=[encoder([])])
        await sim.sleep(8)
        assert queued(node) == 5
        await sim.sleep(4)
        assert queued(node) == 0

    Simulation().run(scenario)


def test_returned_events_count_as_waiting_until_they_are_handled():
    async def scenario(sim):
        node = await sim.node("a", agents=[encoder([])])
        await publish(node, [0.0, HANGS, 10.0] + [0.0] * 7)
        await sim.sleep(0.1)
        await sim.node("b", agents=[encoder([])])
        for waiting in (7, 0):
            await sim.sleep(8)
            assert (queued(node), node.agent_statistics("encoder").durables["encode"].waiting) == (0, waiting)

    Simulation().run(scenario)


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("work_s", [0.1, 2.0])
def test_distant_worker_does_not_wait_for_the_line(work_s, signed):
    async def scenario(sim):
        done = []
        sim.link(delay_s=(0.4, 0.4))
        await publish(await sim.node("a", agents=[encoder(done)]), [work_s] * 40)
        await sim.until(lambda: len(done) >= 10, every_s=work_s / 2)
        await sim.sleep(30.5 * work_s)
        assert len(done) == 40

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("lost", ["delivery", "acknowledgement"])
def test_lost_message_does_not_block_the_only_slot(lost):
    async def scenario(sim):
        done = []
        shop = await sim.node("shop")
        await sim.node("a", agents=[encoder(done)])
        if lost == "delivery":
            sim.link("a", loss=1.0)
        await publish(shop, [1.0])
        await sim.sleep(0.5)
        sim.link("a", loss=1.0)
        await sim.sleep(1)
        sim.link("a")
        await shop.publish(Clip(number=7), durable=True)
        await sim.until(lambda: Run("a", 7, 1) in done, timeout_s=1)

    Simulation().run(scenario)


def test_unreadable_events_are_not_fetched_one_by_one():
    async def scenario(sim):
        shop = await sim.node("shop")
        await shop.publish(Click(), durable=True)
        for number in range(30):
            await shop.transport.store("default.log.fetch_control-Clip", b"\x00\xff", message_id=str(number))
        sim.link(delay_s=(0.1, 0.1))
        node = await sim.node("a", agents=[encoder([])])
        await sim.until(lambda: received(node) == 30, timeout_s=1)

    Simulation().run(scenario)


def test_handler_that_blocks_events_at_the_broker_is_reported_early():
    async def scenario(sim):
        node = await sim.node("a", agents=[encoder([])])
        found = reports(node)
        await publish(node, [HANGS] * 2)
        await sim.until(lambda: found, timeout_s=60, every_s=1)

    Simulation().run(scenario)


async def test_custom_transport_gets_only_plain_fields_and_fetches_up_to_their_limit():
    class Custom(MemoryTransport):
        async def consume(self, spec, receiver, **options):
            return await super().consume(ConsumerSpec(**json.loads(json.dumps(asdict(spec)))), receiver, **options)

    async with Node(transport=Custom(MemoryBroker()), agents=[encoder([])], drain_s=0.01) as node:
        await publish(node, [HANGS] * 10)
        await poll_until(lambda: queued(node) == 9)


@pytest.mark.slow
@pytest.mark.parametrize("quick", [0, 3])
async def test_events_pass_a_hung_worker_on_nats(quick):
    done = []
    async with Cluster(1) as server, Node(server.url, name="a", agents=[encoder(done)], drain_s=0.01) as hung:
        await publish(hung, [0.0] * quick + [HANGS] + [0.0] * 20)
        await poll_until(lambda: len(done) == quick and received(hung) > quick and bool(queued(hung)) == bool(quick))
        async with Node(server.url, name="b", agents=[encoder(done)]):
            await poll_until(lambda: len(done) == quick + 20)
        assert Counter((run.node, run.attempt) for run in done[quick:]) == {("b", 1): 20}
        assert received(hung) <= (quick + 21 if quick else 1)  # No returned event has come back.


@pytest.mark.slow
async def test_nats_follows_a_rising_demand_and_counts_a_repeated_delivery_once():
    jobs, demand = [], Demand(1)
    spec = ConsumerSpec(stream="clips", name="encode", filters=("clips",), ack_wait_s=HANGS)
    async with Cluster(1) as server, Node(server.url) as node:
        transport = node.transport
        await transport.ensure_stream(StreamSpec(name="clips", subjects=("clips",)))
        await transport.store("clips", b"", message_id="first")
        await transport.consume(with_demand(spec, demand), jobs.append)
        await poll_until(lambda: jobs)
        transport.redeliver(jobs[0].address)
        demand.limit = 2
        demand.pull()
        await poll_until(lambda: len(jobs) == 2)
        demand.limit = 1
        demand.cancel_pulls()
        jobs[0].ack()
        await transport.flush()
        await transport.store("clips", b"", message_id="second")
        await poll_until(lambda: len(jobs) == 3)
        assert [job.sequence for job in jobs] == [1, 1, 2]
