"""An exception class that overrides attribute access fails its work like any other exception."""

import pickle
from dataclasses import dataclass
from math import inf

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, cooperative, on, rpc
from agentbus._support._repeatable_errors import never_began
from agentbus.entities import Entity
from agentbus.errors import AgentBusError, Refused
from agentbus.messaging._encoding._serialization import to_failure
from agentbus.runtime._work._work_exception_pickling import portable
from agentbus.testing import Simulation


class RaisingLookup(Exception):
    def __getattr__(self, name):
        raise KeyError(name)


class AnyAttribute(Exception):
    def __getattr__(self, name):
        return "value"


@dataclass(frozen=True)
class Frozen(Exception):
    pass


def agents_that_await(work):
    """Return an agent class for each kind of work."""

    class Request(Agent):
        @rpc(Int64Value, Int64Value)
        async def handle(self, number, ctx):
            return await work()

    class Stream(Agent):
        @rpc(Int64Value, Int64Value)
        async def handle(self, number, ctx):
            yield number
            yield await work()

    class Job(Agent):
        @cooperative(Int64Value, Int64Value)
        async def handle(self, number, ctx):
            return await work()

        @handle.cost
        def cost(self, number):
            return 1

    class Turn(Agent):
        @rpc(Int64Value, Int64Value, durable=True)
        async def handle(self, number, ctx):
            return await work()

    class Step(Agent):
        @rpc(Int64Value, Int64Value, durable=True)
        async def handle(self, number, ctx):
            return await ctx.step("work", work)

    class EntityRequest(Entity):
        state = Int64Value

        @rpc(Int64Value, Int64Value, key=lambda number: "key")
        async def handle(self, number, ctx):
            return await work()

    class Event(Agent):
        @on(Int64Value, durable="worker")
        async def handle(self, number, ctx):
            await work()

    class EntityEvent(Entity):
        state = Int64Value

        @on(Int64Value, key=lambda number: "key")
        async def handle(self, number, ctx):
            await work()

    return {each.__name__: each for each in (Request, Stream, Job, Turn, Step, EntityRequest, Event, EntityEvent)}


async def call(node, kind):
    if kind == "Job":
        return await node.delegate(Int64Value(), Int64Value, deadline_s=20, patience_s=inf)
    if kind == "Stream":
        async with node.stream(Int64Value(), Int64Value, to="worker") as chunks:
            return [chunk async for chunk in chunks]
    return await node.request(Int64Value(), Int64Value, to="worker", timeout_s=20)


@pytest.mark.parametrize("error", [RaisingLookup, AnyAttribute, Frozen])
@pytest.mark.parametrize("kind", ["Request", "Stream", "Job", "Turn", "Step", "EntityRequest"])
def test_caller_gets_the_error_after_one_run(kind, error):
    runs = []

    async def work():
        runs.append(kind)
        raise error

    async def scenario(sim):
        node = await sim.node("a", agents={"worker": agents_that_await(work)[kind]()})
        with pytest.raises(AgentBusError, match=f"{error.__name__}:") as raised:
            await call(node, kind)
        assert not raised.value.retryable
        assert len(runs) == 1

    Simulation().run(scenario)


@pytest.mark.parametrize("error", [RaisingLookup, AnyAttribute, Frozen])
@pytest.mark.parametrize("kind", ["Event", "EntityEvent"])
def test_dead_letter_has_the_error_after_the_usual_attempts(kind, error):
    async def work():
        raise error

    async def scenario(sim):
        node = await sim.node("a", agents={"worker": agents_that_await(work)[kind]()})
        await node.publish(Int64Value(), durable=True)
        await sim.sleep(175)
        [letter] = await node.dead_letters.ls()
        assert letter.attempts == 5
        assert letter.reason.startswith(error.__name__)

    Simulation().run(scenario)


@pytest.mark.parametrize("error", [RaisingLookup, AnyAttribute, Frozen])
def test_turn_catches_the_error_of_a_step_by_its_class(error):
    def work():
        raise error

    class Compensating(Agent):
        @rpc(Int64Value, Int64Value, durable=True)
        async def handle(self, number, ctx):
            try:
                return await ctx.step("work", work)
            except error:
                return Int64Value(value=7)

    async def scenario(sim):
        node = await sim.node("a", agents={"worker": Compensating()})
        assert (await call(node, "Step")).value == 7

    Simulation().run(scenario)


@pytest.mark.parametrize("unusual", [RaisingLookup, AnyAttribute, Frozen])
@pytest.mark.parametrize("base", [ValueError, ConnectionError, Refused])
def test_error_reply_equals_the_reply_for_an_ordinary_class(base, unusual):
    error = type("ApiError", (base, unusual), {})()
    ordinary = type("ApiError", (base,), {})()
    assert to_failure(error) == to_failure(ordinary)
    assert never_began(error) == never_began(ordinary)


@pytest.mark.parametrize("error", [RaisingLookup, AnyAttribute, Frozen])
def test_error_of_a_work_process_keeps_its_class(error):
    copy = pickle.loads(pickle.dumps(portable(error(), 0)))
    assert type(copy) is error
    assert not vars(copy).get("__notes__")
