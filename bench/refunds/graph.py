# pyright: basic
"""The assistant as a graph of LangGraph."""

from langchain_core.runnables import RunnableConfig
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt
from pydantic import SecretStr

from agentbus import Node
from agentbus.conversations import Hosted
from agentbus.conversations.hosting import langchain_tools

from ..entities.customers import insist
from .shop import APPROVAL, Bank, credit_account, pay


async def assistant(bank: Bank, model_url: str, searcher: Node) -> Hosted:
    @tool
    async def refund(order: str, config: RunnableConfig) -> str:
        """Refund an order to the customer's card."""
        interrupt({"order": order})
        return await pay(bank, order, config.get("configurable", {})["ctx"])

    @tool
    async def credit(order: str, config: RunnableConfig) -> str:
        """Refund an order to the customer's account."""
        interrupt({"order": order})
        return await credit_account(order, config.get("configurable", {})["ctx"])

    async with searcher:
        tools = [refund, credit, *await insist(lambda: langchain_tools("agent:till", node=searcher))]
    model = ChatOpenAI(model="scripted", base_url=model_url, api_key=SecretStr("unused")).bind_tools(tools)

    async def think(state: MessagesState) -> dict[str, object]:
        return {"messages": [await model.ainvoke(state["messages"])]}

    graph = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode(tools))
    graph.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
    return Hosted(
        graph.compile(),
        name="assistant",
        durable=True,
        approval=APPROVAL,
        approve_interrupts=True,
        deps=lambda _, ctx: {"ctx": ctx},
    )
