"""Serves an agent that answers `Ask` to clients of the Synadia Agent Protocol. It needs synadia-ai-agent-service."""

from collections.abc import AsyncIterator

import nats
from synadia_ai.agent_service import AgentService, PromptStream
from synadia_ai.agents import Envelope

from agentbus import Agent, Context, lifespan
from agentbus.conversations import Ask, Part


class SynadiaBridge(Agent):
    """Host it beside the agent: ``run(Assistant(), SynadiaBridge("assistant", "nats://127.0.0.1:4222"))``."""

    def __init__(self, agent: str, url: str, owner: str = "team") -> None:
        self.agent, self.url, self.owner = agent, url, owner

    @lifespan
    async def serve(self, ctx: Context) -> AsyncIterator[None]:
        async def answer(envelope: Envelope, stream: PromptStream) -> None:
            async with ctx.stream(Ask(text=envelope.prompt), Part, to=self.agent) as parts:
                async for part in parts:
                    if part.text:
                        await stream.send(part.text)

        # Synadia's SDK needs a connection of its own, and takes one prompt at a time by default.
        async with await nats.connect(self.url) as connection:  # pyright: ignore[reportUnknownMemberType]
            service = AgentService(
                agent=self.agent, owner=self.owner, session_name="default", nc=connection, max_concurrent_prompts=64
            )
            service.on_prompt(answer)
            await service.start()
            try:
                yield
            finally:
                await service.stop()
