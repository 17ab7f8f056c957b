"""The example for the Synadia Agent Protocol, with Synadia's own client."""

from __future__ import annotations

import nats
import pytest
from synadia_ai.agents import Agents, ResponseChunk

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Part
from examples.synadia_bridge import SynadiaBridge

pytestmark = pytest.mark.slow


class Speller(Agent):
    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context):
        for letter in ask.text:
            yield Part(text=letter)


async def test_synadias_client_finds_and_prompts_an_agent(broker):
    async with (
        Node(broker.url, realm="synadia", agents=[Speller(), SynadiaBridge("speller", broker.url)]),
        await nats.connect(broker.url) as connection,
    ):
        agents = Agents(nc=connection)
        while not (found := await agents.discover()):
            pass
        chunks = [chunk.text async for chunk in found[0].prompt("hi") if isinstance(chunk, ResponseChunk)]
        await agents.close()
    assert (found[0].agent, chunks) == ("speller", ["h", "i"])
