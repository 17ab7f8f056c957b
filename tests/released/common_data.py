"""Store or open the data that all releases since 423dd8fd have: ``python -m tests.released.common_data ROLE URL ...``.

`check_common_data` runs the role ``store`` with each release, and then the role ``reopen`` with this version.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import numpy as np

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.conversations import Ask, Budget, Model, Part
from agentbus.errors import BudgetExceeded
from agentbus.learning import Federation, Learner, Update

from .facts import finish

try:
    from agentbus.conversations import ScriptedServer
except ImportError:  # 0.1.0
    from agentbus.conversations.models.scripted_server import ScriptedServer


class Order(Message, package="shop"):
    item: str
    cents: int = 0
    tags: list[str]


class Receipt(Message, package="shop"):
    text: str


class Shop(Agent):
    def __init__(self):
        self.booked = asyncio.Queue()

    @rpc(Receipt, Receipt, durable=True)
    async def spell(self, receipt: Receipt, ctx: Context) -> AsyncIterator[Receipt]:
        for letter in receipt.text:
            yield Receipt(text=letter)

    @on(Order, durable="books")
    async def book(self, order: Order, ctx: Context) -> None:
        self.booked.put_nowait([order.item, order.cents, list(order.tags)])


class Assistant(Agent):
    def __init__(self, model):
        self.model = model

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text):
                yield part


class Counter(Learner):
    federation = "counting"

    def fit(self, weights, plan):
        return Update([weights[0] + 1.0], samples=1)


async def questions_so_far(messages, tools):
    yield "+".join(message["content"] for message in messages if message["role"] == "user")


async def texts(answer):
    async with answer as parts:
        return [part.text async for part in parts]


async def chat(node, text, session="anna"):
    return "".join(await texts(node.stream(Ask(text=text, session=session), Part, to="assistant")))


def assistant(server, **options):
    return Assistant(Model("small", url=server.url, budget=Budget("team", calls=2), **options))


async def store(url):
    async with ScriptedServer(questions_so_far) as server:
        agents = [Shop(), Counter(), assistant(server, record="talk.jsonl")]
        async with Node(url, agents=agents, content="store") as node:
            async with node.stream(Receipt(text="tea"), Receipt, to="shop") as answer:
                assert len([part async for part in answer]) == 3
            await node.remove("shop")
            await node.publish(Order(item="rum", cents=7, tags=["old"]), durable=True, timeout_s=60.0)
            kept = {"turn": answer.id, "cid": str(await node.content.put(Path("model")))}
            async with Node(url) as coordinator:
                rounds = Federation(coordinator, [np.zeros(1)], name="counting").rounds(5)
                async for done in rounds:
                    if done.number == 2:
                        finish(said=await chat(node, "one"), **kept)  # The run is not complete.


async def reopen(url, turn, cid):
    shop = Shop()
    async with ScriptedServer(questions_so_far, strict=True) as server:
        agents = [shop, Counter(), assistant(server)]
        async with Node(url, agents=agents, content="store") as node:
            await node.content.save(cid, Path("copy"))
            found = {"booked": await shop.booked.get(), "journal": await texts(node.follow(turn, Receipt))}
            found["session"] = await chat(node, "two")
            try:
                found["budget"] = await chat(node, "three")
            except BudgetExceeded:
                found["budget"] = "spent"
            federation = Federation(node, [np.zeros(1)], name="counting")
            found["rounds"] = [done.number async for done in federation.rounds(5)]
            found["weight"] = float(federation.weights[0][0])
    async with Node("memory://replay", agents=[Assistant(Model("small", replay="talk.jsonl"))]) as node:
        finish(found={**found, "replayed": await chat(node, "one")})


if __name__ == "__main__":
    roles = {"store": store, "reopen": reopen}
    asyncio.run(roles[sys.argv[1]](*sys.argv[2:]))
