"""A burst of requests with ids or of durable events does not multiply its own load, and fails only its excess."""

import asyncio

import pytest

from agentbus import Agent, Message, on, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.errors import StorageFailed
from agentbus.messaging._ports import _publish_queue
from agentbus.messaging._requests._resending_call import ResendingCall
from agentbus.testing import Simulation


class Scan(Message, package="bursts"):
    folder: str
    image: bytes = b""


class Folder(Message, package="bursts"):
    pages: int = 0


class Folders(Entity):
    state = Folder

    @rpc(Scan, Folder, key="folder")
    async def add(self, scan: Scan, ctx: EntityContext[Folder]) -> Folder:
        ctx.state.pages += 1
        return ctx.state


@pytest.fixture
def resends(monkeypatch):
    """The times of all resends."""
    times = []
    monkeypatch.setattr(ResendingCall, "_resent", lambda _, now: times.append(now))
    return times


async def office_of(sim, copies=1):
    for number in range(copies):
        await sim.node(f"archive{number}", agents=[Folders()])
    office = await sim.node("office")
    await office.request(Scan(folder="first"), Folder, to="folders", timeout_s=60)
    return office


def upload(office, count, size=0, timeout_s=120):
    scans = [Scan(folder=f"f{number % 20}", image=bytes(size)) for number in range(count)]
    calls = (
        office.request(each, Folder, to="folders", id=str(at), timeout_s=timeout_s) for at, each in enumerate(scans)
    )
    return asyncio.gather(*calls)


@pytest.mark.parametrize(("size", "bytes_per_s"), [(20_000, 100_000), (2000, 10_000), (400_000, 400_000)])
def test_requests_that_wait_on_a_slow_line_are_not_resent(resends, size, bytes_per_s):
    async def scenario(sim):
        office = await office_of(sim)
        sim.uplink("office", bytes_per_s=bytes_per_s)
        await upload(office, 40, size)
        assert resends == []

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize(("count", "size", "most"), [(1, 0, 9), (600, 0, 420), (100, 40_000, 45)])
def test_resends_to_a_stalled_receiver_stay_within_the_budget(resends, count, size, most):
    async def scenario(sim):
        office = await office_of(sim)
        sim.freeze("archive0")
        replies = upload(office, count, size)
        await asyncio.sleep(10)
        assert most // 2 < len(resends) <= most
        sim.thaw("archive0")
        assert max(each.pages for each in await replies) == max(1, count // 20)

    Simulation(seed=1).run(scenario)


def test_pauses_between_resends_grow(resends):
    async def scenario(sim):
        office = await office_of(sim)
        sim.freeze("archive0")
        reply = upload(office, 1)
        await asyncio.sleep(60)
        assert (round(resends[1] - resends[0]), round(resends[-1] - resends[-2])) == (1, 4)
        sim.thaw("archive0")
        await reply

    Simulation(seed=1).run(scenario)


@pytest.mark.extended
def test_useful_resends_get_a_burst_past_a_frozen_copy():
    async def scenario(sim):
        office = await office_of(sim, copies=2)
        await asyncio.sleep(10)
        sim.freeze("archive0")
        assert max(each.pages for each in await upload(office, 2000, timeout_s=45)) == 100

    Simulation(seed=1).run(scenario)


@pytest.fixture(autouse=True)
def small_queue(monkeypatch):
    """The simulated transport repeats a write after a second, so less than a second of the line may be in flight."""
    monkeypatch.setattr(_publish_queue, "MIN_BYTES", 50_000)


async def slow_publisher(sim, *agents):
    """Return a node whose line stores about five events of 20 kB each second."""
    office = await sim.node("office", agents=agents)
    await office.publish(Scan(folder="first"), durable=True)
    sim.uplink("office", bytes_per_s=100_000)
    return office


def publish(office, count, size=20_000, **options):
    calls = (office.publish(Scan(folder=str(at), image=bytes(size)), durable=True, **options) for at in range(count))
    return asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.parametrize(("count", "size", "most_events"), [(200, 20_000, 1024), (80, 60_000, 1024), (200, 20_000, 3)])
def test_publishes_outwait_their_default_timeout_in_order(monkeypatch, count, size, most_events):
    monkeypatch.setattr(_publish_queue, "MAX_EVENTS", most_events)
    if most_events == 3:
        monkeypatch.setattr(_publish_queue, "MIN_BYTES", 1 << 40)

    async def scenario(sim):
        stored = await publish(await slow_publisher(sim), count, size)
        assert [getattr(each, "sequence", each) for each in stored] == list(range(2, count + 2))

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("signed", [False, True])
def test_blocked_event_loop_fails_no_publish_of_a_burst(signed):
    stored = []

    class Scanner(Agent):
        @on(Folder)
        async def scan(self, folder, ctx):
            stored.extend(await publish(ctx, folder.pages))

    async def scenario(sim):
        office = await slow_publisher(sim, Scanner())
        await office.publish(Folder(pages=20))
        await asyncio.sleep(0.1)
        sim.disconnect("office")  # The acknowledgements are late too.
        sim.pause("office")
        await asyncio.sleep(40)
        sim.resume("office")
        sim.reconnect("office")
        await sim.until(lambda: stored)
        assert {getattr(each, "sequence", each) for each in stored} == set(range(2, 22))

    Simulation(seed=1, signed=signed).run(scenario)


def test_explicit_timeout_of_a_publish_includes_the_queue():
    async def scenario(sim):
        office = await slow_publisher(sim)
        burst = publish(office, 300)
        await asyncio.sleep(0.01)
        started_s = sim.now()
        with pytest.raises(StorageFailed, match="was not sent within 2 s"):
            await office.publish(Scan(folder="urgent"), durable=True, timeout_s=2)
        assert round(sim.now() - started_s) == 2
        assert (await burst)[-1].sequence == 301

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_waiting_publishes_end_together_and_free_the_queue(is_cancelled):
    async def scenario(sim):
        office = await slow_publisher(sim)
        sim.disconnect("office")
        started_s, burst = sim.now(), publish(office, 300)
        if is_cancelled:
            await asyncio.sleep(1)
            burst.cancel()
            await asyncio.wait([burst])
            assert isinstance(burst.exception(), asyncio.CancelledError)
        else:
            assert {isinstance(each, StorageFailed) for each in await burst} == {True}
            assert round(sim.now() - started_s) == 30
        sim.reconnect("office")
        assert (await publish(office, 100))[-1].sequence == 101

    Simulation(seed=1).run(scenario)
