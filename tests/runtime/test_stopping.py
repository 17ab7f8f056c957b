"""A node that is stopped, or an agent removed, at an awkward moment: from within, while an agent starts, when a hook
fails, or by a caller who gives up."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, every, on, on_start, on_stop, rpc
from agentbus.errors import AgentStopped, Closed, HandlerFailed
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import turns, until

from .agents import Gate, say

URL = "memory://stopping"


class Leaver(Agent):
    """Does something to its node when it is asked, and takes a moment to stop."""

    def __init__(self, act: Callable[[], Awaitable[None]]) -> None:
        self.act = act
        self.stopped = False

    @rpc(TargetRequest, TargetReply)
    async def tell_target(self, request: TargetRequest, ctx: Context) -> TargetReply:
        await self.act()
        return TargetReply(celsius=21.0)

    @on_stop
    async def stop(self, ctx: Context) -> None:
        await asyncio.sleep(0.01)
        self.stopped = True


async def test_a_handler_that_stops_its_node_is_answered_and_the_hooks_run() -> None:
    leaver = Leaver(lambda: node.stop())  # noqa: PLW0108 - there is no node yet
    node = Node(URL, agents=[leaver])
    async with Node(URL) as visitor, node:
        reply = await visitor.request(TargetRequest(), TargetReply, to="leaver", timeout_s=60.0)
        assert reply.celsius == 21.0
        await node.stop()
        assert leaver.stopped


async def test_an_agent_that_removes_itself_answers_ends_and_leaves_its_name() -> None:
    leaver = Leaver(lambda: node.remove("leaver"))
    node = Node(URL, agents=[leaver])
    async with Node(URL) as visitor, node:
        reply = await visitor.request(TargetRequest(), TargetReply, to="leaver", timeout_s=60.0)
        assert reply.celsius == 21.0
        await until(lambda: not node.cells)
        assert leaver.stopped
        await node.add(Leaver(lambda: asyncio.sleep(0)))


async def test_a_stop_hook_that_stops_the_node_does_not_wait_for_itself() -> None:
    class Stubborn(Agent):
        @on_stop
        async def stop(self, ctx: Context) -> None:
            await node.stop()

    node = Node(URL, agents=[Stubborn()])
    await node.start()
    async with asyncio.timeout(2.0):
        await node.stop()


@pytest.mark.parametrize("turns", range(4))
async def test_a_stop_whose_caller_is_cancelled_twice_still_ends(turns: int) -> None:
    started, leave = asyncio.Event(), asyncio.Event()

    async def linger() -> None:
        started.set()
        await leave.wait()

    node = Node(URL, agents=[Leaver(linger)], drain_s=0.2)
    await node.start()
    async with Node(URL) as visitor:
        request = asyncio.create_task(visitor.request(TargetRequest(), TargetReply, to="leaver", timeout_s=60.0))
        await started.wait()
        stopping = asyncio.create_task(node.stop())
        await asyncio.sleep(0)
        stopping.cancel()
        for _ in range(turns):
            await asyncio.sleep(0)
        stopping.cancel()
        with pytest.raises(asyncio.CancelledError):
            await stopping
        leave.set()
        async with asyncio.timeout(2.0):
            await node.stop()
        with suppress(Exception):
            await request


class Stubborn(Agent):
    """Goes on whatever happens."""

    @every(0.01)
    async def poll_the_door(self, ctx: Context) -> None:
        while True:
            with suppress(BaseException):
                await asyncio.sleep(0.01)


def test_a_program_ends_though_a_behavior_ignores_its_cancellation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agentbus.runtime._lifecycle._agent_runner.HOOK_S", 0.1)

    async def main() -> None:
        async with Node("memory://stubborn", agents=[Stubborn()], drain_s=0.1) as node:
            await until(node.cells["stubborn"].tasks)

    with capture_logs() as logs:
        asyncio.run(main())
    assert [entry["behavior"] for entry in logs if "ignores its cancellation" in entry["event"]] == [
        "stubborn.poll_the_door"
    ]


async def test_stop_may_be_called_by_a_handler_and_twice(url: str) -> None:
    class Suicidal(Agent):
        def __init__(self, node: list[Node]) -> None:
            self.node = node

        @on(Reading)
        async def end(self, reading: Reading, ctx: Context) -> None:
            await self.node[0].stop()

    nodes: list[Node] = []
    async with Node(url, drain_s=0.05) as node:
        nodes.append(node)
        await node.add(Suicidal(nodes))
        running = asyncio.ensure_future(node.run())
        await node.publish(Reading())
        await asyncio.wait_for(running, 5.0)
        await node.stop()
    assert node.statistics().connected is False


async def test_a_second_stop_returns_when_the_first_is_done() -> None:
    ended: list[str] = []

    class Slow(Agent):
        @on_stop
        async def end(self, ctx: Context) -> None:
            await turns()
            ended.append("slow")

    node = Node("memory://stops", agents=[Slow()])
    await node.start()
    first = asyncio.ensure_future(node.stop())
    await asyncio.sleep(0)
    await node.stop()
    assert ended == ["slow"]
    await first


async def test_a_stop_hook_that_fails_or_hangs_does_not_stop_the_stop(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agentbus.runtime._lifecycle._agent_runner.HOOK_S", 0.02)

    class Bad(Agent):
        @on_stop
        async def fails(self, ctx: Context) -> None:
            raise ValueError("boom")

        @on_stop
        async def hangs(self, ctx: Context) -> None:
            await asyncio.Event().wait()

    with capture_logs() as logs:
        async with Node(url, agents=[Bad()], drain_s=0.02):
            pass
    failed = [entry["behavior"] for entry in logs if entry["event"] == "behavior failed"]
    assert failed == ["fails", "hangs"]


async def test_a_node_that_is_stopped_while_an_agent_starts_leaves_nothing(url: str) -> None:
    gate, log = asyncio.Event(), []
    before = asyncio.all_tasks()

    class Slow(Agent):
        @on_start
        async def begin(self, ctx: Context) -> None:
            log.append("begin")
            await gate.wait()

        @every(0.001)
        async def tick(self, ctx: Context) -> None:
            log.append("tick")

    async with Node(url, agents={"door": Gate(asyncio.Event())}, drain_s=0.1) as node:
        adding = asyncio.ensure_future(node.add(Slow()))
        await until(lambda: log)
        asking = asyncio.ensure_future(node.request(say("x"), StringValue, to="door"))
        await until(node.cells["door"].tasks)
        stopping = asyncio.ensure_future(node.stop())
        await turns()
        gate.set()
        with pytest.raises((Closed, AgentStopped)):
            await adding
        await stopping
        with pytest.raises((HandlerFailed, Closed)):
            await asking
    await turns()
    assert log == ["begin"]
    assert asyncio.all_tasks() == before
