"""Backlogs of durable events with the default limits.

Run ``python -m bench.backlog``. The first two scenarios use three servers with identities, and 6 GB of disk space.

* **Stopped readers.** A durable handler, a singleton and an entity are stopped while the events arrive. The leader of
  the log is killed halfway, and stays down. The three readers then catch up in one node, over one connection.
* **Offline site.** A site publishes the events while its uplink is cut. A handler at the hub receives them afterwards.
* **Added workers.** In the simulation, 200 slow events or turns wait for one worker, and seven more workers start. The
  time until all are done is compared with one shared queue without any overhead.

The exit status is 1 if an event is lost, if the readers' node reconnects, or if the added workers need more than 1.2
times as long as the shared queue.
"""

from __future__ import annotations

import argparse
import asyncio
import heapq
import io
import os
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stdout, suppress
from functools import partial
from pathlib import Path
from statistics import median

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.cli._main import parse
from agentbus.entities import Entity, EntityContext
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security.realm import RealmFolder
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from agentbus.transports.nats._snapshots import request
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import binary, free_cluster_port, free_port
from harness.realm_servers import World
from harness.site_network import HOST, PatientNode, Uplink
from harness.waiting import poll_until

PATIENCE_S = 600.0
AT_ONCE = 8
VIDEOS, WORKERS, SEEDS = 200, 8, 5
MAX_RATIO = 1.2


class Photo(Message, package="bench.backlog"):
    camera: str
    number: int
    pixels: bytes


class Total(Message, package="bench.backlog"):
    photos: int


class Archive(Agent):
    def __init__(self, handled: Counter[int]) -> None:
        self._handled = handled

    @on(Photo, durable="archive")
    async def store(self, photo: Photo, ctx: Context) -> None:
        self._handled[photo.number] += 1


class Tally(CheckpointedAgent):
    singleton = True

    def __init__(self, handled: Counter[int]) -> None:
        self._handled = handled
        self._photos = 0

    def snapshot(self) -> Total:
        return Total(photos=self._photos)

    def restore(self, state: bytes) -> None:
        self._photos = Total.FromString(state).photos

    @on(Photo, durable="tally")
    async def count(self, photo: Photo, ctx: Context) -> None:
        self._photos += 1
        self._handled[photo.number] += 1


class Camera(Entity):
    state = Total

    def __init__(self, handled: Counter[int]) -> None:
        self._handled = handled

    @on(Photo, key="camera")
    async def count(self, photo: Photo, ctx: EntityContext[Total]) -> None:
        ctx.state.photos += 1
        self._handled[photo.number] += 1


def new_node(world: World, name: str, agents: Sequence[Agent] = (), url: str | None = None) -> Node:
    identity = world.identity(name, names=("archive", "tally", "camera") if agents else (), valid_s=3600)
    return PatientNode(url, identity=identity, agents=agents)


async def command(*words: object) -> None:
    execute, arguments = parse([str(word) for word in words])
    with redirect_stdout(io.StringIO()):
        await asyncio.to_thread(execute, arguments)


@asynccontextmanager
async def running(world: World) -> AsyncGenerator[None]:
    try:
        for number in (1, 2, 3):
            world.start(number)
        async with world.enroller():
            yield
    finally:
        world.stop()


async def publish(node: Node, numbers: range, size: int) -> None:
    pixels = os.urandom(size)

    async def publish_share(share: range) -> None:
        for number in share:
            photo = Photo(camera=str(number % 50), number=number, pixels=pixels)
            await node.publish(photo, durable=True, timeout_s=120)

    await asyncio.gather(*(publish_share(numbers[start::AT_ONCE]) for start in range(AT_ONCE)))


async def seconds_until(condition: Callable[[], bool]) -> float:
    began_s = time.monotonic()
    with suppress(TimeoutError):
        await poll_until(condition, PATIENCE_S)
    return time.monotonic() - began_s


def nats_transport(node: Node) -> NatsTransport:
    assert isinstance(node.transport, NatsTransport)
    return node.transport


def report(reader: str, handled: Counter[int], count: int) -> bool:
    print(f"  {reader}: {len(handled)} of {count} events, {handled.total() - len(handled)} repeated")
    return len(handled) == count


async def stopped_readers(folder: Path, count: int, size: int) -> bool:
    world = World(folder, servers=3, entities=("camera",))
    handled = {kind: Counter[int]() for kind in (Archive, Tally, Camera)}
    async with running(world), new_node(world, "publisher") as publisher:
        async with new_node(world, "before", [kind(seen) for kind, seen in handled.items()]):
            await publish(publisher, range(1), size)
            await poll_until(lambda: all(handled.values()))
        await publish(publisher, range(1, count // 2), size)
        log = await request(nats_transport(publisher), "$JS.API.STREAM.INFO.agentbus_plant_log", b"")
        world.stop_one(int(log["cluster"]["leader"][-1]))
        await publish(publisher, range(count // 2, count), size)
        async with new_node(world, "after", [kind(seen) for kind, seen in handled.items()]) as readers:
            catch_up_s = await seconds_until(lambda: min(map(len, handled.values())) == count)
            reconnects = nats_transport(readers).statistics().reconnects
    print(f"stopped readers, after {catch_up_s:.0f} s, with {reconnects} reconnects")
    complete = [report(kind.__name__, seen, count) for kind, seen in handled.items()]
    return all(complete) and not reconnects


async def offline_site(folder: Path, count: int, size: int) -> bool:
    world = World(folder, servers=3)
    realm = world.realm.folder
    hub_port = free_cluster_port()
    site_port = free_port()
    uplink = Uplink(free_port(), hub_port)
    handled = Counter[int]()
    await command("site", "init", realm, "--hub", f"{HOST}:{hub_port}")
    async with running(world), AsyncExitStack() as stack:
        await uplink.open()
        stack.push_async_callback(uplink.close)
        await command("site", "add", realm, "north", "--port", site_port, "--hub", f"{HOST}:{uplink.port}")
        world.realm = RealmFolder(realm)
        site = await asyncio.create_subprocess_exec(
            binary(), "-c", "server.conf", cwd=realm / "sites/north", stderr=asyncio.subprocess.DEVNULL
        )
        stack.push_async_callback(site.wait)
        stack.callback(site.kill)
        await stack.enter_async_context(new_node(world, "office", [Archive(handled)]))
        publisher = await stack.enter_async_context(new_node(world, "publisher", url=f"tls://{HOST}:{site_port}"))
        await publish(publisher, range(1), size)
        await poll_until(lambda: handled)
        uplink.cut()
        await publish(publisher, range(1, count), size)
        if len(handled) > 1:
            raise RuntimeError("events reached the hub although the uplink was cut")
        uplink.restore()
        catch_up_s = await seconds_until(lambda: len(handled) == count)
    print(f"offline site, {catch_up_s:.0f} s after the uplink was restored")
    return report(Archive.__name__, handled, count)


class Video(Message, package="bench.backlog"):
    work_s: float


class Encoder(Agent):
    def __init__(self, done: list[float]) -> None:
        self._done = done

    async def _encode(self, video: Video) -> None:
        await asyncio.sleep(video.work_s)
        self._done.append(video.work_s)

    @on(Video, durable="encode")
    async def event(self, video: Video, ctx: Context) -> None:
        await self._encode(video)

    @rpc(Video, Video, durable=True, concurrency=1)
    async def turn(self, video: Video, ctx: Context) -> AsyncIterator[Video]:
        await self._encode(video)
        yield video


def shared_queue_end_s(starts_s: Sequence[float], work_s: Sequence[float]) -> float:
    """Return when the work ends if each piece goes to the first free worker."""
    free_s = sorted(starts_s)
    for each_s in work_s:
        heapq.heapreplace(free_s, free_s[0] + each_s)
    return max(free_s)


async def ratio_with_added_workers(kind: str, seed: int, sim: Simulation) -> float:
    """Return the time for a backlog, relative to the shared queue."""
    rng = random.Random(seed)
    work_s = [rng.uniform(1.0, 3.0) for _ in range(VIDEOS)]
    if kind == "events that turn slow":
        work_s = [0.0] * 20 + work_s
    done: list[float] = []
    sim.link(delay_s=(0.001, 0.003))
    client = await sim.node("client")
    await sim.node("worker0", agents=[Encoder(done)])

    async def send(video: Video) -> None:
        if kind == "turns":
            async with client.stream(video, Video, to="encoder") as parts:
                async for _ in parts:
                    pass
        else:
            await client.publish(video, durable=True)

    starts_s = [sim.now()]
    sending = asyncio.gather(*(send(Video(work_s=each_s)) for each_s in work_s))
    await sim.sleep(5.0)
    for number in range(1, WORKERS):
        starts_s.append(sim.now())
        await sim.node(f"worker{number}", agents=[Encoder(done)])
    await sending
    await sim.until(lambda: len(done) >= len(work_s), timeout_s=2 * sum(work_s), every_s=0.1)
    if sorted(done) != sorted(work_s):
        raise RuntimeError("a video was encoded twice")
    return (sim.now() - starts_s[0]) / (shared_queue_end_s(starts_s, work_s) - starts_s[0])


def added_workers(signed: bool) -> bool:
    print(f"added workers, against a shared queue, with {SEEDS} seeds")
    worst = 0.0
    for kind in ("events", "events that turn slow", "turns"):
        ratios = [
            Simulation(seed=seed, signed=signed).run(partial(ratio_with_added_workers, kind, seed))
            for seed in range(SEEDS)
        ]
        print(f"  {kind}: {median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})", flush=True)
        worst = max(worst, *ratios)
    return worst <= MAX_RATIO


SCENARIOS = {"readers": stopped_readers, "site": offline_site}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--events", type=int, default=2000, help="the number of events (default: 2000)")
    parser.add_argument("--bytes", type=int, default=500_000, help="the size of an event (default: 500000)")
    parser.add_argument("--only", choices=[*SCENARIOS, "workers"], help="run one scenario")
    parser.add_argument("--signed", action="store_true", help="sign the messages of the added workers")
    arguments = parser.parse_args()
    configure_logs("warning")
    passed: list[bool] = []
    for name, scenario in SCENARIOS.items():
        if arguments.only in (None, name):
            with tempfile.TemporaryDirectory() as folder:
                passed.append(asyncio.run(scenario(Path(folder), arguments.events, arguments.bytes)))
    if arguments.only in (None, "workers"):
        passed.append(added_workers(arguments.signed))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
