"""Each simulated fault has the same visible effects as the real fault with a real nats-server.

Each test runs one script twice: in a simulation, and with real sockets, signals and files.
"""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus.errors import NoResponders
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.testing._tcp_relays import TcpRelays
from agentbus.transport import ConsumerSpec, Job, StreamSpec, Transport
from examples.climate.v1.climate_pb2 import Reading
from harness.nats_server import NatsServer

from .timer_process import Timer

pytestmark = pytest.mark.slow
STREAM = StreamSpec(name="orders", subjects=("orders.>",))


class Cable(TcpRelays):
    """A relay to the server that can be stalled, reset and slowed down."""

    def __init__(self) -> None:
        super().__init__()
        self.outward, self.back = asyncio.Event(), asyncio.Event()
        self.delay_s, self.bytes_per_s = 0.0, float("inf")
        self.reset_at_acknowledgement = False
        self.plug()

    def plug(self) -> None:
        self.outward.set()
        self.back.set()

    def unplug(self, *, silent: bool) -> None:
        self.outward.clear()
        self.back.clear()
        for connection in () if silent else self._connections:
            connection.cancel()

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, passing: asyncio.Event) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                if passing is self.outward:
                    await asyncio.sleep(self.delay_s + len(data) / self.bytes_per_s)
                elif self.reset_at_acknowledgement and b'"stream":"orders"' in data:
                    self.reset_at_acknowledgement = False
                    self.unplug(silent=False)
                await passing.wait()
                writer.write(data)
        await passing.wait()
        writer.close()


class Real:
    """The calls of `Simulation` for a real server. Only the node "a" has a faulty cable and clock."""

    def __init__(self, server: NatsServer, stack: AsyncExitStack) -> None:
        self.server, self.stack, self.cable = server, stack, Cable()
        self.offset_s = 0.0
        stack.push_async_callback(self.cable.stop)

    async def node(self, name: str, **options: Any) -> Node:
        port = self.server.port
        if name == "a":
            port = await self.cable.listen(port, self.cable.outward, self.cable.back)
            options["clock"] = lambda: time.time() + self.offset_s
        node = Node(f"nats://127.0.0.1:{port}", name=name, **options)
        self.stack.push_async_callback(node.stop)
        await node.start(timeout_s=60)
        return node

    async def start_timer_process(self) -> None:
        command = (sys.executable, "-m", "tests.testing.timer_process", self.server.url, str(self.server.folder))
        self.process = await asyncio.create_subprocess_exec(*command, cwd=Path(__file__).parents[2])
        self.stack.push_async_callback(self.process.wait)
        self.stack.callback(self.crash, "a")

    def pause(self, _: str) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def resume(self, _: str) -> None:
        self.process.send_signal(signal.SIGCONT)

    def crash(self, _: str) -> None:
        with suppress(ProcessLookupError):
            self.process.kill()

    def disconnect(self, _: str, *, silent: bool = False) -> None:
        self.cable.unplug(silent=silent)

    def reconnect(self, _: str) -> None:
        self.cable.plug()

    def uplink(self, _: str, *, delay_s: tuple[float, float] = (0, 0), bytes_per_s: float = float("inf")) -> None:
        self.cable.delay_s, self.cable.bytes_per_s = delay_s[0], bytes_per_s

    def skew_clock(self, _: str, offset_s: float) -> None:
        self.offset_s = offset_s

    async def restart(self, _: str) -> None:
        self.server.restart()


World = Real | Simulation
Run = Callable[[Callable[[World], Awaitable[None]]], None]


@pytest.fixture(params=["simulated", "real"])
def run(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    async def really(script: Callable[[World], Awaitable[None]]) -> None:
        async with AsyncExitStack() as stack, asyncio.timeout(150):
            server = NatsServer(tmp_path).start()
            stack.callback(server.kill)
            await script(Real(server, stack))

    return Simulation().run if request.param == "simulated" else lambda script: asyncio.run(really(script))


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


async def writer(world: World, name: str = "a", stream: StreamSpec = STREAM) -> Transport:
    transport = (await world.node(name)).bus.transport
    await transport.ensure_stream(stream)
    return transport


async def has_subscriber(transport: Transport, subject: str) -> bool:
    refusals: list[object] = []
    subscription = transport.subscribe("refusals", lambda *message: refusals.append(message))
    transport.send(subject, b"", "refusals")
    await transport.flush(timeout_s=60)
    subscription.unsubscribe()
    return not refusals


@asynccontextmanager
async def lost_in_a_power_cut(world: World) -> AsyncIterator[None]:
    """Lose the writes of the block. The real server gets its earlier message files back."""
    if isinstance(world, Simulation):
        await world.sleep(10)
        yield
        world.lose_writes(5)
    else:
        folder = world.server.folder
        synced = {file: file.read_bytes() for file in folder.glob("js/**/msgs/*.blk")}
        yield
        world.server.kill()
        for file, data in synced.items():
            file.write_bytes(data)
    await world.restart("broker")


def test_pause_delays_timers_and_crash_ends_them(run: Run, tmp_path: Path) -> None:
    def ticks() -> int:
        return len(list(tmp_path.glob("tick-*")))

    async def stands_still() -> None:
        before = ticks()
        await asyncio.sleep(10 * Timer.interval_s)
        assert ticks() <= before + 1  # A signal may arrive in the middle of a tick.

    async def script(world: World) -> None:
        await (world.start_timer_process() if isinstance(world, Real) else world.node("a", agents=[Timer(tmp_path)]))
        client = await world.node("b")
        await until(ticks)
        while True:
            with suppress(NoResponders):
                await client.request(Reading(), Reading, to="timer", timeout_s=60)
                break
        world.pause("a")
        await stands_still()
        request = asyncio.ensure_future(client.request(Reading(), Reading, timeout_s=60))
        await stands_still()
        assert not request.done()
        before = ticks()
        world.resume("a")
        await request
        await until(lambda: ticks() > before + 1)
        world.crash("a")
        await stands_still()

    run(script)


@pytest.mark.parametrize("silent", [False, True])
def test_disconnected_node_is_not_ready_and_misses_live_messages(run: Run, silent: bool) -> None:
    async def script(world: World) -> None:
        node, other = await world.node("a"), await writer(world, "b")
        received: list[bytes] = []
        node.bus.transport.subscribe("news", lambda _, body, *__: received.append(body))
        await node.bus.transport.flush(timeout_s=60)
        world.disconnect("a", silent=silent)
        await until(lambda: node.not_ready)
        while await has_subscriber(other, "news") != silent:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        world.reconnect("a")
        await until(lambda: not node.not_ready)
        other.send("news", b"back")
        await until(lambda: received)
        assert received == [b"back"]
        assert node.connections > 1

    run(script)


def test_write_whose_acknowledgement_is_lost_is_stored_once(run: Run) -> None:
    async def script(world: World) -> None:
        transport, other = await writer(world), await writer(world, "b")
        if isinstance(world, Real):
            world.cable.reset_at_acknowledgement = True
        else:
            world.at_event("store", lambda: world.disconnect("a"), subject="orders")
        write = asyncio.create_task(transport.store("orders.tea", b"1", message_id="1", timeout_s=60))
        await until(lambda: not transport.connected)
        assert await other.last("orders", "orders.tea")
        assert not write.done()
        world.reconnect("a")
        stored = await write
        assert (stored.sequence, stored.duplicate) == (1, True)

    run(script)


@pytest.mark.parametrize("uplink", [{"delay_s": (1.2, 1.2)}, {"bytes_per_s": 10_000}])
def test_slow_uplink_delays_a_write_beyond_its_first_attempt(run: Run, uplink: dict[str, Any]) -> None:
    async def script(world: World) -> None:
        transport = await writer(world)
        await transport.store("orders.fast", b"", message_id="1")
        world.uplink("a", **uplink)
        await transport.store("orders.slow", bytes(12_000), message_id="2", timeout_s=60)
        world.uplink("a")
        fast, slow = await transport.last("orders", "orders.fast"), await transport.last("orders", "orders.slow")
        assert fast
        assert slow
        assert slow.sequence == 2
        assert slow.time_s - fast.time_s > 1.19

    run(script)


def test_lost_writes_free_their_numbers_and_ids_and_readers_continue(run: Run) -> None:
    async def script(world: World) -> None:
        transport = await writer(world, "b")
        bucket = await Bucket.open(transport, "prices", realm="default")
        followed: list[bytes] = []
        consumed: list[bytes] = []

        def consume(job: Job) -> None:
            consumed.append(job.body)
            job.ack()

        await transport.follow("orders", STREAM.subjects, lambda message: followed.append(message.body), after=0)
        await transport.consume(ConsumerSpec(stream="orders", name="billing", filters=STREAM.subjects), consume)
        await transport.store("orders.tea", b"kept", message_id="1")
        await bucket.put("tea", b"kept")
        async with lost_in_a_power_cut(world):
            await bucket.put("tea", b"lost")
            await transport.store("orders.tea", b"lost", message_id="2")
            await transport.store("orders.tea", b"lost", message_id="3")
            await until(lambda: len(followed) == len(consumed) == 3)
        assert (await transport.store("orders.tea", b"new", message_id="3", timeout_s=60)).sequence == 2
        price = await bucket.get("tea")
        assert price
        assert price.value == b"kept"
        await until(lambda: b"new" in followed)
        await until(lambda: b"new" in consumed)
        assert followed == [b"kept", b"lost", b"lost", b"new"]

    run(script)


def test_write_with_a_forgotten_id_is_stored_again(run: Run) -> None:
    async def script(world: World) -> None:
        transport = await writer(world, "b", StreamSpec(name="orders", subjects=STREAM.subjects, per_subject=1))
        assert [(await transport.store("orders.tea", b"", message_id=each)).sequence for each in "aba"] == [1, 2, 1]
        if isinstance(world, Real):
            world.server.stop()
        else:
            world.forget_message_ids()
        await world.restart("broker")
        assert (await transport.store("orders.tea", b"", message_id="a", timeout_s=60)).sequence == 3

    run(script)


class Clock(Agent):
    @rpc(Reading, Reading)
    async def read(self, request: Reading, ctx: Context) -> Reading:
        self.wall_s, self.loop_s = ctx.clock(), ctx.now()
        return request


def test_wrong_clock_changes_neither_deadlines_nor_the_time_of_the_broker(run: Run) -> None:
    async def script(world: World) -> None:
        clock = Clock()
        transport, client = (await world.node("a", agents=[clock])).bus.transport, await world.node("b")
        await transport.ensure_stream(STREAM)
        for offset_s in (3600, -3600, 0):
            world.skew_clock("a", offset_s)
            await client.request(Reading(), Reading, to="clock", timeout_s=60)
            await transport.store("orders.tea", b"", message_id=str(offset_s))
            stored = await transport.last("orders", "orders.tea")
            assert stored
            assert clock.wall_s - stored.time_s == pytest.approx(offset_s, abs=100)
            assert clock.loop_s == pytest.approx(asyncio.get_running_loop().time(), abs=100)

    run(script)
