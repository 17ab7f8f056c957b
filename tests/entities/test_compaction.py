"""The markers of deleted keys are removed, and no deleted state returns."""

import asyncio

import pytest

from agentbus import Message, Node, rpc
from agentbus.entities import Entity, _compaction
from agentbus.entities._compaction import Compactor
from agentbus.entities._model import entry_key
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.waiting import poll_until


class Cart(Message, package="tests.compaction"):
    key: str
    content: bytes


class Carts(Entity):
    state = Cart
    keep_receipts_s = 3600.0

    @rpc(Cart, Cart, key="key")
    async def swap(self, cart, ctx):
        before = Cart(content=ctx.state.content)
        if cart.content:
            ctx.state.content = cart.content
        else:
            ctx.delete()
        return before


async def swap(node, keys, content=b"", **options):
    carts = (node.request(Cart(key=key, content=content), Cart, to="carts", timeout_s=60, **options) for key in keys)
    return [cart.content for cart in await asyncio.gather(*carts)]


def names(prefix, count):
    return [f"{prefix}-{number}" for number in range(count)]


async def stored_keys(node):
    return len(await node.transport.subjects("KV_default_entity-carts", "$KV.default_entity-carts.key.>"))


@pytest.fixture(autouse=True)
def small_buckets_count(monkeypatch):
    monkeypatch.setattr(_compaction, "MIN_MESSAGES", 50)


@pytest.mark.slow
@pytest.mark.parametrize(("signed", "options"), [(False, {}), (True, {"id": "with a receipt"})])
def test_markers_do_not_accumulate_and_the_other_states_stay(signed, options):
    async def scenario(sim):
        node = await sim.node("a", agents=[Carts()])
        await swap(node, names("kept", 20), b"book", **options)
        for day in range(4):
            await swap(node, names(day, 100), b"pen", **options)
            await swap(node, names(day, 100))
            await sim.skip(86400)
        assert await stored_keys(node) <= 220
        await sim.stop("a")
        node = await sim.restart("a")
        assert await swap(node, names("kept", 20) + names(0, 20)) == [b"book"] * 20 + [b""] * 20

    Simulation(seed=1, signed=signed).run(scenario)


def test_change_during_a_pass_is_not_overwritten(monkeypatch):
    monkeypatch.setattr(_compaction, "CHECK_S", 100.0)

    async def scenario(sim):
        async def change_and_write(self, changes, write=Compactor._write):
            if any(change.key == entry_key("kept") for change in changes):
                monkeypatch.setattr(Compactor, "_write", write)
                await swap(node, ["kept", "deleted-0"], b"new")
            await write(self, changes)

        node = await sim.node("a", agents=[Carts()])
        await swap(node, ["kept", *names("deleted", 60)], b"old")
        await swap(node, names("deleted", 60))
        monkeypatch.setattr(Compactor, "_write", change_and_write)
        await sim.sleep(200)
        assert await stored_keys(node) == 2
        await sim.stop("a")
        assert await swap(await sim.restart("a"), ["kept", "deleted-0"]) == [b"new", b"new"]

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.extended
async def test_no_deleted_state_returns_when_the_server_is_killed(tmp_path, monkeypatch):
    """The deleted states share a file with a live state, and their markers are in a later file."""
    monkeypatch.setattr(_compaction, "MIN_MESSAGES", 1000)
    monkeypatch.setattr(_compaction, "CHECK_S", 0.5)
    monkeypatch.setattr(_compaction, "FULL_AT", 0.0)  # A pass that has ended early continues without new keys.
    monkeypatch.setattr(_compaction, "FORGOTTEN_S", 1.0)
    monkeypatch.setattr("agentbus.entities._engine.RENEW_S", 0.2)
    monkeypatch.setattr("agentbus.entities._renewals.IDLE_RENEW_S", 0.0)
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, agents=[Carts()]) as node:

            async def start_new_files():
                for _ in range(100):
                    await swap(node, ["filler"], bytes(250_000))

            await swap(node, names("deleted", 60), b"old")
            await swap(node, names("kept", 30), bytes(250_000))
            await start_new_files()
            await swap(node, names("deleted", 60))
            await start_new_files()
            monkeypatch.setattr(_compaction, "MIN_MESSAGES", 50)

            async def is_clean():
                return await stored_keys(node) == 31

            await poll_until(is_clean, timeout_s=100)
            # This key would keep the file with the expired markers.
            await (await Bucket.open(node, "entity-carts")).purge(_compaction.COUNT_KEY)
            await start_new_files()
        server.kill()
        server.start()
        async with Node(server.url) as node:
            assert len(await (await Bucket.open(node, "entity-carts")).keys("key.>")) == 31
    finally:
        server.kill()
