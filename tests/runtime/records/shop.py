"""A worker of each kind that runs a test's function, and an entity that lists the effects."""

import asyncio
from hashlib import sha256

from agentbus import Agent, Message, cooperative, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.security import Enrolment, Guard, KeyPair, Kind, signed_enrolment
from agentbus.storage import CheckpointedAgent

SEEN = "agentbus_default_seen"
STORED = ["handler", "checkpointed", "singleton", "entity", "reminder"]
NESTED = ["request", "entity request", "job"]


class Order(Message, package="records"):
    id: str


class Task(Message, package="records"):
    id: str


class Entry(Message, package="records"):
    text: str = ""
    at_s: float = 0.0
    blob: bytes = b""


class Page(Message, package="records"):
    texts: list[str]


class Books(Entity):
    """An entry without a text only reads."""

    state = Page

    @rpc(Entry, Page, key=lambda entry: "main")
    async def enter(self, entry, ctx):
        ctx.state.texts.extend([entry.text] if entry.text else [])
        return ctx.state

    @on(Entry, key=lambda entry: "main")
    async def entered(self, entry, ctx):
        ctx.state.texts.append(entry.text)


async def request(ctx, text="", **fields):
    return list((await ctx.request(Entry(text=text, **fields), Page, to="books", timeout_s=60)).texts)


async def publish(ctx, text, **fields):
    await ctx.publish(Entry(text=text, **fields), durable=True)


def worker(kind, work):
    """Return an agent that awaits `work(ctx, id)`. The `NESTED` kinds get their work from a `caller`."""

    class Handler(Agent):
        @on(Order, durable="orders")
        async def take(self, order, ctx):
            await work(ctx, order.id)

    class Checkpointed(Handler, CheckpointedAgent):
        singleton = kind == "singleton"

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

    class Keyed(Entity):
        state = Page

        @on(Order, key="id")
        async def take(self, order, ctx):
            if kind == "reminder":
                ctx.remind("later", Task(id=order.id), after_s=0.1)
            else:
                await work(ctx, order.id)

        @reminder(Task)
        async def later(self, task, ctx):
            await work(ctx, task.id)

    async def serve(task, ctx):
        await work(ctx, task.id)
        return task

    class Desk(Agent):
        @rpc(Task, Task)
        async def answer(self, task, ctx):
            return await serve(task, ctx)

    class KeyedDesk(Entity):
        state = Page

        @rpc(Task, Task, key="id")
        async def answer(self, task, ctx):
            return await serve(task, ctx)

    class Contractor(Agent):
        @cooperative(Task, Task)
        async def answer(self, task, ctx):
            return await serve(task, ctx)

        @answer.cost
        def cost(self, task):
            return 1.0

    classes = dict(
        zip(
            STORED + NESTED,
            [Handler, Checkpointed, Checkpointed, Keyed, Keyed, Desk, KeyedDesk, Contractor],
            strict=True,
        )
    )
    return classes[kind]()


def caller(kind):
    async def call(ctx, order_id):
        if kind == "job":
            await ctx.delegate(Task(id=order_id), Task, deadline_s=100)
        else:
            await ctx.request(Task(id=order_id), Task, to="worker", timeout_s=100)

    return worker("handler", call)


def guard(node, agents):
    issuers = {role: KeyPair(sha256(role.encode()).digest(), Kind.ACCOUNT) for role in ("agent", "operator")}
    pair = KeyPair(sha256(node.encode()).digest(), Kind.USER)
    role = "agent" if agents else "operator"
    issuer = issuers[role]
    terms = Enrolment(
        key=pair.key,
        realm="default",
        node=node,
        names=[*agents],
        role=role,
        issued_s=0,
        expires_s=2**36,
        issuer=issuer.key,
    )
    return Guard(pair, signed_enrolment(terms, issuer), {each.key: name for name, each in issuers.items()}, "default")


class Shop:
    """Runs `work(ctx, run)` in a worker of one kind. `run` counts the attempts.

    With `enrolled`, each node may sign only for its own agents.
    """

    def __init__(self, sim, kind, work, *, enrolled=False):
        self._enrolled = enrolled
        self.sim = sim
        self.kind = kind
        self._work = work
        self.runs = 0
        self.order_id = ""
        self._nodes = 0

    async def _run(self, ctx, order_id):
        self.runs += 1
        self.order_id = order_id
        await self._work(ctx, self.runs)

    async def start(self, *order_ids):
        self.web = await self._add_node("web", {})
        await self._add_node("bank", {"books": Books()})
        if self.kind in NESTED:
            await self._add_node("front", {"caller": caller(self.kind)})
        await self.add_worker()
        for order_id in order_ids or ["o"]:
            await self.web.publish(Order(id=order_id), durable=True)
        return self

    async def add_worker(self, name="worker"):
        self._nodes += 1
        self.node = await self._add_node(f"n{self._nodes}", {name: worker(self.kind, self._run)})

    async def _add_node(self, name, agents):
        return await self.sim.node(name, agents=agents, guard=guard(name, agents) if self._enrolled else None)

    async def replace_worker(self, runs=1, name="worker"):
        """Kill the worker's process during an attempt."""
        await self.sim.until(lambda: self.runs >= runs, every_s=0.1)
        await self.sim.sleep(0.5)
        self.sim.crash(self.node.name)
        await self.add_worker(name)

    async def letter(self):
        async with asyncio.timeout(200):
            while not (letters := await self.web.dead_letters.ls()):
                await self.sim.sleep(2)
        (letter,) = letters
        return letter

    async def retry(self, **options):
        await self.web.dead_letters.retry((await self.letter()).number, **options)
        await self.sim.sleep(20)

    async def texts(self):
        return await request(self.web)

    async def stored(self):
        """Return the bodies of the records and of their pieces, by subject."""
        transport = self.web.transport
        subjects = [each for kind in ("calls", "piece") for each in await transport.subjects(SEEN, f"*.*.*.{kind}.>")]
        return {subject: (await transport.last(SEEN, subject)).body for subject in subjects}


async def hang():
    await asyncio.Event().wait()
