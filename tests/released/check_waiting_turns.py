"""A durable turn waits for its approval through an upgrade: ``make released``."""

import pytest

from agentbus import Node
from agentbus.conversations import Part
from harness.machine_fleet import eventually
from tests.cli.commands import ROOT
from tests.security.approvals.refunds import outcome
from tests.security.approvals.world import ANNA, say, waiting

from .releases import run, serving, source_of

PROGRAM = """
import asyncio, sys
from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Hosted, Model, Part, tool
from agentbus.security.approvals import Approvals, WaitingReply, WaitingRequest

async def scripted(messages, tools):
    yield messages[-1]["content"] if messages[-1]["role"] == "tool" else {"name": "refund", "arguments": {}}

url, approver, form, session, version = sys.argv[1:]

def pay():
    with open("payments", "a") as file:
        file.write("paid")
    return "done"

class Bank(Agent):
    @tool(approval="refunds")
    async def refund(self) -> str:
        "Refunds the order."
        return pay()

class Assistant(Bank):
    model = Model(scripted)

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        tools = ctx.tools(agent="bank") if form == "remote" else [self.refund]
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=tools):
                yield part

def assistant():
    if form == "pydantic-ai":
        import pydantic_ai as ai
        from pydantic_ai.models.function import FunctionModel

        async def model(messages, info):
            last = messages[-1].parts[-1].content
            return ai.ModelResponse([ai.ToolCallPart("refund", {}) if last == "refund" else ai.TextPart(last)])

        async def refund() -> str:
            return pay()

        tools = [ai.Tool(refund, requires_approval=True)]
        agent = ai.Agent(FunctionModel(model), tools=tools, output_type=[str, ai.DeferredToolRequests])
        return Hosted(agent, name="assistant", durable=True, approval="refunds")
    if form == "langgraph":
        from langgraph.graph import START, MessagesState, StateGraph
        from langgraph.types import interrupt

        async def refund(state):
            interrupt("Refund?")
            return {"messages": [("ai", pay())]}

        graph = StateGraph(MessagesState).add_node(refund).add_edge(START, "refund").compile()
        return Hosted(graph, name="assistant", durable=True, approval="refunds", approve_interrupts=True)
    return Assistant()

async def leave_waiting(node):
    async with node.stream(Ask(text="refund", session=session), Part, to="assistant") as parts:
        async for part in parts:
            if part.waits_for:
                break
    [desk] = await node.gather(WaitingRequest(), WaitingReply, at_most=1, timeout_s=60)
    [call] = desk.message.calls
    print(parts.id, call.id)

async def main():
    async with Node(url, name="shop", agents=[Approvals([approver]), Bank(), assistant()], drain_s=0.1) as node:
        if version == "old":
            await leave_waiting(node)
        else:
            print("ready", flush=True)
            await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@pytest.mark.sampled
@pytest.mark.parametrize("commit", ["f4ffef15", "e9b7e353"])
@pytest.mark.parametrize(
    ("form", "session"),
    [
        ("own", "bert"),
        ("remote", "bert"),
        pytest.param("own", "", marks=pytest.mark.extended),
        pytest.param("remote", "", marks=pytest.mark.extended),
        pytest.param("pydantic-ai", "bert", marks=pytest.mark.extended),
        pytest.param("langgraph", "bert", marks=pytest.mark.extended),
    ],
)
async def test_waiting_call_is_listed_once_and_runs_once_after_an_upgrade(tmp_path, server, commit, form, session):
    program = "-c", PROGRAM, server.url, ANNA.public, form, session
    turn, call = run(source_of(commit), *program, "old").split()
    async with serving(ROOT, *program, "new"), Node(server.url) as node:
        if commit == "f4ffef15":  # This release parks no turn, so the rerun reports its wait again.
            await eventually(
                lambda: node.turn_state(turn, Part), lambda state: sum(bool(p.waits_for) for p in state.parts) > 1
            )
        (listed,) = await eventually(lambda: waiting(node, desks=1))
        assert listed[1].id == call
        await say(node, *listed, desks=1)
        assert (await outcome(node, turn, 60.0)).strip() == "done"
    assert (tmp_path / "payments").read_text() == "paid"
