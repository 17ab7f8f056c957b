"""A hosted turn continues across an upgrade and a rollback: ``make released``."""

import asyncio
import os

import pytest

from agentbus import Node
from agentbus.conversations import Ask, Part
from bench._harness.nats_server import NatsServer

from .check_users import SOURCES, python, ready

PROGRAM = """
import asyncio, sys
from agentbus import Node
from agentbus.conversations import Hosted

url, framework, role = sys.argv[1:]

async def pay(state: dict) -> dict:
    with open("payments", "a") as file:
        file.write(role)
    return {}

async def confirm():
    print("ready", flush=True)
    await asyncio.sleep(600 if role == "first" else 0)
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
    async with Node(url, agents=[Hosted(agent, name="support", durable=True)], drain_s=0.1):
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@pytest.fixture(
    autouse=True, params=[pytest.param("f4ffef15", marks=pytest.mark.extended), os.environ["AGENTBUS_LAST_RELEASE"]]
)
def release(request, monkeypatch):
    monkeypatch.setitem(SOURCES, "old", SOURCES["old"].with_name(request.param))


@pytest.fixture
def url(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server.url
    server.kill()


@pytest.mark.parametrize("framework", ["pydantic-ai", "langgraph"])
@pytest.mark.parametrize(("first", "second"), [("old", "new"), pytest.param("new", "old", marks=pytest.mark.extended)])
async def test_turn_of_another_release_repeats_no_finished_call(url, tmp_path, framework, first, second):
    async with Node(url) as node:
        async with python(first, tmp_path, "-c", PROGRAM, url, framework, "first") as output:
            await ready(output)
            request = node.request(Ask(text="Refund.", session="anna"), Part, to="support", timeout_s=300)
            asking = asyncio.create_task(request)
            await ready(output)
        async with python(second, tmp_path, "-c", PROGRAM, url, framework, "second"):
            assert (await asking).text == "Done."
    assert (tmp_path / "payments").read_text() == "first"
