"""A request whose agent has given no sign of life. One that is gone ends it soon; one that is slow, or of an earlier
release, does not. In virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, DeadlineExceeded, Node, rpc
from agentbus.testing import Simulation

WAY_S = 0.01
"""Seconds in which a request arrives, but no sign comes back."""


class Worker(Agent):
    """Answers after some seconds."""

    @rpc(Int64Value, StringValue)
    async def work(self, seconds: Int64Value, ctx: Context) -> StringValue:
        await asyncio.sleep(seconds.value)
        return StringValue(value="done")

    @rpc(StringValue, StringValue)
    async def speak(self, text: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        await asyncio.sleep(20)
        yield text


async def request(node: Node) -> str:
    return (await node.request(Int64Value(value=20), StringValue, to="worker", timeout_s=65)).value


async def stream(node: Node) -> str:
    async with node.stream(StringValue(value="done"), StringValue, to="worker", timeout_s=65) as answer:
        return "".join([part.value async for part in answer])


async def gather(node: Node) -> str:
    found = await node.gather(Int64Value(value=20), StringValue, to=["worker"], timeout_s=65)
    for error in found.failures.values():
        raise error
    return found[0].message.value


CALLS = pytest.mark.parametrize("call", [request, stream, gather])
Ask = Callable[[Node], Coroutine[Any, Any, str]]


def simulated(scenario: Callable[[Simulation], Coroutine[Any, Any, None]]) -> None:
    Simulation(seed=1).run(scenario)


@CALLS
def test_an_agent_that_dies_at_once_ends_the_request_soon(call: Ask) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        asked = asyncio.ensure_future(call(user))
        await sim.sleep(WAY_S)
        sim.crash("host")
        with pytest.raises(DeadlineExceeded, match="'worker' has ended without an answer: its process is gone"):
            await asked
        assert 3.0 <= sim.now() < 5.0

    simulated(scenario)


@CALLS
def test_an_agent_that_computes_in_its_event_loop_is_waited_for(call: Ask) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        asked = asyncio.ensure_future(call(user))
        await sim.sleep(WAY_S)
        sim.freeze("host")
        await sim.sleep(30)
        sim.thaw("host")
        assert await asked == "done"

    simulated(scenario)


@CALLS
def test_an_outage_of_the_broker_is_no_silence_of_the_agent(call: Ask) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("host", agents=[Worker()])
        user = await sim.node("user")
        asked = asyncio.ensure_future(call(user))
        await sim.sleep(WAY_S)
        sim.crash("broker")
        await sim.sleep(10)
        await sim.restart("broker")
        assert await asked == "done"

    simulated(scenario)
