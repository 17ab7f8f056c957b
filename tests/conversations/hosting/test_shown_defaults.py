"""An approver sees the arguments that the model has left to their defaults."""

import agents
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langgraph.graph import START, MessagesState, StateGraph

from agentbus.conversations.tools._argument_defaults import OMITTED, with_defaults
from agentbus.wire.v1.tools_pb2 import ToolApproval
from tests.security.approvals.world import say as decide
from tests.security.approvals.world import waiting

from .frameworks import FRAMEWORKS, every_framework, model_of
from .test_pauses import world  # noqa: F401


def paying(world, default):  # noqa: F811
    async def pay(cents: int, payee: str = default) -> str:
        """Pays."""
        world.paid.append(payee)
        return "paid"

    model = model_of(world.framework, world.client)
    if world.framework == "pydantic-ai":
        tools = [pydantic_ai.Tool(pay, requires_approval=True)]
        return pydantic_ai.Agent(model, tools=tools, output_type=[str, pydantic_ai.DeferredToolRequests])
    if world.framework == "openai-agents":
        return agents.Agent(name="any", model=model, tools=[agents.function_tool(pay, needs_approval=True)])
    graph = create_agent(model, [pay], middleware=[HumanInTheLoopMiddleware({"pay": True})])
    if world.framework == "langgraph subgraph":
        return StateGraph(MessagesState).add_node("inner", graph).add_edge(START, "inner").compile()
    return graph


@pytest.mark.parametrize(
    ("framework", "durable"),
    [*((each, False) for each in (*FRAMEWORKS, "langgraph subgraph")), ("pydantic-ai", True), ("langgraph", True)],
)
async def test_approver_sees_a_default(world, durable):  # noqa: F811
    world.agent = lambda: paying(world, "carl")
    async with world.process(durable=durable):
        turn = await world.paused("pay 500")
        ((_, call),) = await waiting(world.node, desks=1)
        assert dict(ToolApproval.FromString(call.payload).arguments) == {"cents": "500", "payee": "carl"}
        await world.sign(500)
        assert (await turn, world.paid) == ("paid", ["carl"])


@every_framework
async def test_approval_does_not_cover_the_default_of_another_release(world):  # noqa: F811
    world.agent = lambda: paying(world, "carl")
    async with world.process():
        await world.left("pay 500")
        await world.sign(500)
    world.agent = lambda: paying(world, "dora")
    async with world.process():
        turn = await world.paused("pay 500")
        found = []
        while not found:
            found = [each for each in await waiting(world.node, desks=1) if b"dora" in each[1].payload]
        assert world.paid == []
        await decide(world.node, *found[0], desks=1)
        assert (await turn, world.paid) == ("paid", ["dora"])


def test_defaults_are_added_at_every_depth():
    def variant(tag, fee):
        return {"type": "object", "properties": {"by": {"const": tag}, "fee": {"default": fee}}}

    schema = {
        "$defs": {"Line": {"type": "object", "properties": {"count": {"default": 1}, "id": True}}},
        "properties": {
            "lines": {"anyOf": [{"type": "array", "items": {"$ref": "#/$defs/Line"}}, {"type": "null"}]},
            "way": {"oneOf": [variant("card", 2), variant("cash", 0)]},
            "loop": {"$ref": "#/properties/loop"},
        },
    }
    assert with_defaults({"lines": [{"id": 7}, {"count": 3}], "way": {"by": "card"}, "loop": {}}, schema) == {
        "lines": [{"id": 7, "count": 1}, {"count": 3, "id": OMITTED}],
        "way": {"by": "card", "fee": 2},
        "loop": {},
    }
