"""A program that runs unchanged on releases and on this version: ``peer.py ROLE URL [ARGUMENTS]``.

Each role prints one line of JSON, which includes the folder of agentbus. `check_last_release` runs the roles.
"""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import numpy as np

import agentbus
from agentbus import Agent, Context, Message, Node, cooperative, on, rpc
from agentbus.conversations import Ask, Budget, Model, Part
from agentbus.errors import BudgetExceeded
from agentbus.learning import Federation, Learner, Update

try:
    from agentbus.conversations import ScriptedServer
except ImportError:  # 0.1.0
    from agentbus.conversations.models.scripted_server import ScriptedServer


class Order(Message, package="shop"):
    item: str
    cents: int = 0
    tags: list[str]


class Parcel(Message, package="shop"):
    item: str


class Receipt(Message, package="shop"):
    text: str


class Shop(Agent):
    def __init__(self):
        self.booked = asyncio.Queue()

    @rpc(Order, Receipt)
    async def sell(self, order: Order, ctx: Context) -> Receipt:
        return Receipt(text=f"{order.item} for {order.cents}")

    @rpc(Receipt, Receipt, durable=True)
    async def spell(self, receipt: Receipt, ctx: Context) -> AsyncIterator[Receipt]:
        for letter in receipt.text:
            yield Receipt(text=letter)

    @rpc(Ask, Receipt)
    async def count(self, ask: Ask, ctx: Context) -> AsyncIterator[Receipt]:
        for number in range(int(ask.text)):  # more chunks than the first credit allows
            yield Receipt(text=str(number))

    @on(Order, durable="books")
    async def book(self, order: Order, ctx: Context) -> None:
        self.booked.put_nowait([order.item, order.cents, list(order.tags)])

    @cooperative(Parcel, Receipt)
    async def carry(self, parcel: Parcel, ctx: Context) -> Receipt:
        return Receipt(text=f"delivered {parcel.item}")

    @carry.cost
    def cost(self, parcel: Parcel) -> float:
        return 1.0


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


def report(**values):
    sys.stdout.write(json.dumps({"package": agentbus.__path__[0], **values}) + "\n")
    sys.stdout.flush()


async def serve(url):
    shop = Shop()
    async with Node(url, name="server", agents=[shop]):
        report()
        report(booked=await shop.booked.get())
        await asyncio.to_thread(sys.stdin.read)


async def call(url):
    async with Node(url) as node:
        reply = await node.request(Order(item="tea", cents=3), Receipt, to="shop", timeout_s=60.0)
        counted = await texts(node.stream(Ask(text="500"), Receipt, to="shop"))
        spelled = await texts(node.stream(Receipt(text="tea"), Receipt, to="shop"))
        await node.publish(Order(item="rum", cents=7, tags=["old"]), durable=True, timeout_s=60.0)
        job = await node.delegate(Parcel(item="tea"), Receipt, deadline_s=60.0)
        report(reply=reply.text, counted=counted, spelled=spelled, job=job.text)


async def spell(url):
    """Request so many turns that each of two hosts accepts some that the other host runs."""
    async with Node(url) as node:
        report(spelled=[await texts(node.stream(Receipt(text="tea"), Receipt, to="shop")) for _ in range(40)])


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
                        report(said=await chat(node, "one"), **kept)
                        await asyncio.Event().wait()  # The test kills this process in the middle of the run.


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
        report(replayed=await chat(node, "one"), **found)


if __name__ == "__main__":
    roles = {"serve": serve, "call": call, "spell": spell, "store": store, "reopen": reopen}
    asyncio.run(roles[sys.argv[1]](*sys.argv[2:]))
