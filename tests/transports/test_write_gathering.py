"""The next group opens while its writers compute, and takes all writes that arrive until it is open."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from agentbus.transports.nats import _write_grouper
from agentbus.transports.nats._jetstream_api_requests import ApiOutcome, ApiReply
from agentbus.transports.nats._write_grouper import LONGEST_GATHERING_S, WriteGrouper
from tests.entities.journal import simulated
from tests.virtual_loop import run_virtually

SYNC_S = 0.0025
HALF_S = 2 * SYNC_S
"""The time to open a batch, and the time to commit it."""


class SlowStream:
    """A stream on a slow disk in virtual time, because a real server's times vary. It does one thing at a time."""

    shares_syncs = True

    def __init__(self, monkeypatch, sync_s=SYNC_S, files_s=0.0):
        self.sync_s = sync_s
        self._files_s = files_s  # the time for the files in each half of a batch
        self.loop = asyncio.get_running_loop()
        self.stored = []  # the time and the size of each group or single write
        self.syncs = 0
        self.cancellations = 0
        self.answers_opening = True
        self.uploads = SimpleNamespace(room=1 << 20, sent=lambda _: None)
        self._busy_until_s = 0.0
        self._receivers = []
        self._count = 0
        monkeypatch.setattr(_write_grouper, "perf_counter", self.loop.time)
        self.grouper = WriteGrouper(self, self, drops_old=False)
        for _ in range(2):
            self.grouper.costs.time_singles(self.loop.time(), sync_s, 1, 0.0)

    def _current_link(self):
        return SimpleNamespace(rtt_s=1e-6)

    def expect_denial(self, *_):
        pass

    def listen(self, receiver):
        self._receivers.append(receiver)
        return str(len(self._receivers) - 1)

    def forget(self, reply):
        if reply:
            self._receivers[int(reply)] = lambda _: None

    def _sync(self, count):
        self.syncs += count
        self._busy_until_s = (
            max(self._busy_until_s, self.loop.time()) + count * self.sync_s + count // 2 * self._files_s
        )
        return self._busy_until_s

    def send(self, *_):
        self.cancellations += 1
        self._count = 0

    def ask(self, questions):
        *_, (_, _, reply, block) = questions
        if not self._count:
            self._sync(2)
        self._count += len(questions)
        body = b""
        if b"Commit" in block:
            body = b'{"stream":"kv","seq":99,"batch":"b","count":%d}' % self._count
            self.stored.append((self._sync(2), self._count))
            self._count = 0
        if body or self.answers_opening:
            answer = ApiReply(ApiOutcome.ANSWERED, body)
            self.loop.call_at(self._busy_until_s, lambda: self._receivers[int(reply)](answer))

    async def write(self, weight=1, condition=""):
        write = Write(self, weight, condition)
        self.grouper.submit(write)
        try:
            await write.answer
        finally:
            self.grouper.end(write, answered=not write.answer.cancelled())

    async def write_after(self, pause_s, condition=""):
        await asyncio.sleep(pause_s)
        await self.write(condition=condition)

    async def first_group(self, weight=1):
        """Store a group of 16 writes, and return the time of its end."""
        await asyncio.gather(self.write(99), *(self.write(weight) for _ in range(15)))
        assert [size for _, size in self.stored] == [16]
        return self.stored.pop()[0]


class Write:
    size = 1

    def __init__(self, stream, weight, condition):
        self.weight = weight
        self.answer = stream.loop.create_future()
        self._stream = stream
        self._condition = condition

    def is_open(self):
        return not self.answer.done()

    def messages(self):
        return [("kv.a", b"", b"NATS/1.0\r\n\r\n", self._condition)]

    def send_alone(self):
        self._stream.stored.append((at_s := self._stream._sync(self.weight), 1))
        self._stream.loop.call_at(at_s, self.set_stored)

    def set_stored(self, *_):
        if self.is_open():
            self.answer.set_result(None)


@pytest.mark.parametrize(
    ("pauses_s", "expected_s"),
    [
        ([0.001] * 16, 0.001 + 2 * HALF_S),
        ([0.0] + [0.004] * 15, 2 * HALF_S),
        ([0.0] + [0.004] * 13, 2 * HALF_S),
        ([0.001] * 8 + [0.005] * 8, 0.001 + 2 * HALF_S),
    ],
    ids=["all return", "one is early", "two leave", "half are slow"],
)
@simulated
async def test_group_opens_with_the_first_writer_and_takes_the_others(sim, monkeypatch, pauses_s, expected_s):
    stream = SlowStream(monkeypatch)
    assert not stream.grouper.is_grouping
    start_s = await stream.first_group()
    await asyncio.gather(*map(stream.write_after, pauses_s))
    assert stream.stored == [(pytest.approx(start_s + expected_s, abs=1e-4), len(pauses_s))]
    assert stream.grouper.is_grouping
    await sim.sleep(LONGEST_GATHERING_S)
    assert not stream.grouper.is_grouping


@pytest.mark.parametrize(("count", "expected_s"), [(16, 0.001), (14, LONGEST_GATHERING_S)])
@simulated
async def test_group_does_not_wait_long_for_a_distant_server_to_open_it(sim, monkeypatch, count, expected_s):
    stream = SlowStream(monkeypatch)
    start_s = await stream.first_group()
    stream.answers_opening = False
    await asyncio.gather(stream.write(), *(stream.write_after(0.001) for _ in range(count - 1)))
    assert stream.stored == [(pytest.approx(start_s + max(expected_s, HALF_S) + HALF_S, abs=1e-4), count)]


@simulated
async def test_writer_that_stays_alone_opens_only_one_batch(sim, monkeypatch):
    stream = SlowStream(monkeypatch)
    await stream.first_group()
    for _ in range(5):
        await stream.write()
    assert (stream.syncs, stream.cancellations) == (4 + 2 + 5, 1)


@simulated
async def test_batch_is_discarded_if_its_first_writer_has_given_up(sim, monkeypatch):
    stream = SlowStream(monkeypatch)
    await stream.first_group()
    first = asyncio.create_task(stream.write())
    stream.loop.call_later(0.002, first.cancel)
    await asyncio.gather(*(stream.write_after(0.001) for _ in range(10)))
    assert ([size for _, size in stream.stored], stream.cancellations) == ([10], 1)


@simulated
async def test_closing_sends_the_writes_of_an_open_batch(sim, monkeypatch):
    stream = SlowStream(monkeypatch)
    await stream.first_group()
    stream.loop.call_later(0.002, stream.grouper.send_all)
    await asyncio.gather(*(stream.write() for _ in range(10)))
    assert ([size for _, size in stream.stored], stream.cancellations) == ([1] * 10, 1)


@simulated
async def test_writes_that_depend_on_each_other_rarely_open_a_batch(sim, monkeypatch):
    async def writer():
        for _ in range(100):
            await stream.write_after(0.0001, condition="kv.a")

    stream = SlowStream(monkeypatch)
    await asyncio.gather(*(writer() for _ in range(16)))
    assert 0 < stream.cancellations < 16


async def run_turns(stream, width, count):
    """Run turns that write six times, and also wait for another stream. Each blocks the loop for 5 ms in all."""

    async def compute(seconds):
        for _ in range(3):
            stream.loop._jumping.now += seconds / 3 * rng.uniform(0.7, 1.3)
            await asyncio.sleep(0)

    async def caller():
        for _ in range(count):
            await compute(0.0006)
            for weight in (4,) if stream.grouper.is_grouping else (1, 1):
                await stream.write(weight)
            await compute(0.0005)
            await asyncio.sleep(stream.sync_s * rng.uniform(1, 4) + 0.001)
            await compute(0.0003)
            for _ in range(5):
                await compute(0.0005)
                await stream.write()
            await compute(0.0011)
            await asyncio.sleep(0.002)

    rng = random.Random(1)
    await asyncio.gather(*(caller() for _ in range(width)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sync_s", "width", "lowest_rate", "most_syncs"),
    [(0.0023, 4, 60, 7), (0.0023, 16, 110, 2.5), (0.0023, 64, 160, 1.3), (0.0003, 8, 190, 7), (0.0003, 64, 185, 1.5)],
)
def test_concurrent_turns_settle_on_the_faster_kind_of_write(monkeypatch, sync_s, width, lowest_rate, most_syncs):
    async def scenario():
        stream = SlowStream(monkeypatch, sync_s, files_s=0.00225)
        await run_turns(stream, width, 768 // width)
        assert stream.syncs / 768 <= most_syncs

    assert 768 / run_virtually(scenario()) > lowest_rate
