"""Store a named chat whose graph has paused: ``python -m tests.released.chats NATS_URL``."""

import asyncio
import operator
import sys
from typing import Annotated

from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

from agentbus import Node
from agentbus.conversations import Ask, Hosted, Part

from .facts import finish


class Cart(MessagesState):
    cart: Annotated[list[str], operator.add]


async def serve(state):
    text = state["messages"][-1].text
    item = interrupt("Which?") if text == "something" else str(text)
    return {"cart": [item], "messages": [("ai", " ".join([*state["cart"], item]))]}


def shop():
    return Hosted(StateGraph(Cart).add_node(serve).add_edge(START, "serve").compile(), name="shop")


async def ask(node, *texts):
    messages = [{"role": ("user", "assistant")[at % 2], "text": text} for at, text in enumerate(texts[:-1])]
    asked = Ask(text=texts[-1], session="anna", history=Ask.History(messages=messages))
    return (await node.request(asked, Part, to="shop", timeout_s=60)).text


async def store(url):
    chat = []
    async with Node(url, agents=[shop()]) as node:
        for text in ("tea", "something"):
            chat += text, await ask(node, *chat, text)
    finish(chat=chat)


if __name__ == "__main__":
    asyncio.run(store(*sys.argv[1:]))
