"""The rate of live messages follows the number of function calls, which does not depend on the machine."""

import asyncio
import decimal
import sys
from collections import Counter
from contextlib import contextmanager

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, on, rpc
from tests.entities.journal import simulated

COUNT = 64
PACKAGES = ("agentbus._support", "agentbus.agents", "agentbus.declared", "agentbus.messaging", "agentbus.runtime")


@pytest.fixture(autouse=True)
def default_decimal_context():
    """A node makes more calls to protect a changed context, which another test may have left."""
    with decimal.localcontext(decimal.DefaultContext):
        yield


class Stage(Agent):
    @on(Int64Value, topic="first")
    async def relay(self, number, ctx):
        await ctx.publish(Int64Value(value=number.value + 1), topic="second")

    @rpc(Int64Value, Int64Value)
    async def echo(self, number, ctx):
        return number


@contextmanager
def functions_called_for_each_message():
    """Yield a list that receives a function's name once for each call per message."""
    calls, names = Counter(), []

    def count(frame, event, _):
        if event == "call" and frame.f_globals.get("__name__", "").startswith(PACKAGES):
            calls[frame.f_code.co_qualname] += 1

    sys.setprofile(count)
    try:
        yield names
    finally:
        sys.setprofile(None)
    names += [name for name, total in calls.items() for _ in range(round(total / COUNT))]


@simulated
async def test_concurrent_requests_make_few_calls(sim):
    await sim.node("a", agents=[Stage()])
    caller = await sim.node("b")
    for _ in range(3):
        with functions_called_for_each_message() as names:
            await asyncio.gather(*(caller.request(Int64Value(), Int64Value, timeout_s=5) for _ in range(COUNT)))
    assert len(names) <= 46, names


@simulated
async def test_relayed_events_make_few_calls(sim):
    await sim.node("a", agents=[Stage()])
    sender = await sim.node("b")
    for _ in range(3):
        with functions_called_for_each_message() as names:
            for _ in range(COUNT):
                await sender.publish(Int64Value(), topic="first")
            await sim.sleep(0.1)
    assert len(names) <= 8, names


@simulated
async def test_frames_of_a_relay_do_not_match_its_patterns_again(sim):
    await sim.node("a", agents=[Stage()])
    sender = await sim.node("b")
    for _ in range(2):
        with functions_called_for_each_message() as names:
            for _ in range(COUNT):
                await sender.publish(Int64Value(), topic="first")
                await sim.sleep(0.01)
    assert "LiveEventCheck.is_needed" in names
    assert "covers" not in names
