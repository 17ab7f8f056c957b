"""A node's middleware wraps the application's work, and never the handlers of agentbus itself."""

import pkgutil
from importlib import import_module

import pytest
from google.protobuf import descriptor_pool

from agentbus import Agent, Context, Message, Refused, every, on, rpc
from agentbus.agents._wrapped_behaviors import APPLICATION_REQUESTS, WIRE_PACKAGE
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.entities import Entity
from agentbus.entities._codec import DeleteEntityKey, EntityKeyDeleted
from agentbus.faults import PeerEvent
from agentbus.wire import v1
from tests.entities.journal import simulated


class Count(Message, package="tests.wrapped"):
    key: str = ""


def noting(seen):
    def wrap(handler):
        async def call(message, ctx):
            seen.add(type(message).__name__)
            return await handler(message, ctx)

        return call

    return wrap


def refusing(handler):
    async def call(message, ctx):
        raise Refused("nobody is allowed")

    return call


def test_application_requests_exist():
    for module in pkgutil.iter_modules(v1.__path__):
        import_module(f"{v1.__name__}.{module.name}")
    pool = descriptor_pool.Default()
    assert {
        pool.FindMessageTypeByName(WIRE_PACKAGE + name).name for name in APPLICATION_REQUESTS
    } == APPLICATION_REQUESTS


@simulated
async def test_healing_works_behind_middleware_that_refuses_everything(sim):
    nodes = [await sim.node(name, healing=True, middleware=[refusing]) for name in "ab"]
    await sim.until(lambda: {peer.node for peer in nodes[0].peers.alive()} == {"a", "b"})


@simulated
async def test_operator_reaches_an_entity_behind_middleware_that_refuses_everything(sim):
    class Counter(Entity):
        state = Count

        @rpc(Count, Count, key="key")
        async def count(self, count, ctx):
            return count

    node = await sim.node("a", agents=[Counter()], middleware=[refusing])
    assert await node.request(DeleteEntityKey(key="1"), EntityKeyDeleted, to="counter") == EntityKeyDeleted()
    with pytest.raises(Refused):
        await node.request(Count(key="1"), Count, to="counter")


@simulated
async def test_own_handler_of_a_built_in_event_is_wrapped_but_a_timer_is_not(sim):
    seen, ticks = set(), []

    class Watcher(Agent):
        @on(PeerEvent)
        async def watch(self, event, ctx): ...

        @every(1)
        async def tick(self, ctx):
            ticks.append(ctx.now())

    node = await sim.node("a", agents=[Watcher()], middleware=[noting(seen)])
    await node.publish(PeerEvent())
    await sim.sleep(1.5)
    assert (seen, len(ticks)) == ({"PeerEvent"}, 1)


@pytest.mark.slow
@pytest.mark.parametrize("durable", [False, True])
@simulated
async def test_hosted_models_and_tools_are_wrapped(sim, durable):
    async def script(messages, tools):
        return "done" if messages[-1]["role"] == "tool" else {"name": "look", "arguments": {}}

    class Library(Agent):
        @tool
        async def look(self, ctx: Context) -> str:
            """Looks something up."""
            return "found"

    class Assistant(Agent):
        model = Model(to="model")

        @rpc(Ask, Part, durable=durable)
        async def chat(self, ask, ctx):
            async with ctx.session("s") as session:
                async for part in self.model.talk(session, ask.text, tools=ctx.tools(agent="library")):
                    yield part

    seen = set()
    await sim.node("a", agents={"model": Model(script), "library": Library()}, middleware=[noting(seen)])
    node = await sim.node("b", agents=[Assistant()])
    async with node.stream(Ask(text="look"), Part, to="assistant") as parts:
        assert "".join([part.text async for part in parts]) == "done"
    assert seen == {"AskModelOnce" if durable else "AskModel", "CallTool"}
