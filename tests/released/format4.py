"""Store one of each kind of data that format version 4 adds: ``format4.py NATS_URL CLUSTER_PORT``.

The release abe12dce runs this program, so the program may use only what that release has. It writes into the working
directory. `check_format4` opens the data, and imports the agents from here.
"""

import asyncio
import contextlib
import json
import os
import shutil
import sys
from pathlib import Path

import agentbus
from agentbus import Agent, AgentBusError, Context, Message, Node, on, rpc
from agentbus.conversations import Ask, Hosted, Part
from agentbus.security import Identity
from agentbus.storage import CheckpointedAgent

WAIT_S = 120.0
SOURCE = Path(agentbus.__file__).parents[1]


@contextlib.asynccontextmanager
async def running(line, *, token=""):
    """Run a command of the agentbus that runs this program, and stop it gracefully at the end."""
    environment = {**os.environ, "PYTHONPATH": f"{SOURCE}:{Path(__file__).parent}", "AGENTBUS_JOIN": token}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "agentbus", *line.split(), env=environment, stdout=asyncio.subprocess.PIPE
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.communicate()


async def command(line):
    async with running(line) as process:
        output, _ = await process.communicate()
    assert process.returncode == 0, line
    return output.decode().strip()


# Singletons


class Order(Message, package="format4"):
    text: str


class Payment(Message, package="format4"):
    text: str


class Query(Message, package="format4"):
    save: bool = False


class Entries(Message, package="format4"):
    texts: list[str]
    source: str = ""


class Shop(CheckpointedAgent):
    """Lists its events, and saves only on request and when it stops."""

    singleton = True
    checkpoint_every_s = 3600.0

    def __init__(self):
        self.texts = []

    def snapshot(self):
        return Entries(texts=self.texts)

    def restore(self, state):
        self.texts = list(Entries.FromString(state).texts)

    def note(self, text):
        self.texts.append(text)

    @on(Order, durable="shop")
    async def order(self, order: Order, ctx: Context) -> None:
        self.note(f"order {order.text}")

    @on(Payment, durable="shop")
    async def payment(self, payment: Payment, ctx: Context) -> None:
        self.note(f"payment {payment.text}")

    @rpc(Query, Entries)
    async def entries(self, query: Query, ctx: Context) -> Entries:
        if query.save:
            self.note("checkpoint")  # No event can bring this entry back.
            await self.save_checkpoint(ctx)
        return Entries(texts=self.texts, source=str(SOURCE))


class FaultyShop(Shop):
    def note(self, text):
        if text.endswith("open"):
            raise RuntimeError("this event stays open")
        super().note(text)


class Idle(Agent):
    pass


def entries_of(*texts):
    return [f"{kind} {text}" for text in texts for kind in ("order", "payment")]


async def buy(node, *texts):
    for text in texts:
        for kind in (Order, Payment):
            await node.publish(kind(text=text), durable=True, timeout_s=WAIT_S)


async def handled(node, *texts):
    """Wait until the shop has the order and the payment of each text, and return its entries."""
    async with asyncio.timeout(WAIT_S):
        while True:
            try:
                entries = await node.request(Query(), Entries, to="shop")
                if set(entries_of(*texts)) <= set(entries.texts):
                    return entries
            except AgentBusError as error:
                if not error.retryable:
                    raise
            await asyncio.sleep(0.05)


async def leave_shop(node, process, *, crash=True):
    """End a `FaultyShop` with saved, open, unsaved and waiting events. Its two types end at different positions."""
    await buy(node, "first", "open", "saved")
    await handled(node, "saved")
    await node.request(Query(save=True), Entries, to="shop", timeout_s=WAIT_S)
    await buy(node, "unsaved")
    await handled(node, "unsaved")
    (process.kill if crash else process.terminate)()
    await process.wait()
    await buy(node, "waiting")


async def store_shop(url, realm, *, crash=True):
    async with (
        Node(url, realm=realm) as node,
        running(f"run shop=format4:FaultyShop --url {url} --realm {realm}") as shop,
    ):
        await leave_shop(node, shop, crash=crash)


# Machine files, join tokens and backups


@contextlib.asynccontextmanager
async def machines(data, options=""):
    """Run the realm's servers from the copies of their machine files, with their data in the folder `data`."""
    async with contextlib.AsyncExitStack() as stack:
        files = await asyncio.to_thread(lambda: sorted(Path().glob("*.server")))
        lines = [f"server {file} --data {data}/{file.stem} --json {options}" for file in files]
        processes = [await stack.enter_async_context(running(line)) for line in lines]
        assert [bool(await process.stdout.readline()) for process in processes] == [True] * 3
        yield


@contextlib.asynccontextmanager
async def joined(token, agent, node):
    """Run an agent on a node that joins with a token."""
    async with running(f"run {agent} --node-name {node} --json", token=token) as process:
        assert json.loads(await process.stdout.readline())["node"] == node
        yield process


def customer():
    return Node(identity=Identity.load("customer.id"))


async def store_realm(port):
    await command(f"realm init realm --name plant --cluster 3 --port {port}")
    await asyncio.to_thread(lambda: [shutil.copy(file, ".") for file in Path("realm").glob("*.server")])
    tokens = {"replaced": await command("realm join-token realm")}
    async with machines("data"), joined(tokens["replaced"], "shop=format4:FaultyShop", "old") as shop:
        await command("identity enroll customer.id --realm-dir realm --node customer")
        async with customer() as node:
            await leave_shop(node, shop)
        tokens["any"] = await command("realm join-token realm --replace")
        tokens["shop"] = await command("realm join-token realm --agent shop")
        await command("backup secure.backup --realm-dir realm")
    return tokens


# Checkpoints of graphs


def planner(steps):
    """Return a graph that pauses twice in a subgraph, beside a node that finishes. It notes its nodes in `steps`."""
    from langgraph.config import get_store
    from langgraph.graph import START, MessagesState, StateGraph
    from langgraph.types import interrupt

    class Trip(MessagesState):
        plan: str
        fare: int

    class Stay(MessagesState):
        plan: str
        hotel: str

    def hotel(state):
        steps.append("hotel")
        return {"hotel": f"Hotel {state['messages'][-1].text}"}

    def room(state):
        return {"plan": f"{interrupt('Nights?')} nights for {interrupt('Guests?')} at {state['hotel']}"}

    async def flight(state):
        steps.append("flight")
        await get_store().aput(("cities",), state["messages"][-1].text, {"fare": 90})
        return {"fare": 90}

    async def answer(state):
        cities = {item.key: item.value["fare"] for item in await get_store().asearch(("cities",))}
        return {"messages": [("assistant", f"{state['plan']}, fare {state['fare']}, known {cities}")]}

    stay = StateGraph(Stay).add_sequence([hotel, room]).add_edge(START, "hotel").compile()
    trip = StateGraph(Trip).add_node("stay", stay).add_node(flight).add_node(answer)
    trip.add_edge(START, "stay").add_edge(START, "flight").add_edge(["stay", "flight"], "answer")
    return Hosted(trip.compile(), name="planner")


async def say(node, text):
    return (await node.request(Ask(text=text, session="anna"), Part, to="planner", timeout_s=WAIT_S)).text


async def store_graph(url, realm):
    async with Node(url, realm=realm, agents=[planner([])]) as node:
        assert [await say(node, text) for text in ("Oslo", "3")] == ["Nights?", "Guests?"]


async def store(url, port):
    async with asyncio.timeout(4 * WAIT_S):
        await store_shop(url, "stopped", crash=False)
        await store_shop(url, "crashed")
        await store_graph(url, "crashed")
        await command(f"backup plain.backup --url {url} --realm crashed")
        return {"source": str(SOURCE), "tokens": await store_realm(port)}


if __name__ == "__main__":
    Path("stored.json").write_text(json.dumps(asyncio.run(store(*sys.argv[1:]))))
