"""One link: what is read and written on it, how much may wait, and what it counts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
import structlog

from agentbus.errors import NotConnected, PayloadTooLarge, SubjectError
from agentbus.transports._interface import Headers, LinkState
from agentbus.transports.nats import _connection as nats_link
from agentbus.transports.nats._connection import HIGH_WATER, SLICE_S, WRITE_LIMIT, NatsConnection
from agentbus.transports.nats._jetstream_api_requests import ApiOutcome
from agentbus.transports.nats._subscriptions import NatsSubscription
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import FakeBroker, Heard, until


async def test_row_headers_over_the_limit(nats_servers: Callable[..., NatsServer], connect: Connect) -> None:
    """nats-py: a payload that fits max_payload, but not with its headers, makes the server close the connection."""
    server = nats_servers(extra="max_payload: 4096").start()
    heard = Heard()
    transport = await connect(server.url)
    assert transport.max_payload == 4096
    transport.subscribe("a", heard)
    headers = {"K": "v"}
    block = len(b"NATS/1.0\r\nK: v\r\n\r\n")
    with pytest.raises(PayloadTooLarge, match="4097 bytes, headers included"):
        transport.send("a", b"x" * (4097 - block), "", headers)
    with pytest.raises(PayloadTooLarge):
        await transport.store("a", b"x" * 4090, message_id="m")
    transport.send("a", b"x" * (4096 - block), "", headers)
    await transport.flush()
    assert len(heard.bodies) == 1
    assert transport.statistics().reconnects == 0
    assert transport.statistics().errors == {}


async def test_row_failing_requests_leave_nothing(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: request() leaks its future when publishing fails."""
    transport = await connect(nats_server.url)
    inbox = transport._stream.inbox
    for number in range(1000):
        with pytest.raises(PayloadTooLarge):
            await transport.store("a", bytes(transport.max_payload + 1), message_id=str(number))
    later = asyncio.get_running_loop().time() + 60.0
    for _ in range(1000):
        with pytest.raises(SubjectError):
            await inbox.ask("a b", b"", None, later)
    assert inbox.waiting == 0
    asked = [asyncio.create_task(inbox.ask("nobody.mute", b"", None, later)) for _ in range(100)]
    await until(lambda: all(task.done() for task in asked), "answered: no responders")
    assert inbox.waiting == 0


@pytest.mark.slow
async def test_row_slow_handler(nats_server: NatsServer, connect: Connect) -> None:
    """nats-py: 524,288 messages pending by default, then silent drops and one error_cb a message."""
    transport, sender = await connect(nats_server.url), await connect(nats_server.url)
    count = 0

    def raises(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        raise RuntimeError("on purpose")

    def counts(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        nonlocal count
        count += 1

    with structlog.testing.capture_logs() as logs:
        transport.subscribe("a", raises)
        transport.subscribe("a", counts)
        await transport.flush()
        for number in range(50_000):
            sender.send("a", b"x")
            if sender.congested:
                await sender.writable()
            elif number % 1000 == 0:
                await asyncio.sleep(0)
        await sender.flush(timeout_s=60.0)
        await transport.flush(timeout_s=60.0)
    assert count == 50_000
    assert transport.statistics().receiver_errors == 50_000
    faults = [entry for entry in logs if entry["event"] == "nats_fault"]
    assert 1 <= len(faults) <= 10, "logged at most once a second"
    assert faults[0]["kind"] == "receiver"


async def test_row_shared_inbox(nats_servers: Callable[..., NatsServer], connect: Connect) -> None:
    """nats-py: a shared _INBOX.: whoever may subscribe to it reads all replies."""
    allowed = 'publish: ">", subscribe: ["_INBOX.{0}.>"]'
    users = ", ".join(
        f"{{user: {name}, password: p, permissions: {{ {allowed.format(name)} }}}}" for name in ("one", "two")
    )
    server = nats_servers(extra=f"authorization {{ users: [{users}] }}").start()
    one = await connect(server.url, name="one", user="one", password="p")
    two = await connect(server.url, name="two", user="two", password="p")
    assert one.inbox.startswith("_INBOX.one.")
    assert one.inbox != NatsTransport(server.url, name="one").inbox
    answer = await one._stream.inbox.ask("nowhere", b"", None, asyncio.get_running_loop().time() + 60.0)
    assert answer.outcome is ApiOutcome.NO_RESPONDERS, "the answer to its own inbox came"
    two.subscribe(f"{one.inbox}.>", Heard())
    await two.flush()
    assert two.statistics().errors == {"permission": 1}
    assert two.connected, "a permissions violation closes nothing"


@pytest.mark.slow
async def test_congestion_is_told_and_bounded(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    nats_server.pause()
    chunk = bytes(256 * 1024)
    sent = 0
    while not transport.congested:
        transport.send("a", chunk)
        sent += len(chunk)
        assert sent < 32 * HIGH_WATER
    with pytest.raises(NotConnected, match="accepted too little"):
        await transport.writable(timeout_s=0.2)

    def overfill() -> None:
        for _ in range(2 * WRITE_LIMIT // len(chunk)):
            transport.send("a", chunk)

    with pytest.raises(NotConnected, match="await writable"):
        overfill()
    nats_server.resume()
    await transport.writable(timeout_s=60.0)
    assert not transport.congested


async def test_writable_ends_with_the_link(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    nats_server.pause()
    while not transport.congested:
        transport.send("a", bytes(500_000))
    waiting = asyncio.create_task(transport.writable(timeout_s=60.0))
    await asyncio.sleep(0)
    nats_server.kill()
    with pytest.raises(NotConnected, match="lost"):
        await waiting


async def test_pings_infos_and_nonsense_of_a_server(connect: Connect) -> None:
    async with FakeBroker() as broker:
        transport = await connect(f"nats://{broker.where}")
        broker.say(b"PING\r\n")
        await until(lambda: b"PONG\r\n" in broker.lines, "a PING is answered")
        broker.say(b"INFO {\"max_payload\": 9}\r\n-ERR 'permissions violation for x'\r\n")
        await until(lambda: transport.statistics().errors == {"permission": 1}, "counted")
        assert transport.connected
        broker.say(b"nonsense\r\n")
        await until(lambda: transport.statistics().errors.get("link_lost") == 1, "what is not NATS ends the link")
        await until(lambda: transport.connected, "back")


async def test_a_lone_message_goes_at_once_and_a_crowd_together(connect: Connect) -> None:
    line = b"PUB a 1\r\nx\r\n"
    async with FakeBroker() as broker:
        transport = await connect(f"nats://{broker.where}")
        link = transport._links.link
        assert link is not None
        await asyncio.sleep(0)

        async def turn(messages: int) -> tuple[int, int]:
            """How many of them are written at once, and how many at the end of the turn."""
            before = link.written
            for _ in range(messages):
                transport.send("a", b"x")
            at_once = link.written - before
            await asyncio.sleep(0)
            return at_once // len(line), (link.written - before) // len(line)

        await turn(1)
        assert await turn(1) == (1, 1)
        assert await turn(3) == (1, 3)
        assert await turn(3) == (0, 3)
        assert await turn(1) == (0, 1)
        assert await turn(1) == (1, 1)
        transport.hold()
        assert await turn(2) == (0, 2), "who says that more will come has one write"
        assert await turn(1) == (1, 1), "and makes no crowd of the next turn"
        transport.hold()
        assert await turn(0) == (0, 0)
        await until(lambda: broker.lines.count(b"PUB a 1\r\n") == 13, "all arrive")


class Paced:
    """A receiver whose messages take a slice each, by a clock of its own; it answers each. Keeps how many answers had
    been written when each message came."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.written: list[int] = []
        self.transport: NatsTransport
        monkeypatch.setattr(nats_link, "monotonic", lambda: self.now)

    async def hear(self, transport: NatsTransport, count: int) -> NatsConnection:
        """Subscribes, and lets `count` messages come at once."""
        link = transport._links.link
        assert link is not None
        subscription = transport.subscribe("a", self)
        assert isinstance(subscription, NatsSubscription)
        await transport.flush()
        self.transport, self._link, self._before = transport, link, link.written
        link.data_received(b"MSG a %d 1\r\nx\r\n" % subscription.number * count)
        return link

    def __call__(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self.written.append((self._link.written - self._before) // len(b"PUB b 1\r\nx\r\n"))
        self.transport.hold()
        self.transport.send("b", b"x")
        self.now += SLICE_S


async def test_what_a_slice_has_caused_is_written_before_the_next_is_read(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    paced = Paced(monkeypatch)
    async with FakeBroker() as broker:
        await paced.hear(await connect(f"nats://{broker.where}"), 4)
        assert paced.written == [0]
        await until(lambda: len(paced.written) == 4, "all are read")
        assert paced.written == [0, 1, 2, 3]
        await until(lambda: broker.lines.count(b"PUB b 1\r\n") == 4, "all answers arrive")


async def test_a_link_that_was_kept_waiting_reads_for_as_long(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    paced = Paced(monkeypatch)
    async with FakeBroker() as broker:
        await paced.hear(await connect(f"nats://{broker.where}"), 9)
        paced.now += 5 * SLICE_S  # others of the loop take that long
        await asyncio.sleep(0)
        assert len(paced.written) == 6, "one, five slices' pause, five"


async def test_what_came_before_a_loss_is_heard_before_it_is_told(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    paced = Paced(monkeypatch)
    heard_at_loss: list[int] = []

    def watcher(state: LinkState, reason: str) -> None:
        if state is LinkState.RECONNECTING:
            heard_at_loss.append(len(paced.written))

    async with FakeBroker() as broker:
        link = await paced.hear(await connect(f"nats://{broker.where}", watcher=watcher), 4)
        assert link._wire is not None
        link._wire.abort()
        await until(lambda: heard_at_loss, "the loss is told")
    assert heard_at_loss[0] == 4, "what is told later is the loss of the links after that"


async def test_a_lost_connection_frees_the_caches_of_its_parser(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The garbage collector may not free a frozen connection, so each reconnect would leak its caches."""
    paced = Paced(monkeypatch)
    async with FakeBroker() as broker:
        link = await paced.hear(await connect(f"nats://{broker.where}"), 4)
        link.reader.feed(b"MSG news 99 0\r\n\r\n" * 2)
        assert link.reader._lines
        assert link.reader._subjects
        link.lose("a test")
        assert (link.reader._lines, link.reader._subjects) == ({}, {})


async def test_statistics(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    transport.subscribe("a", Heard())
    transport.send("a", b"xyz")
    await transport.flush()
    statistics = transport.statistics()
    assert (statistics.sent, statistics.received, statistics.bytes_received) == (1, 1, 3)
    assert statistics.bytes_sent > 3
    assert 0 < statistics.rtt_s < 30
    assert (statistics.reconnects, statistics.dropped_settlements, statistics.last_error) == (0, 0, "")
