"""The assistant as an agent of Pydantic AI."""

from __future__ import annotations

from pydantic_ai import Agent, DeferredToolRequests, RunContext, Tool
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from agentbus import Context
from agentbus.conversations import Hosted

from .shop import APPROVAL, Bank, credit_account, pay


def assistant(bank: Bank, model_url: str) -> Hosted:
    async def refund(run: RunContext[Context], order: str) -> str:
        """Refund an order to the customer's card."""
        return await pay(bank, order, run.deps)

    async def credit(run: RunContext[Context], order: str) -> str:
        """Refund an order to the customer's account."""
        return await credit_account(order, run.deps)

    model = OpenAIChatModel("scripted", provider=OpenAIProvider(base_url=model_url, api_key="unused"))
    tools = [Tool(each, requires_approval=True) for each in (refund, credit)]
    agent = Agent(model, tools=tools, output_type=[str, DeferredToolRequests], deps_type=Context)
    return Hosted(
        agent, name="assistant", durable=True, approval=APPROVAL, tools=["agent:till"], deps=lambda _, ctx: ctx
    )
