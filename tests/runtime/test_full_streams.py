"""Durable events wait while the dead letter queue or the record of attempts is full."""

from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Message, Node, StreamLimits, on
from agentbus.entities import Entity
from agentbus.errors import StorageFull
from agentbus.messaging._durable import _durable_streams
from agentbus.messaging._durable._durable_streams import dead_spec
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.entities.journal import simulated


class Click(Message, package="full"):
    page: str


class Failing(Agent):
    def __init__(self):
        self.runs = 0

    @on(Click, durable="failing", max_deliver=1)
    async def count(self, click, ctx):
        self.runs += 1
        raise KeyError("referrer")


@pytest.mark.slow
@pytest.mark.parametrize(("size", "room"), [(20_000, 30_000), ((1 << 20) - 400, 2_800_000)])
@simulated
async def test_a_full_dead_letter_queue_keeps_its_letters_and_the_new_reason(sim, size, room):
    """The first piece of the large letter fits, and must not be stored twice."""
    agent, fitting = Failing(), room // size
    node = await sim.node("a", agents=[agent])
    await node.transport.ensure_stream(dead_spec(node.subjects.realm, StreamLimits(max_bytes=room, shrink=True)))
    for _ in range(fitting + 1):
        await node.publish(Click(page="x" * size), durable=True)
        await sim.sleep(1)
    await sim.sleep(200)
    letters = await node.dead_letters.ls()
    assert [letter.sequence for letter in letters] == list(range(1, fitting + 1))
    for letter in letters:
        await node.dead_letters.drop(letter.number)
    await sim.sleep(200)
    (late,) = await node.dead_letters.ls()
    assert (late.reason, agent.runs) == ("KeyError: 'referrer'", fitting + 1)
    await node.dead_letters.drop(late.number)
    assert (await node.transport.stream_state(node.streams.dead)).size == 0


class View(Message, package="full"):
    page: str


SMALL = StreamLimits(max_bytes=1 << 20)


def counter(broken, handled, base=Agent, **options):
    class Counter(base):
        state = View

        @on(Click, **options)
        async def count(self, click, ctx):
            if broken:
                raise KeyError("referrer")
            await ctx.publish(View(page=click.page[:8000]), durable=True)
            handled.append(int(click.page))

    return Counter()


async def fill_queue_and_log(sim, agent):
    """Return a publishing node, the number of accepted events, and the last refusal."""
    web, accepted, refusals = await sim.node("web", durable=SMALL), 0, []
    await sim.node("office", agents=[agent], durable=SMALL)
    for _ in range(4):
        try:
            while True:
                await web.publish(Click(page=f"{accepted:<16000}"), durable=True)
                accepted += 1
        except StorageFull as error:
            refusals.append(str(error))
        await sim.sleep(30)
    return web, accepted, refusals[-1]


@pytest.mark.slow
@simulated
async def test_fixed_release_handles_the_events_that_the_full_queue_has_refused(sim):
    broken, handled = [True], []
    web, accepted, refusal = await fill_queue_and_log(sim, counter(broken, handled, durable="counter"))
    assert "dead retry --all" in refusal
    await sim.stop("office")
    broken.clear()
    await sim.restart("office")
    await sim.sleep(40)
    letters = await web.dead_letters.ls()
    assert 0 < len(handled) == accepted - len(letters)
    for letter in letters:
        await web.dead_letters.retry(letter.number)
    await sim.sleep(5)
    assert sorted(handled) == list(range(accepted))


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"durable": "counter", "max_deliver": 2}, {"base": Entity, "key": lambda click: click.page.strip()}]
)
@simulated
async def test_letters_can_be_retried_while_failed_events_fill_the_log(sim, options):
    broken, handled = [True], []
    web, accepted, _ = await fill_queue_and_log(sim, counter(broken, handled, **options))
    broken.clear()
    for _ in range(4):
        with suppress(StorageFull):
            for letter in await web.dead_letters.ls():
                await web.dead_letters.retry(letter.number)
        await sim.sleep(40)
    assert sorted(handled) == list(range(accepted))


@simulated
async def test_retried_letters_leave_room_for_the_events_of_their_handler(sim):
    broken, handled = [True], []
    web, _, _ = await fill_queue_and_log(sim, counter(broken, handled, durable="counter", max_deliver=1))
    await sim.stop("office")
    with suppress(StorageFull):
        for letter in await web.dead_letters.ls():
            await web.dead_letters.retry(letter.number)
    assert 7 / 8 < (await web.transport.stream_state(web.streams.log)).fullest[1] < 59 / 64


@pytest.mark.slow
async def test_a_node_enlarges_the_full_record_of_attempts(tmp_path, monkeypatch):
    monkeypatch.setattr(_durable_streams, "SEEN_BYTES", 2000)
    agent, server = Failing(), NatsServer(tmp_path).start()
    try:
        async with Node(server.url, realm="shop", agents=[agent]) as node:
            await node.streams.ensure_seen()
            with suppress(StorageFull):
                for number in count():
                    await node.transport.store(f"shop.seen.retired{number}", b"", message_id=str(number))
            await node.publish(Click(), durable=True)
            await until(lambda: agent.runs == 1)
            assert (await node.transport.stream_state(node.streams.seen)).limits.max_bytes == 4000
    finally:
        server.stop()
