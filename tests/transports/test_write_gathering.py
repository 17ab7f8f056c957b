"""After a group, the next group waits for the writers that return, but not long for those that have left."""

import asyncio
from types import SimpleNamespace

import pytest

from agentbus.transports.nats import _write_grouper
from agentbus.transports.nats._jetstream_api_requests import ApiOutcome, ApiReply
from agentbus.transports.nats._write_costs import RETURN_S
from agentbus.transports.nats._write_grouper import WriteGrouper
from tests.entities.journal import simulated

SYNC_S = 0.005
GROUP_S = 4 * SYNC_S


class SlowStream:
    """A stream on a slow disk in virtual time, because a real server's times vary."""

    def __init__(self, monkeypatch):
        self.loop = asyncio.get_running_loop()
        self.groups = []  # the time and the size of each group
        self.uploads = SimpleNamespace(room=1 << 20, sent=lambda _: None)
        monkeypatch.setattr(_write_grouper, "perf_counter", self.loop.time)
        self.grouper = WriteGrouper(self, self, drops_old=False)
        for _ in range(2):
            self.grouper.costs.time_singles(self.loop.time(), SYNC_S, 1, 0.0)

    def forget(self, *_):
        pass

    expect_denial = forget

    def listen(self, receiver):
        self.receiver = receiver
        return "reply"

    def ask(self, questions):
        self.groups.append((self.loop.time(), len(questions)))
        body = b'{"stream":"kv","seq":99,"batch":"b","count":%d}' % len(questions)
        self.loop.call_later(GROUP_S, self.receiver, ApiReply(ApiOutcome.ANSWERED, body))

    async def write(self, weight):
        stored = self.loop.create_future()
        self.grouper.submit(
            SimpleNamespace(
                weight=weight,
                size=1,
                is_open=lambda: True,
                messages=lambda: [("kv.a", b"", b"NATS/1.0\r\n\r\n", "")],
                set_stored=lambda *_: stored.set_result(None),
            )
        )
        await stored


@pytest.fixture(autouse=True)
def no_direct_writes(monkeypatch):
    monkeypatch.setattr(WriteGrouper, "_send_alone", lambda *_: pytest.fail("a write was sent alone"))
    submit = WriteGrouper.submit

    def hold(grouper, write):
        grouper._alone_weight = 99  # The first write of a wave would be sent at once.
        submit(grouper, write)
        grouper._alone_weight = 0

    monkeypatch.setattr(WriteGrouper, "submit", hold)


@pytest.mark.parametrize(
    ("first_weight", "pauses_s", "expected_s"),
    [
        (1, [0.001] * 16, 0.001),
        (4, [0.001] * 16, 0.001),
        (1, [0.001] * 14, 0.001 + RETURN_S),
        (1, [0.001] * 8 + [0.008] * 8, 0.008),
        (1, [0.001] * 15 + [0.002], 0.002),
    ],
    ids=["all return", "batches return as single writes", "two leave", "half are slow", "one is a little late"],
)
@simulated
async def test_next_group_starts_soon_and_has_all_returning_writers(
    sim, monkeypatch, first_weight, pauses_s, expected_s
):
    async def writer(number):
        await stream.write(first_weight)
        if number < len(pauses_s):
            await sim.sleep(pauses_s[number])
            await stream.write(1)

    stream = SlowStream(monkeypatch)
    assert not stream.grouper.is_grouping
    await asyncio.gather(*map(writer, range(16)))
    (first_s, _), (second_s, size) = stream.groups
    assert (second_s - first_s - GROUP_S, size) == (pytest.approx(expected_s, abs=1e-4), len(pauses_s))
    assert stream.grouper.is_grouping
    await sim.sleep(GROUP_S)
    assert not stream.grouper.is_grouping
