"""Messages that are larger than the broker takes arrive complete, in order, or are told to be lost."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value, StringValue

from agentbus import Agent, Context, HandlerFailed, Node, cooperative, lowest_bid, on, rpc
from agentbus._support._message_limits import MAX_MESSAGE_BYTES
from agentbus.content import _large_messages as carrying
from agentbus.content._add import Addition, add
from agentbus.content._large_messages import LargeMessageStore
from agentbus.content.store import Tree
from agentbus.errors import ContentInvalid, ContentNotFound, PayloadTooLarge
from agentbus.messaging._encoding._serialization import LargeMessage
from harness.nats_server import NatsServer
from harness.waiting import until

pytestmark = pytest.mark.slow

MIB = 1 << 20
LARGE = bytes(range(256)) * (3 * MIB // 256)
"""Three times what the broker takes."""


@pytest.fixture(params=["memory", "nats"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Where a test's nodes meet: in memory, or on a nats-server of the test's own."""
    if request.param == "memory":
        yield "memory://large"
    else:
        server = NatsServer(tmp_path).start()
        yield server.url
        server.stop(kill=True)


class Librarian(Agent):
    """Hears and answers messages of any size."""

    def __init__(self) -> None:
        self.heard: list[bytes] = []

    @on(BytesValue)
    async def hear(self, event: BytesValue, ctx: Context) -> None:
        self.heard.append(event.value)

    @rpc(BytesValue, Int64Value)
    async def measure(self, ask: BytesValue, ctx: Context) -> Int64Value:
        return Int64Value(value=len(ask.value))

    @rpc(Int64Value, BytesValue)
    async def fill(self, ask: Int64Value, ctx: Context) -> BytesValue:
        return BytesValue(value=LARGE[: ask.value])

    @rpc(StringValue, BytesValue)
    async def read(self, ask: StringValue, ctx: Context) -> AsyncIterator[BytesValue]:
        for size in (5, len(LARGE), 7, len(LARGE), len(LARGE) - 1, 9):
            yield BytesValue(value=LARGE[:size])


async def test_a_large_event_arrives_and_later_ones_wait_for_it(url: str, tmp_path: Path) -> None:
    hall = Librarian()
    async with Node(url, agents=[hall], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        sent = [b"first", LARGE, b"second", LARGE[1:], b"third"]
        for data in sent:
            await node.publish(BytesValue(value=data))
        await until(lambda: len(hall.heard) == len(sent))
        assert hall.heard == sent


async def test_large_messages_to_one_agent_and_to_a_group_arrive(url: str, tmp_path: Path) -> None:
    hall = Librarian()
    async with Node(url, agents=[hall], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        await node.send(BytesValue(value=LARGE), to="librarian")
        await node.publish(BytesValue(value=LARGE), spread=True)
        await until(lambda: len(hall.heard) == 2)
        assert hall.heard == [LARGE, LARGE]


async def test_a_large_request_is_answered(url: str, tmp_path: Path) -> None:
    async with Node(url, agents=[Librarian()], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        large = BytesValue(value=LARGE)
        for to in ("librarian", None):
            assert (await node.request(large, Int64Value, to=to)).value == len(LARGE)
        assert (await node.request(large, Int64Value, to="librarian", timeout_s=30)).value == len(LARGE)
        for names in (None, ["librarian"]):
            replies = await node.gather(large, Int64Value, to=names, at_most=1)
            assert [reply.message.value for reply in replies] == [len(LARGE)]


async def test_a_large_answer_arrives(url: str, tmp_path: Path) -> None:
    async with Node(url, agents=[Librarian()], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        ask = Int64Value(value=len(LARGE))
        assert (await node.request(ask, BytesValue, to="librarian")).value == LARGE
        for names in (None, ["librarian"]):
            replies = await node.gather(ask, BytesValue, to=names, at_most=1)
            assert [reply.message.value for reply in replies] == [LARGE]
        async with node.stream(ask, BytesValue, to="librarian") as answer:
            assert [part.value async for part in answer] == [LARGE]


async def test_large_parts_of_an_answer_arrive_in_order(url: str, tmp_path: Path) -> None:
    async with Node(url, agents=[Librarian()], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        async with node.stream(StringValue(), BytesValue, to="librarian") as answer:
            sizes = [len(part.value) async for part in answer]
        assert sizes == [5, len(LARGE), 7, len(LARGE), len(LARGE) - 1, 9]
        async with node.stream_all(StringValue(), BytesValue, to=["librarian"]) as answers:
            assert [(name, len(part.value)) async for name, part in answers] == [("librarian", size) for size in sizes]


class Bidder(Agent):
    """Does large jobs, and has large results."""

    @cooperative(BytesValue, BytesValue)
    async def turn(self, job: BytesValue, ctx: Context) -> BytesValue:
        return BytesValue(value=job.value[::-1])

    @cooperative(StringValue, BytesValue)
    async def tell(self, job: StringValue, ctx: Context) -> AsyncIterator[BytesValue]:
        for size in (len(LARGE), 3):
            yield BytesValue(value=LARGE[:size])

    @turn.cost
    @tell.cost
    def price(self, job: object) -> float:
        return 1.0


@pytest.mark.extended
async def test_a_large_job_is_done_by_the_best_bidder(url: str, tmp_path: Path) -> None:
    async with Node(url, agents=[Bidder()], content=tmp_path / "a"), Node(url, content=tmp_path / "b") as node:
        done = await node.delegate(BytesValue(value=LARGE), BytesValue, deadline_s=30, bid_window_s=10)
        assert done.value == LARGE[::-1]
        async with node.stream(StringValue(), BytesValue, award=lowest_bid()) as answer:
            assert [len(part.value) async for part in answer] == [len(LARGE), 3]


async def test_what_is_more_than_a_message_may_have_is_refused(url: str, tmp_path: Path) -> None:
    async with Node(url, agents=[Librarian()], content=tmp_path / "a") as node:
        huge = BytesValue(value=bytes(MAX_MESSAGE_BYTES))
        with pytest.raises(PayloadTooLarge, match=r"content\.put"):
            await node.publish(huge)
        with pytest.raises(PayloadTooLarge, match=r"content\.put"):
            await node.request(huge, Int64Value, to="librarian")


async def test_a_program_that_ends_at_once_has_published(url: str, tmp_path: Path) -> None:
    hall = Librarian()
    async with Node(url, agents=[hall], content=tmp_path / "a"):
        async with Node(url, content=tmp_path / "b") as node:
            await node.publish(BytesValue(value=LARGE))
        await until(lambda: hall.heard)
        assert hall.heard == [LARGE]


async def test_expired_content_leaves_the_disk(tmp_path: Path) -> None:
    async with Node("memory://tidy", content=tmp_path / "a") as node:
        carrier = LargeMessageStore(node.port, node.content_door.station, node.streams)
        store = await asyncio.to_thread(node.content_door.station().store)
        expired = Addition(store, Tree(realm="default", expires_us=1))
        await asyncio.to_thread(add, expired, LARGE, lambda _done, _total: None)
        kept = await node.content.put(LARGE[1:])
        assert len(list(store.trees())) == 2
        await carrier.tidy()
        assert [str(tree.root) for tree in store.trees()] == [kept]


async def test_expired_content_is_given_to_nobody(tmp_path: Path) -> None:
    async with (
        Node("memory://late", content=tmp_path / "a") as one,
        Node("memory://late", content=tmp_path / "b") as two,
    ):
        store = await asyncio.to_thread(one.content_door.station().store)
        cids = [
            await asyncio.to_thread(
                add, Addition(store, Tree(realm="default", expires_us=end)), data, lambda _done, _total: None
            )
            for end, data in ((1, LARGE), (2**62, LARGE[1:]))
        ]
        with pytest.raises(ContentNotFound, match="no reachable node has"):
            await two.content.fetch(str(cids[0]))
        assert await two.content.fetch(str(cids[1])) == str(cids[1])


async def test_content_of_received_messages_leaves_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with (
        Node("memory://tidy", content=tmp_path / "a") as one,
        Node("memory://tidy", content=tmp_path / "b") as two,
    ):
        here, there = (LargeMessageStore(node.port, node.content_door.station, node.streams) for node in (one, two))
        store = await asyncio.to_thread(two.content_door.station().store)
        sent = [(data, await here.add("data", data, "default.ev.data")) for data in (LARGE, LARGE[1:])]
        monkeypatch.setattr(carrying, "KEPT_S", -1.0)
        for data, told in sent:
            assert await there.fetch(told, "default.ev.data") == data
            await until(lambda: not list(store.trees()))
        here.close()


async def test_message_that_tells_a_false_size_is_refused_beside_a_right_one(tmp_path: Path) -> None:
    async with (
        Node("memory://false", content=tmp_path / "a") as one,
        Node("memory://false", content=tmp_path / "b") as two,
    ):
        assert one.bus.departures is not None
        assert two.bus.arrivals is not None
        told = await one.bus.departures.pack("data", LARGE, "default.ev.data")
        false = LargeMessage(root=told.root, size=10, type=told.type, holder=told.holder, store=told.store)
        fetched = map(two.bus.arrivals.fetch, (told, false))
        whole, refused = await asyncio.gather(*fetched, return_exceptions=True)
        assert whole == LARGE
        assert isinstance(refused, ContentInvalid)


async def test_content_that_is_gone_ends_a_request_and_loses_an_event(tmp_path: Path) -> None:
    hall = Librarian()
    async with (
        Node("memory://gone", agents=[hall], content=tmp_path / "a") as there,
        Node("memory://gone", content=tmp_path / "b") as node,
    ):
        await node.publish(BytesValue(value=b"x" * (2 * MIB)))
        await until(lambda: hall.heard)
        store = await asyncio.to_thread(node.content_door.station().store)
        add = store.finish

        def finish_and_drop(tree: int, *rest: object, **more: object) -> None:
            add(tree, *rest, **more)  # type: ignore[arg-type]
            store.drop(tree)

        store.finish = finish_and_drop  # type: ignore[method-assign]
        with pytest.raises(HandlerFailed, match="no reachable node has"):
            await node.request(BytesValue(value=LARGE), Int64Value, to="librarian")
        await node.publish(BytesValue(value=LARGE))
        await node.publish(BytesValue(value=b"after"))
        await until(lambda: len(hall.heard) == 2)
        assert (hall.heard[1], there.bus.counters.lost) == (b"after", 1)
