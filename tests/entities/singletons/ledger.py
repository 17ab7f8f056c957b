"""A checkpointed agent whose `restore` appends, and which runs any code that a test gives it."""

import json

from agentbus import Context, Message, on, rpc
from agentbus.storage import CheckpointedAgent

LARGE = 10_000


class Book(Message, package="ledger"):
    text: str


class Add(Message, package="ledger"):
    text: str


class Look(Message, package="ledger"):
    pass


class Peek(Message, package="ledger"):
    pass


class Entries(Message, package="ledger"):
    texts: list[str]
    letters: int


async def nothing(agent, text, ctx):
    pass


class Ledger(CheckpointedAgent):
    """`letters` is derived by `restore`, and is not in the snapshot. `then` runs after each change."""

    singleton = True

    def __init__(self, then=nothing, padding=0):
        self.then = then
        self.padding = " " * padding
        self.texts = []
        self.letters = 0
        self.polls = 0
        self.calls = []

    def snapshot(self):
        return (json.dumps([self.texts, self.polls]) + self.padding).encode()

    def restore(self, state):
        texts, self.polls = json.loads(state)
        for text in texts:
            self.append(text)

    def append(self, text):
        self.texts.append(text)
        self.letters += len(text)

    def entries(self):
        return Entries(texts=self.texts, letters=self.letters)

    @on(Book, durable="ledger")
    async def book(self, book: Book, ctx: Context) -> None:
        self.calls.append(book.text)
        self.append(book.text)
        await self.then(self, book.text, ctx)

    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        self.calls.append(add.text)
        self.append(add.text)
        await self.then(self, add.text, ctx)
        return self.entries()

    @rpc(Look, Entries)
    async def look(self, _: Look, ctx: Context) -> Entries:
        return self.entries()

    @rpc(Peek, Entries, read_only=True)
    async def peek(self, _: Peek, ctx: Context) -> Entries:
        return self.entries()


def failing(*texts, times=1):
    """Return a `then` that fails for each of the texts a number of times."""
    left = dict.fromkeys(texts, times)

    async def then(agent, text, ctx):
        if left.get(text):
            left[text] -= 1
            raise ValueError(text)

    return then


async def start(sim, name, agent):
    return await sim.node(name, agents={"ledger": agent})


async def add(node, text, **options):
    return await node.request(Add(text=text), Entries, to="ledger", **options)


async def book(node, *texts):
    for text in texts:
        await node.publish(Book(text=text), durable=True)


async def texts(node, ask=Look):
    entries = await node.request(ask(), Entries, to="ledger")
    assert entries.letters == sum(map(len, entries.texts))
    return list(entries.texts)


async def texts_after_crash(sim, web, agent=None):
    sim.crash("a")
    await start(sim, "b", agent or Ledger())
    await sim.sleep(5)
    return await texts(web)


def restarts(sim):
    return [each["cause"] for each in sim.logs if "restarts from its last commit" in each["event"]]
