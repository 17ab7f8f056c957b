"""A bucket's reads are confirmed unless the program asks otherwise, and that costs nothing on a single server."""

import asyncio

import pytest

from agentbus import Node
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.transports.nats._jetstream import JetStream
from agentbus.transports.nats._quorum import confirmed
from harness.nats_server import NatsServer


def with_stale_reads(scenario):
    """Runs a scenario on a bucket whose former leader has the value Ada for the key a, and lacks the key b."""

    async def run(sim):
        bucket = await Bucket.open(await sim.node("web"), "seats", history=3)
        await bucket.put("a", b"Ada")
        await sim.sleep(20)
        sim.storage_faults(stale_read=1.0)
        await bucket.put("a", b"Alan")
        await bucket.put("b", b"Grace")
        await scenario(bucket)

    Simulation(seed=1).run(run)


def test_reads_of_a_key_are_stale_only_on_request():
    async def scenario(bucket):
        assert (await bucket.get("a")).value == b"Alan"
        assert (await bucket.get("a", confirmed=False)).value == b"Ada"
        assert [await bucket.revision("a"), await bucket.revision("a", confirmed=False)] == [2, 1]
        assert [each.value for each in await bucket.history("a")] == [b"Ada", b"Alan"]
        assert await bucket.history("b", confirmed=False) == ()

    with_stale_reads(scenario)


def test_listings_are_stale_only_on_request():
    async def scenario(bucket):
        assert [await bucket.keys("b"), await bucket.keys("b", confirmed=False)] == [("b",), ()]
        assert [len(await bucket.entries("b")), len(await bucket.entries("b", confirmed=False))] == [1, 0]

    with_stale_reads(scenario)


def test_modify_raises_only_the_refusal_of_the_current_value():
    def replacing(name):
        def change(value):
            if value != name:
                raise LookupError(value)
            return b"Edsger"

        return change

    async def scenario(bucket):
        with pytest.raises(LookupError, match="Alan"):
            await bucket.modify("a", replacing(b"Barbara"))
        await bucket.modify("a", replacing(b"Alan"))
        assert (await bucket.get("a")).value == b"Edsger"

    with_stale_reads(scenario)


@pytest.mark.slow
async def test_confirmed_read_on_a_single_server_takes_one_request(tmp_path, monkeypatch):
    server, calls, api = NatsServer(tmp_path).start(), [], JetStream.api

    async def counted(self, call, *arguments):
        calls.append(call)
        return await api(self, call, *arguments)

    try:
        async with Node(server.url) as node:
            bucket = await Bucket.open(node, "seats")
            await bucket.put("a", b"Ada")
            monkeypatch.setattr(JetStream, "api", counted)
            assert (await bucket.get("a")).value == b"Ada"
            assert await bucket.get("b") is None
            assert [call for call in calls if bucket.stream in call] == [f"STREAM.MSG.GET.{bucket.stream}"] * 2
    finally:
        server.stop()


@pytest.mark.parametrize(("silence_s", "waits"), [(0.9, False), (3.0, True)])
def test_identity_waits_for_a_heartbeat_only_if_a_follower_is_silent(silence_s, waits):
    class Leader:
        """Its first follower answers a heartbeat at each full second."""

        restricted = True

        async def api(self, *_):
            silences_s = (asyncio.get_running_loop().time() % 1 or 1, silence_s)
            followers = [{"active": int(each * 1e9)} for each in silences_s]
            return {"config": {"num_replicas": 3}, "cluster": {"leader": "one", "replicas": followers}}

    async def scenario(sim):
        time = asyncio.get_running_loop().time
        await sim.sleep(0.5 - time() % 1)
        began_s = time()
        await confirmed(Leader(), "seats", lambda: asyncio.sleep(0), began_s + 30)
        assert (time() > began_s) == waits

    Simulation(seed=1).run(scenario)
