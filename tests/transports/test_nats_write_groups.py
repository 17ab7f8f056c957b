"""Concurrent writes share an atomic batch, and each of them still gets the result that it would get alone."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from agentbus import Message, Node, StreamLimits
from agentbus.errors import Conflict, PayloadTooLarge, StorageFailed, Unauthorized
from agentbus.messaging._durable._durable_streams import log_spec
from agentbus.transports._interface import Stored, StoredMessage, StreamSpec, Write
from agentbus.transports.nats import _jetstream, _stream_publisher, _write_grouper
from agentbus.transports.nats._transport import NatsTransport
from agentbus.transports.nats._write_costs import NEVER, WriteCosts
from agentbus.transports.nats._write_grouper import WriteGrouper
from harness.nats_server import NatsServer
from harness.site_network import SiteNetwork

from .conftest import Connect
from .nats_world import Proxy, until

type Servers = Callable[..., NatsServer]
type Operation = Callable[[NatsTransport, str], Awaitable[Any]]

LONG_S = 60.0
ONE_BATCH = "limits { batch { max_inflight_per_stream: 1 } }"


class Note(Message, package="tests.groups"):
    number: int


class FixedCosts(WriteCosts):
    """Makes the decision independent of this machine's disk."""

    def __init__(self, fewest: int) -> None:
        self._fewest = fewest
        super().__init__()

    fewest = property(lambda self: self._fewest, lambda self, _: None)

    def _estimate(self) -> None:
        pass


@pytest.fixture(autouse=True)
def patient_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    """An overloaded machine must not turn a group into single writes, or cause a retry."""
    monkeypatch.setattr(_jetstream, "FIRST_TRY_S", LONG_S)
    monkeypatch.setattr(_jetstream, "QUICK_TRY_S", LONG_S)
    monkeypatch.setattr(_stream_publisher, "FIRST_TRY_S", LONG_S)
    monkeypatch.setattr(_write_grouper, "ANSWER_S", LONG_S)
    monkeypatch.setattr(_write_grouper, "LONGEST_GATHERING_S", LONG_S)


def spec(name: str = "kv", **limits: Any) -> StreamSpec:
    return StreamSpec(
        name=name,
        subjects=(f"{name}.>",),
        limits=StreamLimits(max_bytes=1 << 24, **limits),
        per_subject=1,
        batches=True,
        message_ttl=True,
        refuse_when_full=True,
    )


def fix_costs(transport: Any, subject: str = "kv.a", fewest: int = 5) -> WriteGrouper:
    grouper = transport._stream.grouper_for(subject)
    grouper.costs = FixedCosts(fewest)
    return grouper


async def grouping(transport: NatsTransport) -> WriteGrouper:
    await transport.ensure_stream(spec(), timeout_s=LONG_S)
    return fix_costs(transport)


def expect_more(grouper: WriteGrouper) -> None:
    """Make the next write open a batch, as after a large group."""
    grouper._expected = 1000, 1000
    grouper._set_timer(LONG_S, grouper._send_held)


def put(transport: NatsTransport, key: str, **options: Any) -> Awaitable[Stored]:
    options = {"message_id": key, "timeout_s": LONG_S, **options}
    return transport.store(f"kv.{key}", key.encode(), **options)


def puts(transport: NatsTransport, name: str, count: int = 10, **options: Any) -> list[Awaitable[Stored]]:
    return [put(transport, f"{name}{number}", **options) for number in range(count)]


async def outcomes(writes: Iterable[Awaitable[Any]]) -> list[Any]:
    """Run the writes at once. The outcome of a failed write is the class of its error."""
    results = await asyncio.gather(*writes, return_exceptions=True)
    return [type(each) if isinstance(each, BaseException) else each for each in results]


def stored(first: int, count: int) -> list[Stored]:
    return [Stored(stream="kv", sequence=sequence) for sequence in range(first, first + count)]


async def contents(transport: NatsTransport, stream: str) -> list[StoredMessage]:
    found: list[StoredMessage] = []
    while message := await transport.after(stream, ">", found[-1].sequence if found else 0, timeout_s=LONG_S):
        found.append(message)
    return found


def random_wave(rng: random.Random, wave: int, last: dict[str, int]) -> list[Operation]:
    """Return concurrent writes. `last` has the sequence number of each key before the wave."""
    bad = rng.choice((0.0, 0.0, 0.03, 0.3))
    keys = [f"{area}.{number}" for area in "abcdefgh" for number in range(6)]
    plain_ids = [f"{earlier}:0" for earlier in range(wave)]

    def expected(*keys: str) -> int:
        current = max(last.get(key, 0) for key in keys)
        return rng.randint(0, current) if rng.random() < bad else current

    async def single(transport: NatsTransport, name: str, key: str, area: str = "", **options: Any) -> Any:
        among = f"{name}.{area}.*" if area else ""
        result = await transport.store(f"{name}.{key}", key.encode(), among=among, timeout_s=LONG_S, **options)
        return result.sequence, result.duplicate

    async def batch(transport: NatsTransport, name: str, pair: dict[str, int | None], message_id: str) -> Any:
        writes = [Write(subject=f"{name}.{key}", body=b"", expected=each) for key, each in pair.items()]
        results = await transport.store_all(writes, message_id=message_id, timeout_s=LONG_S)
        return [(each.sequence, each.duplicate) for each in results]

    operations: list[Operation] = []
    for number in range(rng.randint(8, 24)):
        key, message_id, kind = rng.choice(keys), f"{wave}:{number}", rng.random() if number else 0.0
        if kind < 0.45:
            if plain_ids and number and rng.random() < bad:
                message_id = rng.choice(plain_ids)
            plain_ids.append(message_id)
            options = rng.choice(({}, {"headers": {"Color": "red"}}, {"ttl_s": 3600}))
            operations.append(partial(single, key=key, message_id=message_id, **options))
        elif kind < 0.8:
            operations.append(partial(single, key=key, message_id=message_id, expected=expected(key)))
        elif kind < 0.9:
            newest = expected(*(each for each in keys if each[0] == key[0]))
            operations.append(partial(single, key=key, message_id=message_id, area=key[0], expected=newest))
        else:
            one, other = rng.sample(keys, 2)
            operations.append(partial(batch, pair={one: None, other: expected(other)}, message_id=message_id))
    return operations


@pytest.mark.parametrize("opens_early", [False, True])
@pytest.mark.parametrize(("seed", "max_messages"), [(1, -1), (2, -1), (3, 40)])
async def test_grouped_and_single_writes_have_the_same_results(
    nats_server: NatsServer, connect: Connect, seed: int, max_messages: int, opens_early: bool
) -> None:
    rng, transport, last = random.Random(seed), await connect(nats_server.url), dict[str, int]()
    for name in ("grouped", "single"):
        await transport.ensure_stream(spec(name, max_messages=max_messages), timeout_s=LONG_S)
    grouper = fix_costs(transport, "grouped.a")
    fix_costs(transport, "single.a", NEVER)

    async def state(name: str) -> list[Any]:
        messages = await contents(transport, name)
        return [(each.subject.partition(".")[2], each.sequence, each.body, each.headers) for each in messages]

    for wave in range(20):
        operations = random_wave(rng, wave, last)
        alone = await outcomes(operation(transport, "single") for operation in operations)
        if opens_early:
            expect_more(grouper)
        assert await outcomes(operation(transport, "grouped") for operation in operations) == alone, f"wave {wave}"
        last = {key: sequence for key, sequence, _, _ in await state("single")}
    assert await state("grouped") == await state("single")
    assert grouper.groups > 0


@pytest.mark.parametrize("among", ["kv.a.*", "kv.*.1", "kv.>"])
async def test_a_condition_on_a_pattern_sees_the_earlier_writes_of_its_wave(
    nats_server: NatsServer, connect: Connect, among: str
) -> None:
    transport = await connect(nats_server.url)
    await grouping(transport)
    first = await put(transport, "a.1")
    earlier = "b.1" if among == "kv.*.1" else "a.2"
    repeated = put(transport, "a.1")  # The first write of a wave is sent alone, and this one changes nothing.
    condition = put(transport, "a.1", message_id="again", expected=first.sequence, among=among)
    results = await outcomes([repeated, put(transport, earlier), condition, *puts(transport, "c")])
    assert results[1:] == [*stored(2, 1), Conflict, *stored(3, 10)]


async def test_later_writes_do_not_overtake_a_refused_group(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    nats_server.pause()
    refused = asyncio.create_task(outcomes([*puts(transport, "a"), put(transport, "a0", headers={})]))
    await until(lambda: grouper._group, "the group is sent")
    later = asyncio.create_task(outcomes(puts(transport, "b")))
    await until(lambda: len(grouper._held) == 10, "the later writes wait")
    nats_server.resume()
    assert await refused == [*stored(1, 10), Stored(stream="kv", sequence=1, duplicate=True)]
    assert await later == stored(11, 10)
    assert grouper.groups == 1


@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_stalled_group_keeps_its_results_and_its_order(
    nats_server: NatsServer, connect: Connect, is_refused: bool
) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    nats_server.pause()
    last = put(transport, "x", expected=1 if is_refused else 0)
    stalled = asyncio.create_task(outcomes([*puts(transport, "a", expected=0), last]))
    await until(lambda: grouper._group, "the group is sent")
    later = asyncio.create_task(outcomes(puts(transport, "b", 3)))
    await until(lambda: len(grouper._held) == 3, "the later writes wait")
    assert grouper._group is not None
    grouper._give_up(grouper._group)
    nats_server.resume()
    assert await stalled == ([*stored(1, 10), Conflict] if is_refused else stored(1, 11))
    assert await later == stored(11 if is_refused else 12, 3)


async def test_a_write_that_has_timed_out_while_it_waited_is_never_sent(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    nats_server.pause()
    stalled = asyncio.create_task(outcomes(puts(transport, "a")))
    await until(lambda: grouper._group, "the group is sent")
    patient = asyncio.create_task(outcomes(puts(transport, "b")))
    assert await outcomes([put(transport, "hurried", timeout_s=0.05)]) == [StorageFailed]
    nats_server.resume()
    assert await stalled + await patient == stored(1, 20)


@pytest.mark.parametrize("has_arrived", [False, True])
async def test_a_group_is_stored_once_if_the_connection_is_lost(
    nats_server: NatsServer, connect: Connect, has_arrived: bool
) -> None:
    async with Proxy(nats_server.port) as proxy:
        transport = await connect(f"nats://127.0.0.1:{proxy.port}")
        grouper = await grouping(transport)
        if has_arrived:
            grouper._receive = lambda *_: None  # The acknowledgement is lost.
        else:
            nats_server.pause()
        writing = asyncio.create_task(outcomes(puts(transport, "a", expected=0) + puts(transport, "b")))
        await until(lambda: grouper._group, "the group is sent")
        if has_arrived:
            await until(lambda: not transport._stream.inbox._listeners, "the group is stored")
            del grouper._receive
        else:
            nats_server.restart()
        proxy.cut()
        proxy.mend()
        results = await writing
        found = {each.message_id: each.sequence for each in await contents(transport, "kv")}
        assert [each.sequence for each in results] == [found[f"{name}{n}"] for name in "ab" for n in range(10)]
        assert sorted(found.values()) == list(range(1, 21))
        await transport.close()


async def test_closing_sends_and_ends_the_writes_in_and_behind_a_group(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    nats_server.pause()
    sent = asyncio.create_task(outcomes([*puts(transport, "a"), put(transport, "refused", expected=99)]))
    await until(lambda: grouper._group, "the group is sent")
    held = asyncio.create_task(outcomes(puts(transport, "b")))
    await until(lambda: grouper._held, "the later writes wait")
    closing = asyncio.create_task(transport.close(timeout_s=LONG_S))
    assert {each.__name__ for each in await sent + await held} == {"Closed"}
    assert grouper._timer is None
    nats_server.resume()
    await closing
    assert await put(await connect(nats_server.url), "next") == Stored(stream="kv", sequence=21)


async def test_a_condition_sees_that_an_earlier_write_has_displaced_its_message(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(replace(spec(max_messages=3), refuse_when_full=False))
    grouper = fix_costs(transport)
    first = await put(transport, "old")
    results = await outcomes([*puts(transport, "a"), put(transport, "old", message_id="new", expected=first.sequence)])
    assert results == [*stored(2, 10), Conflict]
    assert grouper.groups == 1


async def test_a_write_that_cannot_be_sent_spoils_no_other(nats_server: NatsServer, connect: Connect) -> None:
    nats_server.extra = "max_payload: 2048"
    nats_server.restart()
    transport = await connect(nats_server.url)
    await grouping(transport)
    fitting = transport.store("kv.fits", bytes(2048 - 30), message_id="f")  # It has no room for a batch's headers.
    too_large = transport.store("kv.large", bytes(2048), message_id="l")
    bad_header = put(transport, "h", headers={"a b": "c"})
    results = await outcomes([*puts(transport, "a"), fitting, too_large, bad_header, *puts(transport, "b")])
    assert results[:12] + results[13:] == [*stored(1, 11), PayloadTooLarge, *stored(12, 10)]
    assert results[12].__name__ == "ConfigurationError"


@pytest.mark.parametrize("restricted", [True, False])
@pytest.mark.parametrize("position", [0, 1, 5, 10])
async def test_a_forbidden_write_spoils_no_other_and_leaves_no_batch_open(
    nats_servers: Servers, connect: Connect, restricted: bool, position: int
) -> None:
    users = 'authorization { users = [{user: u, password: p, permissions: {publish: {deny: "kv.secret"}}}] }'
    server = nats_servers(extra=users, jetstream=ONE_BATCH).start()
    transport = await connect(f"nats://u:p@{server.where}", restricted=restricted)
    transport.makes_streams = True
    grouper = await grouping(transport)
    if not position:  # The forbidden write opens the batch.
        expect_more(grouper)
    writes = [asyncio.ensure_future(each) for each in puts(transport, "a", position)]
    forbidden = asyncio.ensure_future(put(transport, "secret"))
    writes += [asyncio.ensure_future(each) for each in puts(transport, "b", 10 - position)]
    assert await outcomes(writes) == stored(1, 10)
    if not restricted:  # Without a role, a denied write is not reported, and waits until its timeout.
        forbidden.cancel()
    assert await outcomes([forbidden]) == [Unauthorized if restricted else asyncio.CancelledError]
    assert await outcomes(puts(transport, "c")) == stored(11, 10)
    assert grouper.groups == 1


@pytest.mark.parametrize("count", [1, 2, 10])
async def test_an_opened_batch_takes_later_writes_and_never_stays_open(
    nats_servers: Servers, connect: Connect, count: int
) -> None:
    server = nats_servers(jetstream=ONE_BATCH).start()
    transport = await connect(server.url)
    grouper = await grouping(transport)
    expect_more(grouper)
    server.pause()
    first = asyncio.ensure_future(put(transport, "first"))
    await until(lambda: grouper._opened, "the batch is opened")
    later = asyncio.create_task(outcomes(puts(transport, "a", count - 1)))
    await until(lambda: len(grouper._held) == count, "the later writes wait")
    server.resume()
    assert [await first, *await later] == stored(1, count)
    assert await outcomes(puts(transport, "b")) == stored(count + 1, 10)
    assert grouper.groups == 1 + (count > 1)


@pytest.mark.parametrize("opens_early", [False, True])
async def test_writes_are_stored_while_all_batches_of_a_stream_are_open(
    nats_servers: Servers, connect: Connect, opens_early: bool
) -> None:
    transport = await connect(nats_servers(jetstream=ONE_BATCH).start().url)
    grouper = await grouping(transport)
    if opens_early:
        expect_more(grouper)
    transport.send("kv.open", b"", "", {"Nats-Batch-Id": "other", "Nats-Batch-Sequence": "1"})
    assert await outcomes(puts(transport, "a")) == stored(1, 10)
    assert grouper.groups == 0


async def test_many_batches_and_writes_are_split_at_the_limit_of_a_batch(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    transport._stream.inbox.uploads.room = 1 << 20
    batches = [[Write(subject=f"kv.{name}.{number}", body=b"") for number in range(20)] for name in range(60)]
    results = await outcomes(transport.store_all(each, message_id=each[0].subject) for each in batches)
    assert [each for result in results for each in result] == stored(1, 1200)
    assert grouper.groups > 0


async def test_a_stream_that_allows_no_batches_gets_single_writes(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    grouper = await grouping(transport)
    await transport.change_stream("kv", lambda config: {**config, "allow_atomic": False})
    assert await outcomes(puts(transport, "a")) == stored(1, 10)
    assert grouper.groups == 0


async def test_publishes_are_grouped_in_the_log_of_an_earlier_release(
    nats_server: NatsServer, connect: Connect
) -> None:
    earlier, log = await connect(nats_server.url), log_spec("default", StreamLimits())
    await earlier.ensure_stream(replace(log, batches=False))
    async with Node(nats_server.url) as node:
        await node.publish(Note(number=0), durable=True)
        grouper = fix_costs(node.transport, "default.log.a")
        places: list[Stored] = []
        for start in range(1, 121, 40):  # The later waves are bursts.
            notes = (Note(number=number) for number in range(start, start + 40))
            places += await asyncio.gather(*(node.publish(each, durable=True, timeout_s=LONG_S) for each in notes))
        assert grouper.groups >= 3
    assert [each.sequence for each in places] == list(range(2, 122))
    assert len({each.body for each in await contents(earlier, log.name)}) == 121


@pytest.mark.extended
async def test_grouped_events_of_a_member_at_a_site_reach_the_hub_once_and_in_order(tmp_path: Path) -> None:
    async with SiteNetwork(tmp_path, secure=True) as network, network.node("north", "shop") as shop:
        await shop.publish(Note(number=0), durable=True)
        grouper = fix_costs(shop.transport, "default.log.a")
        network.uplinks["north"].cut()
        await asyncio.gather(*(shop.publish(Note(number=each), durable=True) for each in range(1, 40)))
        assert grouper.groups > 0
        network.uplinks["north"].restore()
        async with network.connection("hub") as hub:
            copies: list[StoredMessage] = []
            following = await hub.follow(
                shop.streams.log, [shop.subjects.durable("tests.groups.Note")], copies.append, after=0
            )
            await until(lambda: len(copies) >= 40, "the hub has the events")
            following.stop()
        frames = [shop.bus.reading.open(each.subject, each.body, "", "", True)[0] for each in copies]
        assert [Note.FromString(each.payloads[0]).number for each in frames] == list(range(40))


async def test_only_a_single_server_from_version_2_15_is_timed_for_groups(
    nats_server: NatsServer, one_of_three: str, connect: Connect
) -> None:
    for url in (nats_server.url, one_of_three):
        transport = await connect(url)
        await transport.ensure_stream(spec(), timeout_s=LONG_S)
        for write in puts(transport, "a", 3):
            await write
        grouper = transport._stream.grouper_for("kv.a")
        assert grouper is not None
        may_group = url == nats_server.url and not transport.server_version.startswith("2.14.")
        assert (grouper.costs.fewest < NEVER) == may_group
        fix_costs(transport)  # A group that is in transit may still reach any server.
        results = await outcomes([*puts(transport, "b"), put(transport, "c", expected=1)])
        assert results == [*stored(4, 10), Conflict]
        assert await outcomes(puts(transport, "d")) == stored(14, 10)
        assert grouper.groups == 1


def timed(single_s: float, round_trip_s: float = 0.0001, weight: int = 64) -> WriteCosts:
    costs = WriteCosts()
    for _ in range(2):
        costs.time_singles(0.0, round_trip_s + weight * single_s, weight, round_trip_s)
    return costs


@pytest.mark.parametrize(
    ("single_s", "group_s", "round_trip_s", "fewest"),
    [
        (0.0022, 0.014, 0.0001, 8),
        (0.00019, 0.005, 0.0001, 33),
        (0.000011, 0.002, 0.0001, 228),
        (0.0003, 0.055, 0.05, 230),
    ],
    ids=["slow disk", "fast disk", "no syncs", "distant server"],
)
def test_costs_give_the_size_from_which_a_group_pays(
    single_s: float, group_s: float, round_trip_s: float, fewest: int
) -> None:
    costs = timed(single_s, round_trip_s)
    costs.time_group(0.0, group_s, 64)
    assert costs.fewest == fewest


@pytest.mark.parametrize(
    ("single_s", "round_trip_s", "are_slow"),
    [(0.00001, 0.0001, True), (0.002, 0.003, True), (0.0002, 0.003, False), (0.002, 0.05, False)],
)
def test_costs_prefer_a_batch_to_two_round_trips_with_a_distant_server(
    single_s: float, round_trip_s: float, are_slow: bool
) -> None:
    assert not WriteCosts().batches_are_slow
    assert timed(single_s, round_trip_s).batches_are_slow == are_slow


def test_costs_recover_from_a_wrong_measurement_of_either_kind() -> None:
    costs = timed(0.01)  # The disk was busy.
    costs.time_group(60.0, 0.005, 64)
    assert costs.fewest == NEVER
    costs.time_singles(60.0, 0.0007, 64, 0.0001)
    assert 64 < costs.fewest < NEVER

    costs = timed(0.002)
    costs.time_group(0.0, 1.0, 64)  # The server has stalled.
    assert costs.fewest > 64
    costs.time_singles(60.0, 0.128, 64, 0.0001)
    assert costs.fewest < 64


def test_costs_settle_on_single_writes_if_every_group_is_refused() -> None:
    costs, refused = timed(0.002), 0
    for step in range(1000):
        if costs.fewest <= 64:
            refused += 1
            costs.refuse_group(step * 0.128)
        costs.time_singles(step * 0.128, 0.128, 64, 0.0001)
    assert 5 < refused < 20
