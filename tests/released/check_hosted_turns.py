"""This version finishes a hosted turn that a release has begun: ``make released``."""

from pathlib import Path

import pytest

from tests.cli.commands import ROOT

from .releases import run, source_of

PROGRAM = """
import asyncio, sys
from agentbus import Node
from agentbus.conversations import Ask, Hosted, Part

url, framework, turn = sys.argv[1:]
halfway = asyncio.Event()

async def pay(state: dict) -> dict:
    with open("payments", "a") as file:
        file.write("new" if turn else "old")
    return {}

async def confirm():
    halfway.set()
    if not turn:
        await asyncio.Event().wait()
    return "Done."

if framework == "langgraph":
    from langgraph.graph import START, MessagesState, StateGraph

    async def write(state):
        return {"messages": [("ai", await confirm())]}

    agent = StateGraph(MessagesState).add_sequence([pay, write]).add_edge(START, "pay").compile()
else:
    from pydantic_ai import Agent, ModelResponse, TextPart, ToolCallPart
    from pydantic_ai.models.function import FunctionModel

    async def model(messages, info):
        return ModelResponse([ToolCallPart("pay", {"state": {}}) if len(messages) == 1 else TextPart(await confirm())])

    agent = Agent(FunctionModel(model), tools=[pay])

async def main():
    async with Node(url, agents=[Hosted(agent, name="support", durable=True)], drain_s=0.1) as node:
        if turn:
            async with node.follow(turn, Part) as reply:
                print("".join([part.text async for part in reply]))
        else:
            async with node.stream(Ask(text="Refund.", session="anna"), Part, to="support") as reply:
                await halfway.wait()
                print(reply.id)

asyncio.run(main())
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize("framework", ["pydantic-ai", "langgraph"])
@pytest.mark.parametrize("commit", ["e9b7e353", "9c994d1a", "f4ffef15"])
def test_turn_of_a_release_repeats_no_finished_call(server, commit, framework):
    turn = run(source_of(commit), "-c", PROGRAM, server.url, framework, "").strip()
    assert run(ROOT, "-c", PROGRAM, server.url, framework, turn).strip() == "Done."
    assert Path("payments").read_text() == "old"
