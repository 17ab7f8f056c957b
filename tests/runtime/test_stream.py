"""Answers in parts: in order, whole or not at all, as fast as they are read, and ended when nobody reads them."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import (
    Agent,
    AgentBusError,
    Busy,
    Context,
    DeadlineExceeded,
    HandlerFailed,
    Node,
    NoResponders,
    Refused,
    cooperative,
    lowest_bid,
    rpc,
)
from agentbus.bidding._job_records import JobRecords
from agentbus.errors import ConfigurationError, DefinitionError, PayloadTooLarge, SchemaMismatch
from agentbus.messaging._ports._reply_stream_reader import WINDOW
from agentbus.middleware import deadline, dedupe, limit, retry
from agentbus.testing import Simulation
from harness.waiting import until


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where these tests keep the embedded server: another worker's tests have another one."""
    return tmp_path_factory.mktemp("home")


@pytest.fixture(params=["memory", "embedded"])
def url(request: pytest.FixtureRequest, home: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Both transports: the order of frames is theirs."""
    monkeypatch.setenv("AGENTBUS_HOME", str(home))
    return f"{request.param}://stream"


async def read(node: Node, ask: Message, said: list[str] | None = None, **options: Any) -> list[str]:
    """The parts of an answer, read to its end."""
    said = [] if said is None else said
    async with node.stream(ask, StringValue, **({} if "award" in options else {"to": "writer"}) | options) as answer:
        async for part in answer:
            said.append(part.value)
    return said


def joined(parts: object) -> StringValue:
    return StringValue(value="".join(part.value for part in parts))  # type: ignore[attr-defined]


class Writer(Agent):
    """Says so many words."""

    def __init__(self, prefix: str = "w", ends: list[str] | None = None) -> None:
        self.prefix = prefix
        self.made = 0
        self.ends = ends if ends is not None else []

    @rpc(Int64Value, StringValue)
    async def write(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        end = "broken off"
        try:
            for number in range(count.value):
                self.made += 1
                yield StringValue(value=f"{self.prefix}{number}")
                await asyncio.sleep(0)
            end = "done"
        finally:
            self.ends.append(end)

    @rpc(StringValue, StringValue)
    async def one(self, ask: StringValue, ctx: Context) -> StringValue:
        return ask


@pytest.mark.slow
async def test_parts_come_in_order_and_all(url: str) -> None:
    async with Node(url, agents=[Writer()]), Node(url) as reader:
        async with reader.stream(Writer.write, Int64Value(value=3000), to="writer", idle_s=60) as answer:
            assert [part.value async for part in answer] == [f"w{number}" for number in range(3000)]
            assert answer.id.startswith(f"{reader.name}:{reader.epoch}:")
            assert answer.deal is None
        assert reader.statistics().open_calls == 0
        async with reader.stream(Int64Value(value=0), StringValue, to="writer") as answer:
            assert [part async for part in answer] == []


async def test_a_whole_answer_is_one_part(url: str) -> None:
    async with Node(url, agents=[Writer()]) as node:
        assert await read(node, StringValue(value="x")) == ["x"]


@pytest.mark.slow
async def test_two_copies_of_a_writer_do_not_mix_their_answers(url: str) -> None:
    async with Node(url, agents=[Writer("a")]), Node(url, agents=[Writer("b")]), Node(url) as reader:
        for words in await asyncio.gather(*(read(reader, Int64Value(value=300)) for _ in range(8))):
            assert words == [f"{words[0][0]}{number}" for number in range(300)]


async def test_a_slow_reader_slows_the_writer_down(url: str) -> None:
    writer = Writer()
    async with Node(url, agents=[writer]), Node(url) as reader:
        async with reader.stream(Writer.write, Int64Value(value=10_000), to="writer") as answer:
            await anext(answer)
            await until(lambda: writer.made >= WINDOW)
            for _ in range(50):
                await asyncio.sleep(0)
            # A heartbeat may have returned the credit for the one chunk that was read.
            assert writer.made <= WINDOW + 1, "a reader that stops reading stops its writer"
        await until(lambda: writer.ends == ["broken off"])
        assert writer.made <= WINDOW + 1


class Relay(Agent):
    """Reads a writer's parts, and passes them on."""

    def __init__(self, ends: list[str]) -> None:
        self.ends = ends

    @rpc(StringValue, StringValue)
    async def relay(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        try:
            async with ctx.stream(Writer.write, Int64Value(value=1_000_000), to="writer") as answer:
                async for part in answer:
                    yield part
        finally:
            self.ends.append("relay")


async def test_leaving_ends_the_work_at_all_levels(url: str) -> None:
    ends: list[str] = []
    writer = Writer(ends=ends)
    async with Node(url, agents=[writer]), Node(url, agents=[Relay(ends)]), Node(url) as reader:
        async with reader.stream(Relay.relay, StringValue(), to="relay") as answer:
            async for part in answer:
                if part.value == "w99":
                    break
        await until(lambda: sorted(ends) == ["broken off", "relay"])
        assert writer.made < 100 + 4 * WINDOW


class Sleeper(Agent):
    """Sleeps for ever, or asks another one to."""

    def __init__(self, log: list[str], then: str = "") -> None:
        self.log, self.then = log, then

    @rpc(StringValue, StringValue)
    async def sleep(self, ask: StringValue, ctx: Context) -> StringValue:
        self.log.append(f"{ctx.me} begins")
        try:
            if self.then:
                return await ctx.request(ask, StringValue, to=self.then)
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.log.append(f"{ctx.me} ends")
            raise
        return ask


@pytest.mark.parametrize("how", ["request", "gather", "gather by name"])
async def test_a_cancelled_call_cancels_the_handlers_at_all_levels(url: str, how: str) -> None:
    log: list[str] = []
    agents = {"a": Sleeper(log, "b"), "b": Sleeper(log, "c")}
    async with Node(url, agents=agents), Node(url, agents={"c": Sleeper(log)}), Node(url) as user:
        if how == "request":
            call = user.request(StringValue(), StringValue, to="a", timeout_s=60)
        else:
            call = user.gather(StringValue(), StringValue, to=["a"] if how != "gather" else None, timeout_s=60)
        asked = asyncio.ensure_future(call)
        await until(lambda: "c begins" in log)
        asked.cancel()
        await until(lambda: {"a ends", "b ends", "c ends"} <= set(log))
        assert user.statistics().open_calls == 0


async def test_a_request_that_is_left_in_a_queue_is_never_begun(url: str) -> None:
    log: list[str] = []
    async with Node(url, agents={"a": Sleeper(log)}) as host, Node(url) as user:
        first = asyncio.ensure_future(user.request(StringValue(), StringValue, to="a", timeout_s=60))
        second = asyncio.ensure_future(user.request(StringValue(), StringValue, to="a", timeout_s=60))
        await until(lambda: log == ["a begins"] and host.agent_statistics("a").queued == 1)
        second.cancel()
        await until(lambda: len(host.bus.pending) == 1)
        first.cancel()
        await until(lambda: host.agent_statistics("a").behaviors["sleep"].expired == 2)
        assert log == ["a begins", "a ends"]


# -- other calls -------------------------------------------------------------------------------------------------------


async def test_a_request_to_a_generator_names_stream(url: str) -> None:
    async with Node(url, agents=[Writer()]) as node:
        with pytest.raises(
            SchemaMismatch, match=r"writer\.write sends a streaming reply, so ask it by `stream`.*join="
        ):
            await node.request(Writer.write, Int64Value(value=3), to="writer")


class Joining(Agent):
    """Joins its parts for those that ask for one answer."""

    @rpc(Int64Value, StringValue, join=joined)
    async def write(self, count: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        for number in range(count.value):
            yield StringValue(value=f"{number} ")

    @rpc(StringValue, StringValue, join=joined)
    async def much(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        while True:
            yield StringValue(value="x" * 100_000)


async def test_a_request_gets_the_joined_parts(url: str) -> None:
    async with Node(url, agents=[Joining()]) as node:
        assert (await node.request(Joining.write, Int64Value(value=3), to="joining")).value == "0 1 2 "
        async with node.stream(Joining.write, Int64Value(value=3), to="joining") as answer:
            assert [part.value async for part in answer] == ["0 ", "1 ", "2 "]
        with pytest.raises(PayloadTooLarge, match="Read it with `stream`"):
            await node.request(StringValue(), StringValue, to="joining")


class Faulty(Agent):
    """Answers wrongly, each time in another way."""

    @rpc(StringValue, StringValue)
    async def fail(self, how: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        yield StringValue(value="first")
        if how.value == "raises":
            raise ValueError("no ink")
        if how.value == "refuses":
            raise Refused("enough")
        if how.value == "type":
            yield Int64Value(value=1)  # type: ignore[misc]
        if how.value == "large":
            yield StringValue(value="x" * (65 << 20))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "kind", "text"),
    [
        ("raises", HandlerFailed, "no ink"),
        ("refuses", Refused, "enough"),
        ("type", HandlerFailed, r"fail yielded a Int64Value.*write `yield StringValue\(\.\.\.\)`"),
        ("large", PayloadTooLarge, "exceeds the limit of"),
    ],
)
async def test_an_error_halfway_comes_after_the_parts(url: str, how: str, kind: type[Exception], text: str) -> None:
    async with Node(url, agents=[Faulty()], realm="hall") as node:
        said: list[str] = []
        with pytest.raises(kind, match=text) as caught:
            await read(node, StringValue(value=how), said, to="faulty")
        assert said == ["first"]
        assert caught.value.__notes__ == [f"to see why: agentbus why {node.name}:{node.epoch}:1 --realm hall"]


async def test_a_part_of_another_type_than_was_asked_for_ends_the_answer(url: str) -> None:
    text = r"is a google\.protobuf\.StringValue, not a google\.protobuf\.Int64Value"
    async with (
        Node(url, agents=[Writer()]) as node,
        node.stream(Int64Value(value=3), Int64Value, to="writer") as answer,
    ):
        with pytest.raises(SchemaMismatch, match=text):
            await anext(answer)


async def test_nobody_answers(url: str) -> None:
    async with Node(url) as node:
        with pytest.raises(NoResponders, match="is the agent running"):
            await read(node, Int64Value())


# -- middleware --------------------------------------------------------------------------------------------------------


class Wrapped(Agent):
    """Fails at its first attempts, before or after its first part."""

    def __init__(self) -> None:
        self.attempts = 0

    @rpc(StringValue, StringValue, middleware=(dedupe(), deadline(60), retry(5, first_s=1e-6), limit(1000)))
    async def write(self, when: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        self.attempts += 1
        if when.value == "before" and self.attempts < 3:
            raise Busy("not yet")
        yield StringValue(value=f"attempt {self.attempts}")
        if when.value == "after":
            raise Busy("ran out")

    @rpc(Int64Value, StringValue, middleware=(deadline(0.01),))
    async def hang(self, ask: Int64Value, ctx: Context) -> AsyncIterator[StringValue]:
        yield StringValue(value="first")
        await asyncio.Event().wait()


async def test_middleware_wraps_answers_in_parts(url: str) -> None:
    agent = Wrapped()
    async with Node(url, agents=[agent]) as node:
        async with node.stream(Wrapped.write, StringValue(value="before"), to="wrapped") as answer:
            assert [part.value async for part in answer] == ["attempt 3"]
        agent.attempts = 0
        async with node.stream(Wrapped.write, StringValue(value="after"), to="wrapped") as answer:
            assert (await anext(answer)).value == "attempt 1"
            with pytest.raises(Busy, match="ran out") as raised:
                await anext(answer)
        assert raised.value.retryable, "who asks for the whole answer again may get it"
        assert agent.attempts == 1, "it does not begin again after the first part"
        async with node.stream(Wrapped.hang, Int64Value(), to="wrapped") as answer:
            assert (await anext(answer)).value == "first"
            with pytest.raises(DeadlineExceeded, match=r"took more than 0\.01 s"):
                await anext(answer)


# -- several agents ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("to", [["a", "b", "missing"], None])
async def test_several_agents_answer_in_parts(url: str, to: list[str] | None) -> None:
    agents = {"a": Writer("a"), "b": Writer("b")}
    async with Node(url, agents=agents) as host, Node(url) as reader:
        said: dict[str, list[str]] = {"a": [], "b": []}
        async with reader.stream_all(Writer.write, Int64Value(value=100), to=to) as answers:
            async for sender, part in answers:
                said[sender].append(part.value)
                if to is None and all(len(words) == 100 for words in said.values()):
                    break  # else it waits for others, which may begin within five seconds
        assert said == {name: [f"{name}{number}" for number in range(100)] for name in ("a", "b")}
        assert list(answers.failures) == (["missing"] if to else [])
        await until(lambda: len(host.bus.pending) == 0)


def test_all_that_begin_within_five_seconds_are_heard() -> None:
    class Late(Agent):
        @rpc(StringValue, StringValue)
        async def say(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
            await asyncio.sleep(4 if ctx.me == "a" else 9)
            yield StringValue(value=ctx.me)
            if ctx.me == "b":
                raise ValueError("no more")

    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents={"a": Late(), "b": Late()})
        reader = await sim.node("reader")
        async with reader.stream_all(Late.say, StringValue()) as answers:
            assert [(sender, part.value) async for sender, part in answers] == [("a", "a"), ("b", "b")]
        assert isinstance(answers.failures["b"], HandlerFailed)
        assert sim.now() == pytest.approx(9.0, abs=0.1)

    Simulation(seed=1).run(scenario)


# -- jobs --------------------------------------------------------------------------------------------------------------


class Bidding(Agent):
    """Writes for money."""

    def __init__(self, price: float, fails: bool = False) -> None:
        self.price, self.fails = price, fails

    @cooperative(StringValue, StringValue, join=joined)
    async def write(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        if self.fails:
            raise Refused("no paper")
        for number in range(3):
            yield StringValue(value=f"{ctx.me}{number} ")
        if ask.value == "fail":
            raise Refused("ran out")
        if ask.value == "wait":
            await asyncio.Event().wait()

    @write.cost
    def cost(self, ask: StringValue) -> float:
        return self.price


async def test_the_winner_of_a_job_answers_in_parts(url: str) -> None:
    agents = {"cheap": Bidding(1.0, fails=True), "good": Bidding(2.0), "dear": Bidding(3.0)}
    async with Node(url, agents=agents) as node:
        async with node.stream(StringValue(), StringValue, award=lowest_bid(), value=5.0) as answer:
            assert [part.value async for part in answer] == ["good0 ", "good1 ", "good2 "]
        assert answer.deal is not None
        assert (answer.deal.winners[0].agent, answer.deal.winners[0].price) == ("good", 2.0)
        assert isinstance(answer.deal.failures["cheap"], Refused)
        assert (await node.delegate(StringValue(), StringValue)).value == "good0 good1 good2 "
        said: list[str] = []
        with pytest.raises(Refused, match="ran out"):
            await read(node, StringValue(value="fail"), said, award=lowest_bid())
        assert said == ["good0 ", "good1 ", "good2 "], "nobody replaces a winner after its first part"
        assert node.statistics().open_calls == 0


async def test_a_job_is_done_when_the_winner_has_ended_its_answer(url: str) -> None:
    async with Node(url, agents={"good": Bidding(2.0)}) as node:

        async def end(ask: str, parts: int) -> tuple[str, object]:
            """The end of a job whose result is read so far, as `agentbus why` shows it."""
            async with node.stream(StringValue(value=ask), StringValue, award=lowest_bid()) as answer:
                with suppress(Refused, StopAsyncIteration):
                    for _ in range(parts):
                        await anext(answer)
            assert answer.deal is not None
            await asyncio.sleep(0)
            decisions = node._port().bus.shared(JobRecords).decisions.of(answer.deal.job)
            (found,) = [each for each in decisions if each.what in ("done", "not done")]
            return found.what, found.facts.get("reason")

        assert await end("", 4) == ("done", None)
        assert await end("fail", 4) == ("not done", "Refused: ran out")
        assert await end("wait", 1) == ("not done", "the buyer stopped reading before the reply ended")


# -- wrong use ---------------------------------------------------------------------------------------------------------


async def test_wrong_arguments_are_told_at_once(url: str) -> None:
    async with Node(url, agents=[Writer()]) as node:
        for words, text in (
            ({"award": lowest_bid(), "to": "writer"}, "Leave out to="),
            ({"value": 3.0}, "award="),
            ({"award": lowest_bid(), "price": 3.0}, "price: use bid_window_s"),
            ({"idle_s": 0}, "idle_s=0"),
            ({"timeout_s": float("inf")}, "timeout_s=inf"),
        ):
            with pytest.raises(ConfigurationError, match=text):
                node.stream(Int64Value(), StringValue, **words)  # type: ignore[call-overload]
        with pytest.raises(ConfigurationError, match="no names"):
            node.stream_all(Int64Value(), StringValue, to=[])
        answer = node.stream(Int64Value(), StringValue, to="writer")
        with pytest.raises(AgentBusError, match="within its block"):
            await anext(answer)
    with pytest.raises(DefinitionError, match="this method does not yield"):

        class Wrong(Agent):
            @rpc(StringValue, StringValue, join=joined)
            async def one(self, ask: StringValue, ctx: Context) -> StringValue:
                return ask


async def test_an_answer_can_be_read_in_another_thread(url: str) -> None:
    async with Node(url, agents=[Writer()]) as node:
        said: list[list[str]] = []
        thread = threading.Thread(target=lambda: said.append(asyncio.run(read(node, Int64Value(value=200)))))
        thread.start()
        await until(lambda: not thread.is_alive())
        assert said == [[f"w{number}" for number in range(200)]]


async def test_a_handler_can_be_called_by_its_own_agent() -> None:
    async with aclosing(Writer().write(Int64Value(value=2), None)) as parts:  # type: ignore[arg-type, type-var]
        assert [part.value async for part in parts] == ["w0", "w1"]
