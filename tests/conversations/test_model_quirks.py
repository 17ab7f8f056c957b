"""Forced tools, repeated calls, nested arguments and refusals."""

from dataclasses import dataclass

import pytest
from pydantic import BaseModel

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Model, Part, ScriptedServer
from agentbus.conversations.models._scripted_server import Chunk
from agentbus.errors import AgentBusError


class Address(BaseModel):
    city: str


@dataclass
class Ticket:
    title: str


async def asked(script, **options):
    """Return the answer, the shipments and the requests of one turn."""
    shipped = []

    async def ship(destination: Address) -> str:
        """Ships."""
        shipped.append(destination.city)
        return "shipped"

    async with ScriptedServer(script, strict=True) as server:

        class Helper(Agent):
            model = Model("any", url=server.url)

            @rpc(Ask, Part)
            async def chat(self, ask, ctx):
                async with ctx.session("") as session:
                    return Part(text=str(await self.model.ask(session, "Ship.", tools=[ship], **options)))

        async with Node("memory://quirks", agents=[Helper()]) as node:
            return (await node.request(Ask(), Part, to="helper", timeout_s=60)).text, shipped, server.requests


def calling(*destinations):
    calls = [{"id": "a1", "function": {"name": "ship", "arguments": {"destination": each}}} for each in destinations]
    return lambda messages, tools: messages[-1]["content"] if messages[-1]["role"] == "tool" else calls


@pytest.mark.parametrize("choice", ["required", {"type": "function", "function": {"name": "ship"}}])
async def test_tool_choice_forces_only_the_first_call(choice):
    _, _, requests = await asked(calling({"city": "Oslo"}), settings={"tool_choice": choice})
    assert [each["tool_choice"] for each in requests] == [choice, "auto"]


async def test_a_repeated_call_runs_once_and_another_call_with_its_id_runs_too():
    _, shipped, _ = await asked(calling({"city": "Oslo"}, {"city": "Oslo"}, {"city": "Rome"}))
    assert shipped == ["Oslo", "Rome"]


async def test_a_wrong_nested_argument_is_named():
    answer, shipped, _ = await asked(calling('{"city": "Oslo"}'))
    assert ("'destination': Input should be an object" in answer, shipped) == (True, [])


async def test_a_refusal_of_structured_output_is_reported_with_its_reason():
    with pytest.raises(AgentBusError, match="AnswerFiltered: the model declined to answer: Not this"):
        await asked(lambda messages, tools: Chunk(delta={"refusal": "Not this."}), output=Ticket)
