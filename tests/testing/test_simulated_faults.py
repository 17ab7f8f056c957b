"""The details of process, connection and disk faults, and their combinations."""

from __future__ import annotations

import asyncio
import contextvars
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from agentbus import Agent, Context, on, on_start, on_stop
from agentbus.errors import ConfigurationError, NotConnected, StorageFailed
from agentbus.storage import Bucket
from agentbus.testing import BackgroundFailed, Simulation, _garbage
from agentbus.transport import StreamSpec, Transport
from examples.climate.v1.climate_pb2 import Reading

ORDERS = StreamSpec(name="orders", subjects=("orders.>",))


class Starter(Agent):
    """Calls a function in its node's process."""

    def __init__(self, function: Callable[[], object]) -> None:
        self.function = function

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.result = self.function()


class Recorder(Agent):
    def __init__(self, seen: list[str]) -> None:
        self.seen = seen

    @on(Reading, durable="records", ack_wait_s=2.0)
    async def record(self, reading: Reading, ctx: Context) -> None:
        await asyncio.sleep(0.1)
        self.seen.append(ctx.message_id)

    @on_stop
    async def finish(self, ctx: Context) -> None:
        await asyncio.sleep(1)
        self.seen.append("stopped")


async def connection(sim: Simulation, name: str = "a") -> Transport:
    transport = (await sim.node(name)).bus.transport
    await transport.ensure_stream(ORDERS)
    return transport


async def after_a_second(effect: Callable[[], None]) -> None:
    await asyncio.sleep(1)
    effect()


async def in_cleanup(effect: Callable[[], None]) -> None:
    try:
        await asyncio.sleep(1)
    finally:
        await asyncio.sleep(0.001)
        effect()


TIMERS: list[Callable[[Callable[[], None]], object]] = [
    lambda effect: asyncio.get_running_loop().call_later(1, effect),
    lambda effect: asyncio.get_running_loop().call_at(1, effect, context=contextvars.Context()),
    lambda effect: asyncio.create_task(after_a_second(effect), context=contextvars.Context()),
    lambda effect: asyncio.create_task(in_cleanup(effect)),
]


@pytest.mark.parametrize("timer", TIMERS)
@pytest.mark.parametrize(("faults", "times"), [("crash resume", []), ("pause crash", []), ("pause resume", [5])])
def test_timers_belong_to_their_process(timer: Any, faults: str, times: list[int]) -> None:
    async def scenario(sim: Simulation) -> list[int]:
        fired: list[int] = []
        await sim.node("a", agents=[Starter(lambda: timer(lambda: fired.append(round(sim.now()))))])
        for fault in faults.split():
            getattr(sim, fault)("a")
            await sim.sleep(5)
        return fired

    assert Simulation().run(scenario) == times


@pytest.mark.parametrize("after_s", [0.0, 0.5])
def test_crash_interrupts_a_stop(after_s: float) -> None:
    async def scenario(sim: Simulation) -> list[str]:
        seen: list[str] = []
        await sim.node("a", agents=[Recorder(seen)])
        stop = asyncio.create_task(sim.stop("a"))
        await sim.sleep(after_s)
        sim.crash("a")
        await stop
        await sim.sleep(5)
        return seen

    assert Simulation().run(scenario) == []


def test_paused_node_is_stopped_gracefully_at_the_end() -> None:
    seen: list[str] = []

    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Recorder(seen)])
        sim.pause("a")

    Simulation().run(scenario)
    assert seen == ["stopped"]


def test_supervised_node_is_restarted_after_an_exit_but_not_after_a_crash() -> None:
    async def scenario(sim: Simulation) -> None:
        first = await sim.node("a")
        sim.supervise("a")
        await first.stop()
        await sim.until(lambda: sim.running("a") not in (None, first))
        sim.crash("a")
        await sim.sleep(100)
        assert sim.running("a") is None
        sim.disconnect("a")
        with pytest.raises(NotConnected):
            await sim.restart("a")
        sim.reconnect("a")
        await sim.until(lambda: sim.running("a"))

    Simulation().run(scenario)


def test_supervise_restarts_a_node_that_is_being_stopped_during_its_start() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a")
        sim.crash("a")
        sim.uplink("a", delay_s=(0.5, 0.5))
        sim.supervise("a")
        await sim.sleep(0.1)
        stop = asyncio.create_task(sim.stop("a"))
        await sim.sleep(0)
        sim.supervise("a")
        await stop
        await sim.until(lambda: sim.running("a"))

    Simulation().run(scenario)


@pytest.mark.slow
def test_stop_ends_a_supervised_start_in_any_loop_iteration() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Recorder([])])
        await sim.stop("a")
        for iterations in range(60):
            sim.supervise("a")
            for _ in range(iterations):
                await sim.sleep(0)
            await sim.stop("a")
            assert len(sim.log.find("connect")) == len(sim.log.find("close"))
            await sim.sleep(1)

    Simulation().run(scenario)


def test_traffic_is_held_until_the_last_overlapping_fault_ends() -> None:
    async def scenario(sim: Simulation) -> None:
        transport = await connection(sim)
        sim.freeze("a")
        sim.pause("a")
        sim.disconnect("a", silent=True)
        transport.send("orders.tea", b"")
        for end in (sim.resume, sim.reconnect, sim.thaw):
            assert not sim.log.find("store", target="orders")
            end("a")
            await sim.sleep(2)
        assert sim.log.find("store", target="orders")
        assert len(sim.log.find("connect")) == 1

    Simulation().run(scenario)


@pytest.mark.parametrize(("fault", "arrived"), [("uplink", 20), ("crash", 20), ("disconnect", 0)])
def test_uplink_keeps_the_order_of_messages_in_flight(fault: str, arrived: int) -> None:
    async def scenario(sim: Simulation) -> list[int]:
        transport = await connection(sim)
        sim.uplink("a", delay_s=(0.5, 2.0))
        for size in range(20):
            transport.send("orders.tea", bytes(size))
        await sim.sleep(0.1)
        getattr(sim, fault)("a")
        await sim.sleep(2)
        return [event.size for event in sim.log.find("store", target="orders")]

    assert Simulation().run(scenario) == list(range(arrived))


@pytest.mark.parametrize("delay_s", [1.0, 1.1, 2.0, 3.0])
def test_late_acknowledgement_completes_a_write(delay_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        transport = await connection(sim)
        sim.link(delay_s=(delay_s, delay_s))
        assert not (await transport.store("orders.tea", b"", message_id="1")).duplicate
        assert sim.now() == pytest.approx(delay_s)

    Simulation().run(scenario)


def test_write_during_a_freeze_gets_the_reply_to_its_first_attempt() -> None:
    async def scenario(sim: Simulation) -> None:
        transport = await connection(sim)
        sim.freeze("a")
        asyncio.get_running_loop().call_later(1.5, sim.thaw, "a")
        assert not (await transport.store("orders.tea", b"", message_id="1")).duplicate

    Simulation().run(scenario)


@pytest.mark.parametrize("direction", ["link", "uplink"])
def test_follower_whose_creation_has_failed_receives_nothing(direction: str) -> None:
    async def scenario(sim: Simulation) -> list[Any]:
        transport, received = await connection(sim), list[Any]()
        getattr(sim, direction)("a", delay_s=(0.5, 0.5))
        with pytest.raises(StorageFailed):
            await transport.follow("orders", ORDERS.subjects, received.append, timeout_s=0.1)
        await transport.store("orders.tea", b"", message_id="1")
        await sim.sleep(5)
        return received

    assert Simulation().run(scenario) == []


def test_lose_writes_restores_the_values_of_one_bucket_except_expired_ones() -> None:
    async def scenario(sim: Simulation) -> None:
        transport, values = await connection(sim), list[bytes]()
        bucket = await Bucket.open(transport, "prices", realm="default")
        await bucket.put("tea", b"old")
        await bucket.put("offer", b"expired", ttl_s=8)
        await sim.sleep(10)
        await bucket.put("tea", b"new")
        await transport.follow(bucket.stream, [">"], lambda message: values.append(message.body))
        await transport.store("orders.tea", b"", message_id="1")
        sim.lose_writes(5, stream=bucket.stream)
        await sim.restart("broker")
        assert await transport.last("orders", "orders.tea")
        assert values == [b"new", b"old"]

    Simulation().run(scenario)


def test_at_event_fires_once_unless_it_is_cancelled() -> None:
    async def scenario(sim: Simulation) -> list[str]:
        fired: list[str] = []
        sim.at_event("note", lambda: fired.append("once"))
        sim.at_event("note", lambda: fired.append("other source"), source="a")
        sim.at_event("note", lambda: fired.append("cancelled"))()
        sim.note("one")
        sim.note("two")
        await sim.sleep(0)
        return fired

    assert Simulation().run(scenario) == ["once"]


def test_at_event_fails_the_run_if_its_action_needs_an_await() -> None:
    async def scenario(sim: Simulation) -> None:
        sim.at_event("connect", lambda: sim.restart("a"))
        await sim.node("a")

    with pytest.raises(BackgroundFailed, match="needs no await"):
        Simulation().run(scenario)


@pytest.mark.parametrize(
    "call",
    [
        lambda sim: sim.pause("broker"),
        lambda sim: sim.disconnect("nobody"),
        lambda sim: sim.uplink("a", delay_s=1.0),
        lambda sim: sim.uplink("a", bytes_per_s=0),
        lambda sim: sim.skew_clock("a", float("nan")),
        lambda sim: sim.lose_writes(121),
        lambda sim: sim.lose_writes(1, stream="missing"),
        lambda sim: sim.at_event("write", print),
        lambda sim: sim.at_event("store", None),
    ],
)
def test_invalid_fault_is_refused(call: Callable[[Simulation], object]) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a")
        call(sim)

    with pytest.raises(ConfigurationError):
        Simulation().run(scenario)


@pytest.mark.parametrize("separate", [False, True])
def test_separate_generators_isolate_links_and_queue_groups(separate: bool) -> None:
    async def scenario(noise: int, sim: Simulation) -> list[str]:
        a, b, c, d = [await connection(sim, name) for name in "abcd"]
        for worker in (c, d):
            worker.subscribe("work", lambda *_: None, "workers")
            worker.subscribe("noise", lambda *_: None, "workers")
        sim.link(delay_s=(0.0, 0.1), loss=0.2)
        for sender, subject in [(b, "noise")] * noise + [(a, "work")] * 20:
            sender.send(subject, b"")
        await sim.sleep(1)
        return [str(event) for event in sim.log.find("deliver", subject="work")]

    quiet, noisy = (Simulation(faults=[] if separate else None).run(partial(scenario, noise)) for noise in (0, 5))
    assert (quiet == noisy) is separate


async def overlapping_faults(sim: Simulation) -> None:
    seen: list[str] = []
    await sim.node("a", agents=[Recorder(seen)])
    client = await sim.node("client")
    stops: list[asyncio.Task[None]] = []
    remedies = [sim.resume, sim.reconnect, sim.uplink, sim.supervise, lambda _: sim.broker.start_broker()]
    faults = [
        *(sim.pause, sim.crash, sim.disconnect, partial(sim.disconnect, silent=True)),
        partial(sim.uplink, delay_s=(0.0, 0.5)),
        lambda name: stops.append(asyncio.create_task(sim.stop(name))),
        lambda _: sim.crash("broker"),
    ]
    for _ in range(5):
        await client.publish(Reading(), durable=True)
    for _ in range(30):
        with suppress(ConfigurationError):  # A node that is down cannot crash.
            sim.rng.choice(faults + remedies)("a")
        await sim.sleep(sim.rng.choice([0, 0, 0, 0.05, 1, 4]))
    await sim.sleep(0.01)
    for remedy in remedies:
        remedy("a")
    await asyncio.gather(*stops)
    await client.publish(Reading(), durable=True)
    await sim.until(lambda: len(set(seen) - {"stopped"}) == 6, every_s=1, timeout_s=300)


@pytest.mark.parametrize("seed", [279, *range(4)])  # The first seed supervises a node during its stop.
def test_overlapping_faults_end_and_replay(seed: int) -> None:
    first, second = Simulation(seed), Simulation(seed)
    first.run(overlapping_faults)
    second.run(overlapping_faults)
    assert bytes(first.log) == bytes(second.log)


def test_burst_of_a_durable_handler_that_publishes_replays() -> None:
    class Forwarder(Agent):
        @on(Reading, topic="raw", durable="forward")
        async def forward(self, reading: Reading, ctx: Context) -> None:
            await ctx.publish(reading, topic="checked", durable=True)

    async def scenario(sim: Simulation) -> bytes:
        node = await sim.node("a", agents=[Forwarder()])
        for _ in range(5):
            await node.publish(Reading(), topic="raw", durable=True)
        await sim.sleep(1)
        return bytes(sim.log)

    first = Simulation().run(scenario)
    assert b".ahead-0." in first
    assert first == Simulation().run(scenario)


@pytest.mark.slow
def test_finished_simulation_is_freed_by_a_later_run(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = Simulation()
    sim.run(overlapping_faults)
    broker = weakref.ref(sim.broker)
    del sim
    monkeypatch.setattr(_garbage, "GROWTH", 0.0)
    Simulation().run(connection)
    assert broker() is None
