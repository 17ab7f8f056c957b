"""Nodes warn before the log drops waiting events, and report exactly the events that it has dropped."""

from random import Random

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Backoff, Context, Message, Node, StreamLimits, on
from agentbus.entities import Entity
from agentbus.messaging._durable import _durable_stream_monitor
from agentbus.messaging._durable._retention import Reader, RetentionEstimator
from agentbus.runtime._durable._durable_worker import DurableWorker
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from bench._harness.nats_server import NatsServer
from bench._harness.waiting import until

pytestmark = pytest.mark.slow

WARNING = "unhandled events are approaching a limit of their stream"
SMALL = StreamLimits(max_messages=100)


class Order(Message, package="retention"):
    customer: str = ""


class Click(Message, package="retention"):
    data: bytes = b""


def billing(failures=0, delay_s=100.0):
    class Billing(Agent):
        @on(Order, durable="billing", backoff=Backoff(first_s=delay_s, max_s=delay_s))
        async def bill(self, order: Order, ctx: Context) -> None:
            if ctx.delivery.attempt <= failures and order.customer != "cash":
                raise ConnectionError("The bank does not answer.")

    return Billing()


class Totals(CheckpointedAgent):
    singleton = True

    def snapshot(self):
        return b""

    def restore(self, state):
        pass

    @on(Order, durable="sums")
    async def add(self, order: Order, ctx: Context) -> None:
        pass


class Customers(Entity):
    state = Order

    @on(Order, key="customer")
    async def note(self, order: Order, ctx) -> None:
        pass


async def publish(node, orders=0, clicks=0, size=0):
    for event in [Order(customer="ada")] * orders + [Click(data=bytes(size))] * clicks:
        await node.publish(event, durable=True)


def losses(sim):
    return [each for each in sim.logs if "dropped" in each["event"] and "at_most" in each]


def warnings(logs):
    return {each["reader"]: each for each in logs if each["event"] == WARNING}


@pytest.mark.parametrize("delay_s", [0.5, 100.0])
@pytest.mark.parametrize("limits", [SMALL, StreamLimits(max_age_s=20.0, duplicate_window_s=1.0)], ids=["count", "age"])
@pytest.mark.parametrize("restarts", [False, True])
def test_retry_that_the_log_drops_is_counted_once(delay_s, limits, restarts):
    async def scenario(sim):
        shop = await sim.node("shop", durable=limits)
        await sim.node("a", agents=[billing(10**6, delay_s)], durable=limits)
        await publish(shop, orders=3)
        await sim.sleep(1)
        if restarts:
            await sim.stop("a")
        await publish(shop, clicks=100)
        await sim.sleep(30)
        for name in ("b", "c"):
            await sim.node(name, agents=[billing()], durable=limits)
        await sim.sleep(30)
        assert sum(each["lost"] for each in losses(sim)) == 3

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("ending", ["kill", "stop"])
@pytest.mark.parametrize("successors_start", ["before", "after"])
@pytest.mark.parametrize("is_handled", [False, True])
def test_retry_of_an_ended_node_is_reported_unless_another_node_handles_it(ending, successors_start, is_handled):
    async def start_successors(sim):
        for name in "bc":
            await sim.node(name, agents=[billing()], durable=SMALL)

    async def scenario(sim):
        shop = await sim.node("shop", durable=SMALL)
        await sim.node("a", agents=[billing(1)], durable=SMALL)
        await publish(shop, orders=3)
        await sim.sleep(0.1)
        if successors_start == "before":
            await start_successors(sim)
        await sim.sleep(0.5)
        await shop.publish(Order(customer="cash"), durable=True)  # a delivery that the record does not count
        await sim.sleep(0.1)
        if ending == "kill":
            sim.crash("a")
        else:
            await sim.stop("a")
        if not is_handled:
            await publish(shop, clicks=100)
        if successors_start == "after":
            await start_successors(sim)
        await sim.sleep(150)
        await publish(shop, clicks=100)
        await sim.sleep(30)
        assert [(each["lost"], each["at_most"]) for each in losses(sim)] == ([] if is_handled else [(3, 3)])

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("nodes", ["a", "abc"])
def test_retry_that_any_node_has_handled_is_not_reported(nodes):
    async def scenario(sim):
        for name in nodes:
            node = await sim.node(name, agents=[billing(1, 1.0)], durable=SMALL)
        await publish(node, orders=7)
        await sim.sleep(5)
        await publish(node, clicks=150)
        await sim.sleep(30)
        assert not losses(sim)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("agent", [Totals, Customers])
@pytest.mark.parametrize("orders", [0, 1])
def test_quiet_reader_reports_only_the_gap_of_its_downtime(agent, orders):
    async def scenario(sim):
        shop = await sim.node("shop", durable=SMALL)
        await sim.node("a", agents=[agent()], durable=SMALL)
        await publish(shop, orders=orders)
        for _ in range(2):
            await sim.sleep(3)
            await publish(shop, clicks=150)
        await sim.sleep(2)
        await sim.stop("a")
        await sim.node("b", agents=[agent()], durable=SMALL)
        await sim.sleep(5)
        assert not losses(sim)

        await sim.stop("b")
        await publish(shop, orders=2, clicks=100)
        await sim.node("c", agents=[agent()], durable=SMALL)
        await sim.sleep(5)
        assert [each["at_most"] >= 2 for each in losses(sim)] == [True]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("agent", [billing, Totals, Customers])
@pytest.mark.parametrize("limits", [SMALL, StreamLimits(max_age_s=60.0, duplicate_window_s=1.0)], ids=["count", "age"])
def test_stopped_reader_does_not_report_other_types_from_before_its_stop(agent, limits):
    async def scenario(sim):
        shop = await sim.node("shop", durable=limits)
        await sim.node("a", agents=[agent()], durable=limits)
        await sim.sleep(3)
        await publish(shop, clicks=90)
        await publish(shop, orders=1, clicks=5)
        await sim.sleep(12)
        await sim.stop("a")
        await sim.sleep(70)
        await publish(shop, clicks=100)
        await sim.node("b", agents=[agent()], durable=limits)
        await sim.sleep(15)
        assert not losses(sim)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("ending", ["kill", "stop"])
@pytest.mark.parametrize("orders", [0, 1])
def test_quiet_consumer_reports_only_the_gap_of_its_downtime(ending, orders):
    async def scenario(sim):
        shop = await sim.node("shop", durable=SMALL)
        await shop.streams.ensure()
        await sim.node("a", agents=[billing()])
        await publish(shop, orders=orders, clicks=250)
        if ending == "kill":
            await sim.sleep(11)
            sim.crash("a")
        else:
            await sim.stop("a")
        await sim.node("b", agents=[billing()])
        await sim.stop("b")
        assert not losses(sim)
        await publish(shop, orders=2, clicks=100)
        await sim.node("c", agents=[billing()])
        assert [each["at_most"] for each in losses(sim)] == [2]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("begin", "end"), [("pause", "resume"), ("disconnect", "reconnect")])
@pytest.mark.parametrize(("clicks", "later_orders"), [(50, 1), (110, 0), (110, 1)])
def test_idle_consumer_reports_only_the_gap_of_a_short_outage(begin, end, clicks, later_orders):
    async def scenario(sim):
        shop = await sim.node("shop", durable=SMALL)
        await sim.node("a", agents=[billing()], durable=SMALL)
        await sim.sleep(41)
        getattr(sim, begin)("a")
        await publish(shop, orders=3, clicks=clicks)
        await publish(shop, orders=later_orders)
        await sim.sleep(2)
        getattr(sim, end)("a")
        await sim.sleep(30)
        await publish(shop, clicks=150)
        await sim.sleep(15)
        assert [each["at_most"] >= 3 for each in losses(sim)] == ([True] if clicks > SMALL.max_messages else [])

    Simulation(seed=1).run(scenario)


def test_events_that_another_node_handled_during_an_outage_are_not_reported():
    async def scenario(sim):
        await sim.node("a", agents=[billing()], durable=SMALL)
        other = await sim.node("b", agents=[billing()], durable=SMALL)
        await sim.sleep(11)
        sim.disconnect("a")
        for _ in range(3):
            await publish(other, orders=1, clicks=50)
            await sim.sleep(1)
        sim.reconnect("a")
        await sim.sleep(30)
        assert not losses(sim)

    Simulation(seed=1).run(scenario)


def test_event_that_arrives_after_its_agents_stop_is_returned_silently(monkeypatch):
    async def scenario(sim):
        late = []
        with monkeypatch.context() as patch:
            patch.setattr(DurableWorker, "offer", lambda *arguments: late.append(arguments))
            node = await sim.node("a", agents=[billing()])
            await publish(node, orders=1)
            await sim.sleep(1)
            await node.remove("billing")
        DurableWorker.offer(*late[0])
        successor = await sim.node("b", agents=[billing()])
        await sim.sleep(2)
        assert successor.agent_statistics("billing").behaviors["bill"].handled == 1
        assert not [each for each in sim.logs if "dropped" in each["event"]]

    Simulation(seed=1).run(scenario)


def test_entity_ignores_other_types_that_its_start_or_a_burst_pushes_out():
    async def scenario(sim):
        shop = await sim.node("shop", durable=SMALL)
        await publish(shop, clicks=150)
        await sim.node("a", agents=[Customers()])
        await sim.sleep(5.5)
        assert not losses(sim)
        await publish(shop, clicks=300)
        await publish(shop, orders=1)
        await sim.sleep(5)
        assert not losses(sim)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_estimate_finds_the_few_events_that_hold_the_bytes(seed):
    async def scenario(sim):
        node, rng = await sim.node("a", durable=StreamLimits(max_bytes=10_400_000)), Random(seed)
        for _ in range(20):
            large = rng.randrange(50)
            for number in range(50):
                await publish(node, clicks=1, size=500_000 if number == large else 10)
        state = await node.transport.stream_state(node.streams.log)
        estimator = RetentionEstimator(node.transport, "default", node.streams.log)
        for percent in (15, 25, 40, 60, 75, 95):
            danger = await estimator.judge(state, Reader("entity", "a"), 1001 - 10 * percent)
            assert bool(danger) == (percent > 50)

    Simulation(seed=1).run(scenario)


def test_content_follows_a_lower_age_limit_but_keeps_its_size():
    async def scenario(sim):
        for name, size, age_s in (("a", 8 << 20, 9000.0), ("b", 1 << 20, 400.0)):
            node = await sim.node(name, durable=StreamLimits(max_bytes=size, max_age_s=age_s, shrink=True))
            await node.streams.ensure_content()
        limits = (await node.transport.stream_state(node.streams.content)).limits
        assert (limits.max_bytes, limits.max_age_s) == (32 << 20, 4000.0)

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("handled", [0, 1])
def test_singleton_reports_events_that_have_all_expired(handled):
    async def scenario(sim):
        shop = await sim.node("shop", durable=StreamLimits(max_age_s=20.0, duplicate_window_s=1.0))
        await shop.streams.ensure()
        await sim.node("a", agents=[Totals()])
        await publish(shop, orders=handled)
        await sim.sleep(2)
        await sim.stop("a")
        await publish(shop, orders=2)
        await sim.sleep(30)
        await sim.node("b", agents=[Totals()])
        await sim.sleep(2)
        assert [each["at_most"] >= 2 for each in losses(sim)] == [True]

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(
    ("before", "after", "warns"), [((200, 0), (6, 100_000), True), ((6, 100_000), (200, 0), False)]
)
def test_warning_counts_bytes_instead_of_events(before, after, warns):
    async def scenario(sim):
        node = await sim.node("a", agents=[billing(9)], durable=StreamLimits(max_bytes=1 << 20))
        await publish(node, 0, *before)
        await publish(node, 1, *after)
        await sim.sleep(11)
        assert bool(warnings(sim.logs)) == warns

    Simulation(seed=1).run(scenario)


def test_warning_comes_at_half_of_the_age_limit():
    async def scenario(sim):
        node = await sim.node("a", agents=[billing(99)], durable=StreamLimits(max_age_s=590.0))
        await publish(node, orders=1)
        await sim.sleep(290)
        assert not warnings(sim.logs)
        await sim.sleep(30)
        assert warnings(sim.logs)["billing"]["remaining"] == "4 minutes"

    Simulation(seed=1).run(scenario)


async def fill_behind_stopped_readers(shop, make_office):
    """Fill 60% of a log of 1 MiB while a consumer, a singleton and an entity are down."""
    async with make_office([billing(), Totals(), Customers()]) as office:
        await publish(shop, orders=1)
        await until(lambda: office.agent_statistics("totals").behaviors["add"].handled)
        await until(lambda: office.agent_statistics("customers").behaviors["note"].handled)
    await publish(shop, orders=1, clicks=6, size=100_000)


async def test_publisher_warns_of_stopped_readers(tmp_path, monkeypatch):
    monkeypatch.setattr(_durable_stream_monitor, "LOOK_S", 0.2)
    server, limits = NatsServer(tmp_path).start(), StreamLimits(max_bytes=1 << 20)
    try:
        with capture_logs() as logs:
            async with Node(server.url, durable=limits) as shop:
                await fill_behind_stopped_readers(shop, lambda agents: Node(server.url, agents=agents, durable=limits))
                await until(lambda: warnings(logs))
    finally:
        server.stop()
    assert set(warnings(logs)) == {"billing", "totals", "customers"}
    assert "agentbus durable rm billing" in warnings(logs)["billing"]["remedy"]
