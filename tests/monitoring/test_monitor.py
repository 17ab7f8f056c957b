"""The metrics and health checks of `Monitor`."""

import asyncio
import re

import pytest
from google.protobuf.wrappers_pb2 import BoolValue, StringValue
from prometheus_client.parser import text_string_to_metric_families

from agentbus import Agent, Node, on, on_start, rpc
from agentbus.errors import ConfigurationError
from agentbus.monitoring import Monitor
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import agentbus, line_with, running
from tests.monitoring.shop import Assistant, Clerk, Library, Packer, chat, get


async def scrape(monitor):
    status, text = await get(monitor.url, "/metrics")
    assert status == 200
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


def value(samples, name, **labels):
    (found,) = [each for each in samples if each.name == f"agentbus_{name}" and each.labels.items() >= labels.items()]
    return found.value


class Listener(Agent):
    named_after_node = True

    @on(BoolValue)
    async def hear(self, event, ctx):
        pass


async def test_metrics_have_the_counters_and_no_ids(url):
    monitor = Monitor(port=0)
    async with Node(url, agents=[Library(), Assistant(), Packer(), Listener(), monitor]) as node:
        await chat(node, "broken", session="session-of-anna")
        for _ in range(5):
            await node.publish(BoolValue())
        await until(lambda: node.agent_statistics(node.name).behaviors["hear"].handled == 5)
        await until(lambda: node.agent_statistics("assistant").behaviors["chat"].busy_s)
        samples = await scrape(monitor)
        assert (await get(monitor.url, "/metrics", host="rebound.example"))[0] == 421
    assert value(samples, "messages_total", behavior="chat", outcome="handled") == 1
    assert value(samples, "handler_duration_seconds_count", behavior="chat") == 1
    assert value(samples, "handler_duration_seconds_count", agent="listener") == 5
    assert value(samples, "tool_failures_total", agent="library", tool="lookup") == 1
    assert value(samples, "model_tokens_total", direction="input") == 2000
    assert value(samples, "model_cents_total") == pytest.approx(0.7)
    assert value(samples, "durable_waiting_events", durable="packer") == 0
    assert value(samples, "node_connected") == 1
    assert node.name not in repr(samples)
    assert "session-of-anna" not in repr(samples)


async def test_skipped_repetitions_are_counted_for_the_agent_and_the_node(url):
    class Repeater(Agent):
        @on_start
        async def announce(self, ctx):
            for _ in range(3):
                await ctx.publish(BoolValue(), durable=True, id="7")

    monitor = Monitor(port=0)
    async with Node(url, agents=[Repeater(), monitor]) as node:
        await node.publish(BoolValue(), durable=True, id="7")
        samples = await scrape(monitor)
    assert value(samples, "skipped_repetitions_total", agent="repeater") == 2
    assert value(samples, "node_skipped_repetitions_total") == 3


@pytest.mark.slow
async def test_more_than_200_agents_are_summed_by_class_and_the_sums_never_fall(url):
    monitor = Monitor(port=0)
    async with Node(url, agents={f"clerk-{number}": Clerk() for number in range(200)}) as node:
        await node.add(monitor)
        for name in ("clerk-0", "clerk-1"):
            await node.request(StringValue(), StringValue, to=name)
        assert value(await scrape(monitor), "messages_total", agent="clerk-1", outcome="handled") == 1
        await node.add(Clerk(), name="one-more")
        await node.add(Clerk(), name="two-more")
        await node.remove("clerk-0")
        samples = await scrape(monitor)
    assert value(samples, "messages_total", agent="*", agent_class="Clerk", outcome="handled") == 2
    assert value(samples, "handler_duration_seconds_count") == 2
    assert value(samples, "agents", state="running") == 201


async def test_readiness_fails_during_start_outage_and_drain_while_health_stays_good(tmp_path):
    started, entered, finished = asyncio.Event(), asyncio.Event(), asyncio.Event()

    class Slow(Agent):
        @on_start
        async def load(self, ctx):
            await started.wait()

        @rpc(StringValue, StringValue)
        async def work(self, order, ctx):
            entered.set()
            await finished.wait()
            return order

    async def checks():
        assert await get(monitor.url, "/healthz") == (200, "ok\n")
        assert await scrape(monitor)
        return await get(monitor.url, "/readyz")

    server, monitor = NatsServer(tmp_path).start(), Monitor(port=0)
    node = Node(server.url, agents=[Slow(), monitor], drain_s=60.0)
    try:
        starting = asyncio.create_task(node.start())
        await until(lambda: monitor.url)
        assert await checks() == (503, "the node is starting\n")
        started.set()
        await starting
        assert await checks() == (200, "ok\n")
        server.kill()
        await until(lambda: not node.transport.connected)
        assert await checks() == (503, "the broker is not reachable\n")
        server.start()
        await until(lambda: node.transport.connected)
        await node.send(StringValue(), to="slow")
        await entered.wait()
        stopping = asyncio.create_task(node.stop())
        assert await checks() == (503, "the node is stopping\n")
        finished.set()
        await stopping
    finally:
        finished.set()
        await node.stop()
        server.kill()


async def test_bad_addresses_are_refused(url):
    with pytest.raises(ConfigurationError, match="port='9464' is invalid"):
        Monitor(port="9464")
    first = Monitor(port=0)
    async with Node(url, agents=[first]):
        with pytest.raises(ConfigurationError, match="cannot listen"):
            await Node(url, agents=[Monitor(port=int(first.url.rpartition(":")[2]))]).start()
    refused = await agentbus("run", "agentbus:Agent", "--monitor", "localhost")
    assert refused.status == 2
    assert "[HOST:]PORT" in refused.err


async def test_run_serves_metrics_with_the_option_monitor():
    words = ("run", "tests.monitoring.shop:Clerk", "--url", "memory://", "--monitor", "127.0.0.1:0")
    async with running(*words) as process:
        address = re.search(r"http://[\d.:]+", await line_with(process.stderr, "monitor listening"))[0]
        await line_with(process.stderr, "node started")
        assert 'agent="clerk"' in (await get(address, "/metrics"))[1]
