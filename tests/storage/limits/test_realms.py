"""Limits on real servers, with identities, in the metrics, and under generated faults."""

import asyncio

import pytest

from agentbus import Agent, Node
from agentbus._turns._limits._codec import LimitGrants, LimitReport
from agentbus.errors import StorageFailed
from agentbus.middleware import limit
from agentbus.monitoring import Monitor
from agentbus.testing import Simulation, explore
from harness.nats_server import NatsServer
from harness.realm_servers import World
from harness.waiting import until
from tests.monitoring.dashboard.test_entities import opened, view
from tests.monitoring.test_monitor import scrape, value

from .fleet import Lookup, Service, ask, handlers, start
from .test_work import limited_turns


@pytest.mark.slow
async def test_a_server_without_jetstream_gets_a_clear_error(tmp_path):
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        with pytest.raises(StorageFailed, match=r"the limit 'api' covers all copies of the agent 'api'.*JetStream"):
            async with Node(server.url, agents={"api": handlers(Service(), limit(1))()}):
                pass
    finally:
        server.stop()


@pytest.mark.slow
async def test_members_of_a_realm_share_a_limit_with_their_usual_permissions(tmp_path):
    service, world = Service(), World(tmp_path)
    kind = limited_turns(service, "step", limit(2, running=1), concurrency=1)
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("one", {"api": kind()}, names=("api",)),
            world.node("two", {"api": kind()}, names=("api",)),
            world.node("client", {}, names=()) as client,
        ):
            await asyncio.gather(*(ask(client, seconds=0.01) for _ in range(6)))
    finally:
        world.stop()
    assert (len(service.starts), service.most_running) == (6, 1)
    assert service.peak() <= 2


def test_only_the_agent_itself_can_grant_or_pause():
    async def scenario(sim):
        service = Service()
        node = await sim.node("a", agents={"api": handlers(service, limit(1, period_s=10))()})
        stranger = await sim.node("stranger", agents={"other": Agent()})
        await ask(node)
        waiting = ask(node)
        await sim.sleep(1)
        holder, port = node.cells["api"].limits.holders["api"], stranger.cells["other"].port
        address = {"limit": "api", "term": holder.election.term, "number": 1 << 60}
        port.notify(node.bus.inbox, LimitGrants(granted=holder._tickets, **address), list)
        port.notify(node.bus.inbox, LimitReport(is_full=True, pause_s=100, **address), list)
        await waiting
        assert round(service.starts[1]) == 10

    Simulation(signed=True).run(scenario)


@pytest.mark.slow
async def test_the_metrics_and_the_dashboard_show_what_waits(tmp_path):
    server, monitor = NatsServer(tmp_path).start(), Monitor(port=0)
    kind = limited_turns(Service(), "step", limit(1, period_s=3600), concurrency=1)
    try:
        async with (
            Node(server.url, realm="shop", agents={"api": kind(), "monitor": monitor}) as node,
            opened(tmp_path, server.url) as page,
        ):
            for name in "abc":
                await node.submit(kind.ask, Lookup(), to="api", id=name)
            rows = [{"name": "api", "waiting": 2, "running": 0, "started": 1, "paused": 0}]
            await until(lambda: len(node.cells["api"].limits.parked._turns) == 2)
            await view(page, "agent?name=api", lambda found: found["limits"] == rows)
            samples = await scrape(monitor)
    finally:
        server.stop()
    assert value(samples, "limit_waiting_calls", agent="api", limit="api") == 2
    assert value(samples, "limit_started_calls_total", limit="api") == 1


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("place", ["step", "middleware"])
def test_generated_faults_lose_no_turn_and_cause_no_excess(place):
    async def scenario(sim):
        service = Service()
        kind = limited_turns(service, place, limit(2, period_s=4, running=2), concurrency=2)
        web = await start(sim, kind, "ab")
        for number in range(8):
            await web.submit(kind.ask, Lookup(text=str(number), seconds=0.5), to="api", id=str(number))
        async with sim.chaos(settle_s=60):
            await sim.sleep(12)
        assert set(service.finished) == set("01234567")
        assert place == "middleware" or service.peak(4) <= 2  # The step starts later than its method.

    explore(scenario, runs=6)
