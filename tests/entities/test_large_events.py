"""An entity does not download a large event again at each poll of a growing log."""

from types import SimpleNamespace

import pytest

from agentbus.entities._log_watch import CHECK_S, LogWatch
from agentbus.messaging._durable._rewinds import LogHistory
from agentbus.transports.memory import _stream_registry

from .journal import Journal, Noted, lines, note, simulated
from .test_rewinds import lose_log_since, notes

LARGE = "x" * 100_000


class Counting(Journal):
    async def write(self, text, ctx):
        ctx.state.lines.append(text[:4])


@pytest.mark.slow
@pytest.mark.parametrize("lag", ["none", "one key", "all keys"])
@simulated
async def test_polls_of_a_growing_log_rarely_download_an_event(sim, lag, monkeypatch):
    downloads = []
    message_of = _stream_registry.message_of

    def counted(entry):
        if entry and entry.size > len(LARGE):
            downloads.append(entry.sequence)
        return message_of(entry)

    monkeypatch.setattr(_stream_registry, "message_of", counted)
    if lag == "all keys":
        monkeypatch.setattr("agentbus.entities._scheduler.MAX_BYTES", 3 * len(LARGE))
    node = await sim.node("a", agents={"journal": Counting()})
    await note(node, "k", LARGE, sleep_s=0 if lag == "none" else 60)
    for _ in range(39):
        await note(node, "k", LARGE)
        await sim.sleep(0.1)
    downloads.clear()
    for _ in range(40):
        await node.publish(Noted(), durable=True)
        await sim.sleep(1)
    assert len(downloads) <= 3
    await sim.sleep(20)
    assert len(await lines(node, "k")) == 40


@simulated
async def test_poll_does_not_pass_a_large_event_that_the_reader_has_not_received(sim):
    node = await sim.node("a", agents={"journal": Counting()})
    await note(node, "k", LARGE)
    await node.publish(Noted(), durable=True)
    await sim.sleep(3)
    for following in list(sim.broker.exchange._storage._followings):
        if following.stream.spec.name == node.streams.log:
            following.stop()
    await note(node, "k", LARGE)
    await sim.sleep(15)
    assert len(await lines(node, "k")) == 2


@pytest.mark.parametrize(("new", "pause_s", "connections"), [(3, 1, 1), (5, 1, 1), (9, 4, 1), (9, 1, 2)])
@simulated
async def test_rewind_is_detected_soon_after_a_large_proof(sim, new, pause_s, connections):
    node = await sim.node("web")
    await notes(node, LARGE, 5)
    first = await LogHistory(node.transport, node.streams.log).witness_at(1)

    class Behind:
        witness = first

    host = SimpleNamespace(port=node.port, connections=1)
    watch = LogWatch(host, node, {0: Behind()}, lambda: None)
    assert await watch.check()
    await sim.sleep(pause_s * CHECK_S)
    await lose_log_since(sim, node, 0)
    await notes(node, "new", new)
    host.connections = connections
    assert not await watch.check()
