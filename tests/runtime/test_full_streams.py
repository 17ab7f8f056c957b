"""Durable events wait while the dead letter queue or the record of attempts is full."""

from contextlib import suppress
from itertools import count

import pytest

from agentbus import Agent, Message, Node, StreamLimits, on
from agentbus.errors import StorageFull
from agentbus.messaging._durable import _durable_streams
from agentbus.messaging._durable._durable_streams import dead_spec
from bench._harness.nats_server import NatsServer
from bench._harness.waiting import until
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
