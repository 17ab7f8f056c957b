"""Writes on a slow line are sent once, and leave room for other messages. These tests run in virtual time."""

import asyncio
import json
from contextlib import suppress

import pytest

from agentbus._support._subjects import matches
from agentbus.errors import PayloadTooLarge, StorageFailed
from agentbus.storage import Bucket
from agentbus.storage.leases._model import Done, Holder, LeaseRecord, Unknown
from agentbus.storage.leases._model import Write as Renewal
from agentbus.storage.leases._service import Leases
from agentbus.transports._interface import StreamSpec, Write
from agentbus.transports.nats._transport import NatsTransport

from .nats_world import FakeBroker, run_on_loopback, until

pytestmark = pytest.mark.slow

RATE = 250_000
PHOTO = bytes(100_000)


class DistantBroker(FakeBroker):
    """A broker behind a proxy that accepts all bytes at once, and forwards `rate` bytes per second."""

    def __init__(self):
        super().__init__(info={"jetstream": True})
        self.rate = RATE
        self.writes = []
        self.lost_replies = 0
        self.round_trip_s = 0.0  # It delays only the PONGs, which pace the writes.

    async def _serve(self, reader, writer):
        reader._limit = 1 << 30
        self.connections.append(writer)
        self._tasks.add(asyncio.current_task())
        writer.write(b"INFO %b\r\n" % json.dumps(self._info).encode())
        with suppress(ConnectionError, EOFError):
            while line := await reader.readline():
                await self._awake.wait()
                match line.decode().split():
                    case ["PING"] if self.round_trip_s:
                        asyncio.get_running_loop().call_later(self.round_trip_s, writer.write, b"PONG\r\n")
                    case ["PING"]:
                        writer.write(b"PONG\r\n")
                    case ["SUB", subject, number]:
                        self._subscriptions[subject] = number
                    case ["PUB", *_, size]:
                        await self._carry(reader, int(size))
                    case ["HPUB", subject, *reply, _, size]:
                        await self._carry(reader, int(size))
                        self.writes.append(subject)
                        if self.lost_replies:
                            self.lost_replies -= 1
                        elif reply:
                            self._acknowledge(reply[0])
        writer.close()

    async def _carry(self, reader, size):
        await reader.readexactly(size + 2)
        await asyncio.sleep(size / self.rate)

    def _acknowledge(self, reply):
        answer = {"stream": "log", "seq": len(self.writes)}
        if reply.endswith(".2.$FI"):
            answer |= {"batch": "b", "count": int(reply.split(".")[-3])}
        elif reply.endswith(".$FI"):
            return
        elif ".batch." in self.writes[-1]:
            answer["count"] = sum(".batch." in each for each in self.writes)
        body = json.dumps(answer, separators=(",", ":"))
        (number,) = (number for pattern, number in self._subscriptions.items() if matches(pattern, reply))
        self.say(f"MSG {reply} {number} {len(body)}\r\n{body}\r\n".encode())


def run(scenario):
    async def program():
        async with DistantBroker() as broker:
            transport = NatsTransport(f"nats://{broker.where}", makes_streams=False)
            try:
                await transport.connect()
                await transport.ensure_stream(StreamSpec(name="log", subjects=("farm.log.>",), bursts=True))
                await scenario(broker, transport)
                assert transport.statistics().reconnects == 0
            finally:
                await transport.close()

    run_on_loopback(program())


def now():
    return asyncio.get_running_loop().time()


def store_each(transport, subjects, body=PHOTO, **options):
    transport.together("farm.log.a").crowded = True
    writes = [transport.store(subject, body, message_id=subject, **options) for subject in subjects]
    return asyncio.gather(*writes, return_exceptions=True)


def numbered(prefix, count):
    return [f"{prefix}.{number}" for number in range(count)]


@pytest.mark.parametrize(
    ("prefix", "size"), [("farm.log", 100_000), ("farm.log", 20_000), ("$KV.b", 100_000), ("$KV.b.batch", 100_000)]
)
def test_backlog_is_sent_once_and_in_order_while_pings_and_leases_pass(prefix, size):
    async def scenario(broker, transport):
        subjects = numbered(prefix, 2_000_000 // size)
        if "batch" in prefix:
            writes = [Write(subject=subject, body=bytes(size)) for subject in subjects]
            backlog = asyncio.create_task(transport.store_all(writes, message_id="batch"))
        else:
            backlog = store_each(transport, subjects, bytes(size))
        await asyncio.sleep(2)
        await transport.flush(timeout_s=1.5)
        await transport.store("$KV.b.lease", b"mine", message_id="lease", expected=0, timeout_s=1.5)
        await transport.store("$KV.b.heartbeat", b"alive", message_id="heartbeat", timeout_s=1.5)
        assert {each.stream for each in await backlog} == {"log"}
        await transport.flush()
        broker.writes.remove("$KV.b.lease")
        broker.writes.remove("$KV.b.heartbeat")
        assert broker.writes == subjects

    run(scenario)


@pytest.mark.parametrize("options", [{}, {"headers": {}}, {"expected": 0}], ids=["burst", "alone", "conditional"])
def test_writes_behind_a_large_live_message_are_sent_once(options):
    async def scenario(broker, transport):
        transport.send("video", bytes(1_000_000))
        stored = await store_each(transport, numbered("farm.log", 8), b"x", **options)
        await transport.flush()
        assert [each.sequence for each in stored] == list(range(1, 9))
        assert len(broker.writes) == 8
        assert not transport.together("farm.log.a").delayed

    run(scenario)


def test_small_write_does_not_pass_a_write_to_the_same_key():
    async def scenario(broker, transport):
        large = store_each(transport, numbered("$KV.b", 5))
        same_key, other_key = await store_each(transport, ["$KV.b.4", "$KV.b.other"], b"x")
        assert other_key.sequence < (await large)[-1].sequence < same_key.sequence
        assert not transport._stream.inbox.uploads._subject_tags

    run(scenario)


def test_burst_in_transit_keeps_its_deadline():
    async def scenario(broker, transport):
        transport.send("video", bytes(1_000_000))
        began_s = now()
        results = await store_each(transport, numbered("farm.log", 8), b"x", timeout_s=2)
        assert {type(each) for each in results} == {StorageFailed}
        assert now() - began_s == pytest.approx(2, abs=0.1)

    run(scenario)


def test_lost_acknowledgement_is_retried_a_second_after_the_arrival():
    async def scenario(broker, transport):
        broker.lost_replies = 1
        began_s = now()
        await transport.store("farm.log.a", bytes(2 * RATE), message_id="a")
        assert len(broker.writes) == 2
        assert now() - began_s == pytest.approx(2 + 1 + 2, abs=0.5)

    run(scenario)


def test_waiting_writes_that_fail_are_not_sent_and_block_no_other():
    async def scenario(broker, transport):
        late = store_each(transport, numbered("farm.log", 20), timeout_s=1.5)
        huge = store_each(transport, ["farm.log.huge"], bytes(2 << 20))
        await store_each(transport, ["farm.log.last"])
        assert isinstance((await late)[-1], StorageFailed)
        assert isinstance((await huge)[0], PayloadTooLarge)
        assert broker.writes[-1] == "farm.log.last"
        assert len(broker.writes) < 10

    run(scenario)


@pytest.mark.parametrize(("size", "limit_s"), [(100_000, 4.1), (1_000_000, 12.1)])
def test_dead_link_is_noticed_during_an_upload(size, limit_s):
    async def scenario(broker, transport):
        broker.pause()
        backlog = store_each(transport, numbered("farm.log", 5), bytes(size), timeout_s=13)
        assert await until(lambda: not transport.connected, "noticed") <= limit_s
        await transport.close()
        await backlog

    run(scenario)


@pytest.mark.parametrize("heartbeats", [0, 1])
def test_unused_window_forgets_a_fast_line(heartbeats):
    async def scenario(broker, transport):
        broker.rate = 50 * RATE
        await store_each(transport, numbered("farm.log.fast", 50))
        assert transport.upload_window_bytes > 4 * RATE
        broker.rate = RATE
        for second in range(5):
            await store_each(transport, numbered(f"farm.log.beat{second}", heartbeats), bytes(100))
            await asyncio.sleep(1)
        backlog = store_each(transport, numbered("farm.log.slow", 50), bytes(20_000))
        await asyncio.sleep(0.1)
        await transport.flush(timeout_s=1)
        assert not any(isinstance(each, Exception) for each in await backlog)

    run(scenario)


@pytest.mark.parametrize("round_trip_s", [0.3, 0.6])
def test_window_follows_a_round_trip_that_has_grown(round_trip_s):
    async def scenario(broker, transport):
        broker.rate = 2 * RATE
        await store_each(transport, numbered("farm.log.near", 3), bytes(20_000))
        broker.round_trip_s = round_trip_s
        began_s = now()
        await store_each(transport, numbered("farm.log.far", 200), bytes(20_000))
        assert now() - began_s < 2 * 200 * 20_000 / broker.rate

    run(scenario)


def test_timeout_names_the_busy_line():
    async def scenario(broker, transport):
        outcomes = await store_each(transport, numbered("farm.log", 10), timeout_s=2)
        assert "is busy with this node's writes" in str(outcomes[-1])

    run(scenario)


def test_lease_operation_waits_for_a_lagging_connection_but_not_for_a_lost_reply():
    async def scenario(broker, transport):
        bucket = Bucket(transport, "leases", timeout_s=30, new_id=lambda: "id")
        leases = Leases(bucket, Holder(name="a", epoch=1))
        renewal = Renewal(record=LeaseRecord(holder=leases.me, token=1, stale_s=15), expected=1)
        broker.lost_replies = 10
        began_s = now()
        assert await leases.ask("key", renewal, 1) == Unknown()
        assert now() - began_s < leases.config.ask_s + 0.1
        broker.lost_replies = 0
        transport.send("farm.live", bytes(4 * RATE))
        assert isinstance(await leases.ask("key", renewal, 1), Done)

    run(scenario)


def test_window_follows_the_rate_of_the_line():
    async def scenario(broker, transport):
        for rate in (10 * RATE, RATE):
            broker.rate = rate
            await store_each(transport, numbered(f"farm.log.{rate}", 100), bytes(40_000))
            assert 0.1 * rate < transport.upload_window_bytes < 0.6 * rate

    run(scenario)
