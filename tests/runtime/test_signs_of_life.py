"""Silence ends a call, a long duration does not: signs of life, queues, deaths, lost connections, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, DeadlineExceeded, Node, Refused, rpc
from agentbus.membership import Membership, local
from agentbus.messaging._encoding._serialization import (
    PLAIN,
    Frame,
    RequestOptions,
    Signs,
    decode_frame,
    encode_frame,
    full_name,
)
from agentbus.messaging._requests._accepted_request_tracking import BEAT_S, FIRST_S, PendingRequests
from agentbus.testing import Simulation
from agentbus.wire.v1.failure_pb2 import Failure
from harness.waiting import until
from tests.wire import framed, wire


def simulated(scenario: Callable[[Simulation], Coroutine[Any, Any, None]]) -> None:
    Simulation(seed=1).run(scenario)


class Worker(Agent):
    """Works for so many seconds, and tells of its end."""

    def __init__(self, ends: list[str] | None = None) -> None:
        self.ends = ends if ends is not None else []

    @rpc(Int64Value, StringValue)
    async def work(self, seconds: Int64Value, ctx: Context) -> StringValue:
        try:
            await asyncio.sleep(seconds.value)
        except asyncio.CancelledError:
            self.ends.append(f"cancelled at {ctx.now():.1f}")
            raise
        return StringValue(value=f"{seconds.value}")

    @rpc(StringValue, StringValue, join=lambda parts: parts[-1])
    async def tick(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        for number in range(1, 8):
            await asyncio.sleep(float(ask.value))
            yield StringValue(value=f"{number}")


async def ask(node: Node, seconds: int, **options: Any) -> str:
    return (await node.request(Int64Value(value=seconds), StringValue, to="worker", **options)).value


# -- queues ------------------------------------------------------------------------------------------------------------


def test_the_time_in_a_queue_does_not_count() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        assert await asyncio.gather(*(ask(user, 4) for _ in range(12))) == ["4"] * 12
        assert sim.now() == pytest.approx(48, abs=0.1)

    simulated(scenario)


def test_a_request_fails_five_seconds_after_its_handler_has_begun() -> None:
    async def scenario(sim: Simulation) -> None:
        ends: list[str] = []
        await sim.node("host", agents=[Worker(ends)])
        user = await sim.node("user")
        first = asyncio.ensure_future(ask(user, 4))
        await sim.sleep(0.01)
        with pytest.raises(DeadlineExceeded, match=r"within 5 s after its handler started. Raise timeout_s="):
            await ask(user, 60)
        assert sim.now() == pytest.approx(9.0, abs=0.1)
        assert await first == "4"
        await sim.sleep(0.1)
        assert ends == ["cancelled at 9.0"]

    simulated(scenario)


def test_a_timeout_of_the_callers_own_counts_the_queue() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        first = asyncio.ensure_future(ask(user, 4))
        await sim.sleep(0.01)
        with pytest.raises(DeadlineExceeded, match="within 5 s"):
            await ask(user, 4, timeout_s=5)
        assert sim.now() == pytest.approx(5.0, abs=0.1)
        assert await first == "4"

    simulated(scenario)


@pytest.mark.slow
def test_a_queue_is_left_after_five_minutes() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        first = asyncio.ensure_future(ask(user, 400, timeout_s=500))
        await sim.sleep(0.01)
        with pytest.raises(DeadlineExceeded, match="has waited in the queue of 'worker' for too long"):
            await ask(user, 1)
        assert 300 <= sim.now() <= 306
        assert await first == "400"

    simulated(scenario)


def test_each_part_of_a_joined_answer_starts_the_five_seconds_again() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        assert (await user.request(StringValue(value="4"), StringValue, to="worker")).value == "7"
        assert sim.now() == pytest.approx(28.0, abs=0.1)
        with pytest.raises(DeadlineExceeded):
            await user.request(StringValue(value="6"), StringValue, to="worker")

    simulated(scenario)


# -- deaths ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("members", [False, True])
@pytest.mark.parametrize("calls", ["request", "stream", "gather"])
def test_a_killed_agent_is_reported(calls: str, members: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        def with_members(agents: dict[str, Agent]) -> dict[str, Agent]:
            return {**agents, f"m{len(agents)}": Membership(local())} if members else agents

        user = await sim.node("user", agents=with_members({}))
        await sim.node("host", agents=with_members({"worker": Worker()}))
        await sim.sleep(10)
        if calls == "request":
            call = ask(user, 100, timeout_s=300)
        elif calls == "gather":
            call = user.gather(Int64Value(value=100), StringValue, timeout_s=300, at_most=1)
        else:
            call = read(user, "50")
        asked = asyncio.ensure_future(call)
        await sim.sleep(1.7)
        sim.crash("host")
        killed_s = sim.now()
        if calls == "gather":
            assert isinstance((await asked).failures["worker"], DeadlineExceeded)
        else:
            with pytest.raises(DeadlineExceeded, match="'worker' has"):
                await asked
        assert sim.now() - killed_s < (2.0 if members else 3.2) + 0.5 * (calls == "gather")

    simulated(scenario)


async def read(node: Node, seconds: str, **options: Any) -> list[str]:
    async with node.stream(StringValue(value=seconds), StringValue, to="worker", **options) as answer:
        return [part.value async for part in answer]


@pytest.mark.slow
def test_a_node_that_is_only_busy_still_answers() -> None:
    async def scenario(sim: Simulation) -> None:
        user = await sim.node("user", agents={"m1": Membership(local())})
        await sim.node("host", agents={"worker": Worker(), "m2": Membership(local())})
        await sim.sleep(10)
        asked = asyncio.ensure_future(ask(user, 2, timeout_s=300))
        await sim.sleep(1)
        sim.freeze("host")
        await sim.sleep(20)
        assert user.peers.get("worker") is None, "membership takes it for dead"
        sim.thaw("host")
        assert await asked == "2"

    simulated(scenario)


def test_the_work_for_a_requester_that_was_killed_ends() -> None:
    async def scenario(sim: Simulation) -> None:
        ends: list[str] = []
        await sim.node("host", agents=[Worker(ends)])
        user = await sim.node("user")
        asked = asyncio.ensure_future(ask(user, 1000, timeout_s=2000))
        await sim.sleep(1)
        sim.crash("user")
        await sim.sleep(5)
        assert len(ends) == 1
        asked.cancel()

    simulated(scenario)


def test_a_short_outage_of_the_broker_ends_no_request() -> None:
    async def scenario(sim: Simulation) -> None:
        ends: list[str] = []
        await sim.node("host", agents=[Worker(ends)])
        user = await sim.node("user")
        asked = asyncio.ensure_future(ask(user, 30, timeout_s=300))
        await sim.sleep(3)
        sim.crash("broker")
        await sim.sleep(10)
        await sim.restart("broker")
        assert await asked == "30"
        assert ends == []

    simulated(scenario)


@pytest.mark.parametrize("after_s", [0.5, 100.0])
def test_a_lost_part_is_reported(after_s: float) -> None:
    """A cut that takes a part with it: the next part tells of it, or the next sign of life."""

    async def scenario(sim: Simulation) -> None:
        class Slow(Agent):
            @rpc(StringValue, StringValue)
            async def say(self, what: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
                for pause_s in (0.1, 1.0, after_s, 1.0):
                    yield what
                    await asyncio.sleep(pause_s)

        await sim.node("host", agents={"worker": Slow()})
        user = await sim.node("user")
        async with user.stream(StringValue(value="x"), StringValue, to="worker") as answer:
            await anext(answer)
            sim.partition(["host"], ["user"])
            await sim.sleep(0.2)
            sim.heal()
            with pytest.raises(DeadlineExceeded, match=r"part 2 is missing.*Send the request again"):
                await anext(answer)
        assert sim.now() < 2.0

    simulated(scenario)


@pytest.mark.slow
def test_an_answer_may_take_long_but_not_without_parts() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        assert len(await read(user, "600", idle_s=601)) == 7
        began = sim.now()
        with pytest.raises(DeadlineExceeded, match=r"no part for 20 s \(idle_s\)"):
            await read(user, "30", idle_s=20)
        assert sim.now() - began == pytest.approx(20, abs=0.1)
        began = sim.now()
        with pytest.raises(DeadlineExceeded, match=r"not ended within 40 s \(timeout_s\)"):
            await read(user, "30", timeout_s=40)
        assert sim.now() - began == pytest.approx(40, abs=0.1)

    simulated(scenario)


# -- gather ------------------------------------------------------------------------------------------------------------


class Voter(Agent):
    """Answers, or fails, after so many seconds."""

    def __init__(self, after_s: float, fails: bool = False) -> None:
        self.after_s, self.fails = after_s, fails

    @rpc(StringValue, StringValue)
    async def vote(self, about: StringValue, ctx: Context) -> StringValue:
        await asyncio.sleep(self.after_s)
        if self.fails:
            raise Refused("no opinion")
        return StringValue(value=ctx.me)


@pytest.mark.parametrize(
    ("options", "replies", "failures", "took_s"),
    [
        ({"at_most": 1}, ["good"], ["bad"], 0.3),  # a quick error does not hide a good answer
        ({"at_most": 2}, ["good"], ["bad"], 0.8),
        ({"to": ["good", "bad"]}, ["good"], ["bad"], 0.3),
        ({"to": ["good", "nobody"], "at_least": 1}, ["good"], ["nobody"], 0.3),
        ({"to": "late", "timeout_s": 2}, [], ["late"], 2.0),
        ({"timeout_s": 5}, ["good"], ["bad"], 5.0),
        ({}, ["good", "late"], ["bad"], 9.0),  # what has begun within five seconds has five seconds
    ],
)
def test_a_gather_ends_when_it_has_what_it_asked_for(
    options: dict[str, Any], replies: list[str], failures: list[str], took_s: float
) -> None:
    async def scenario(sim: Simulation) -> None:
        late = 4.9 if not options else 60.0
        await sim.node("host", agents={"good": Voter(0.3), "bad": Voter(0.0, fails=True), "late": Voter(late)})
        user = await sim.node("user")
        found = await user.gather(StringValue(), StringValue, **options)
        assert ([reply.sender for reply in found], list(found.failures)) == (replies, failures)
        assert sim.now() <= took_s + 1.1
        assert user.statistics().open_calls == 0

    simulated(scenario)


def test_a_gather_that_has_enough_lets_the_others_finish() -> None:
    async def scenario(sim: Simulation) -> None:
        ends: list[str] = []
        await sim.node("host", agents={"worker": Worker(ends), "other": Worker(ends)})
        user = await sim.node("user")
        await user.gather(Int64Value(value=3), StringValue, at_most=1, timeout_s=30)
        await sim.sleep(10)
        assert ends == []

    simulated(scenario)


# -- nodes of the released version -------------------------------------------------------------------------------------


async def test_a_requester_that_asks_for_no_signs_gets_none(url: str) -> None:
    async with Node(url, agents=[Worker()]) as node, wire(url) as bare:
        heard = bare.hear("default.in.old.1")
        for body in (framed(Int64Value(value=0), source="old", first=7), framed(StringValue(value="0"), source="old")):
            kind = decode_frame(body[2:]).type.replace(".", "-")
            bare.transport.send(f"default.to.worker.{kind}", body, "default.in.old.1_7_1")
        await until(lambda: len(heard) == 2)
        frames = [decode_frame(each.body[2:]) for each in heard]
        assert [frame.type for frame in frames] == [full_name(StringValue)] * 2, "one whole answer each"
        assert all(not frame.parts for frame in frames)
        assert len(node.bus.pending) == 0


async def test_a_requester_without_signs_of_a_generator_gets_an_error_that_helps(url: str) -> None:
    class Writer(Agent):
        @rpc(StringValue, StringValue)
        async def write(self, ask: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
            yield ask

    async with Node(url, agents=[Writer()]), wire(url) as bare:
        heard = bare.hear("default.in.old.1")
        bare.transport.send(
            "default.to.writer.google-protobuf-StringValue", framed(StringValue()), "default.in.old.1_1_1"
        )
        await until(lambda: heard)
        frame = decode_frame(heard[0].body[2:])
        assert (frame.type, frame.answers) == ("agentbus.wire.v1.Failure", [1])
        assert b"ask it by `stream`" in frame.payloads[0]
        assert Failure.FromString(frame.payloads[0]).needs_stream


def test_an_agent_that_gives_no_signs_has_five_seconds_for_its_answer() -> None:
    """As the released version: it hears the frame, and answers with one whole message, or never."""

    async def scenario(sim: Simulation) -> None:
        user = await sim.node("user")
        old = await sim.node("old")

        def answer(subject: str, body: bytes, reply: str, _: object) -> None:
            frame = decode_frame(body[2:])
            assert frame.asking is not None
            if frame.payloads[0]:
                payload = StringValue(value="whole").SerializeToString()
                whole = Frame(full_name(StringValue), "old", 1, 1, 1, 0, [payload], [], [], [frame.sequence])
                old.transport.send(reply.rsplit("_", 2)[0], PLAIN + encode_frame(whole))

        old.transport.subscribe("default.to.old.*", answer)
        async with user.stream(StringValue(value="x"), StringValue, to="old") as parts:
            assert [part.value async for part in parts] == ["whole"]
        began = sim.now()
        with pytest.raises(DeadlineExceeded, match=r"no heartbeat within 5 s. To wait longer"):
            async with user.stream(StringValue(), StringValue, to="old") as parts:
                await anext(parts)
        assert sim.now() - began == pytest.approx(5.0, abs=0.1)

    simulated(scenario)


@pytest.mark.slow
async def test_signs_speak_of_all_requests_of_a_node(url: str) -> None:
    """One sign for any number of requests, after 25 to 50 ms, then each second: so a quick answer costs none."""
    assert FIRST_S == 0.025
    assert BEAT_S == 1.0
    async with Node(url, agents=[Worker()]) as node, wire(url) as bare:
        heard = bare.hear("default.in.user.1")
        payloads = [Int64Value(value=9).SerializeToString()] * 3
        frame = Frame(full_name(Int64Value), "user", 1, 0, 5, 0, payloads, [0] * 3, [], [], asking=RequestOptions())
        body = PLAIN + encode_frame(frame)
        bare.transport.send("default.to.worker.google-protobuf-Int64Value", body, "default.in.user.1_5_3")
        await until(lambda: heard)
        signs = decode_frame(heard[0].body[2:])
        assert (signs.type, signs.source, len(signs.payloads)) == ("agentbus.wire.v1.Signs", "worker", 1)
        assert heard[0].reply.startswith(node.bus.inbox), "so that the broker can say that nobody listens"


async def test_signs_of_an_agent_that_was_not_asked_do_not_count(url: str) -> None:
    async with Node(url, agents=[Worker()]), Node(url) as user, wire(url) as bare:
        asked = asyncio.ensure_future(ask(user, 100, timeout_s=60))
        await until(lambda: (call := user.bus.calls.get(1)) is not None and call.responders)
        bare.transport.send(user.bus.inbox, framed(Signs(node="evil", begun=[1]), source="evil"))
        await until(lambda: user.statistics().malformed == 1)
        call = user.bus.calls.get(1)
        assert call is not None
        assert [source for source, _ in call.responders or {}] == ["worker"]
        asked.cancel()


def test_signs_that_are_due_at_once_do_not_disturb_later_ones_on_uvloop() -> None:
    import uvloop

    async def main() -> int:
        pending = PendingRequests("node", asyncio.get_running_loop())
        pending.tell_soon()  # uvloop has another kind of timer for less than half a millisecond
        pending.tell_soon()
        pending.close()
        return len(pending)

    assert uvloop.run(main()) == 0
