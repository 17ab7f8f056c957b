"""Store one kind of data that format version 5 adds: ``python -m tests.released.format5 KIND NATS_URL [ARGUMENT]``.

The release f4ffef15 runs this program, so the program may use only what that release has. It writes into the working
directory, and ends like a crashed process. `check_format5` opens the data, and imports the agents from here. Only the
release calls the functions whose names start with ``store_``, so their imports of private modules must not be updated.

Each check runs this program once, so large libraries are imported only by the functions that need them.
"""

import asyncio
import operator
import sys
from base64 import b64encode
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from agentbus import Agent, Backoff, Message, Node, on, on_start, rpc
from agentbus.conversations import Ask, Hosted, Model, Part
from agentbus.entities import Entity, reminder

from .facts import finish

WAIT_S = 60.0
NO_RETRY = Backoff(first_s=3600.0, max_s=3600.0)
"""With this backoff, only the next process repeats a failed attempt."""


async def command(line):
    from agentbus.cli import main

    assert await asyncio.to_thread(main, line.split()) == 0, line


# Entities

KEYS = [*map(str, range(64)), "Zoë.* >", "k" * 256]
"""These keys cover all 16 partitions, the characters that need escaping, and the maximum length."""


class Note(Message, package="format5"):
    key: str
    text: str


class Transfer(Message, package="format5"):
    payer: str
    payee: str


class Alarm(Message, package="format5"):
    text: str


class SetAlarm(Message, package="format5"):
    key: str
    text: str
    after_s: float


class Read(Message, package="format5"):
    key: str


class Written(Message, package="format5"):
    key: str
    text: str


class Lines(Message, package="format5"):
    texts: list[str]


class Diary(Entity):
    """Appends a line to the state for each message, and publishes the line. The lines in `failing` raise an error."""

    state = Lines

    def __init__(self, failing=()):
        self.failing = failing
        self.failures = asyncio.Queue()
        self.attempts = {}
        self.contexts = {}

    async def write(self, text, ctx):
        self.attempts[text] = ctx.delivery.attempt
        self.contexts[text] = [ctx.idempotency_key, str(ctx.message_id), ctx.time_s]
        ctx.state.texts.append(text)
        await ctx.publish(Written(key=ctx.key, text=text), durable=True)
        if text in self.failing:
            self.failures.put_nowait(text)
            raise RuntimeError("this line fails")

    @on(Note, key="key", backoff=NO_RETRY)
    async def note(self, note, ctx):
        if note.text == "delete":
            ctx.delete()
        elif note.text == "cancel":
            ctx.cancel_reminder("tomorrow")
        else:
            await self.write(note.text, ctx)

    @on(Transfer, key="payer", max_deliver=1)
    async def debit(self, transfer, ctx):
        await self.write("debit", ctx)

    @on(Transfer, key="payee", max_deliver=1)
    async def credit(self, transfer, ctx):
        await self.write("credit", ctx)

    @rpc(SetAlarm, Alarm, key="key")
    async def set_alarm(self, wanted, ctx):
        """Reply with the time at which the reminder is due."""
        ctx.remind(wanted.text, Alarm(text=wanted.text), after_s=wanted.after_s)
        return Alarm(text=repr(ctx.time_s + wanted.after_s))

    @reminder(Alarm, backoff=NO_RETRY)
    async def alarm(self, alarm, ctx):
        await self.write(alarm.text, ctx)

    @rpc(Read, Lines, key="key")
    async def read(self, read, ctx):
        return ctx.state


def office(url, *agents):
    """Return a node, which has an identity if `store_realm` has created one."""
    if Path("office.id").exists():
        from agentbus.security import Identity

        return Node(identity=Identity.load("office.id"), agents=agents)
    return Node(url, name="office", agents=agents)


async def note(node, key, text, **options):
    return await node.publish(Note(key=key, text=text), durable=True, timeout_s=WAIT_S, **options)


async def read(node, *keys):
    replies = await asyncio.gather(*(node.request(Read(key=key), Lines, to="diary", timeout_s=WAIT_S) for key in keys))
    return {key: list(reply.texts) for key, reply in zip(keys, replies, strict=True)}


async def set_alarm(node, key, text, after_s):
    wanted = SetAlarm(key=key, text=text, after_s=after_s)
    return float((await node.request(wanted, Alarm, to="diary", timeout_s=WAIT_S)).text)


async def store_keys(node, diary):
    """Store states, a deleted key, a dead letter and two blocked keys. Return the due times of two reminders."""
    await note(node, "blocked", "failed event")
    await set_alarm(node, "ringing", "failed reminder", 0.001)
    await node.publish(Transfer(payer="payer", payee="payee"), durable=True)
    assert {await diary.failures.get() for _ in range(3)} == {"failed event", "failed reminder", "credit"}
    for key in ("blocked", "ringing"):
        await note(node, key, "queued")
    await set_alarm(node, "deleted", "tomorrow", 86_400)
    for text in ("forgotten", "delete"):
        await note(node, "deleted", text)
    # The commits of these events move the position of every partition past the blocked events.
    await asyncio.gather(*(note(node, key, f"first of {key}") for key in KEYS))
    await read(node, *KEYS, "payer", "payee", "deleted")
    return {
        "tomorrow": await set_alarm(node, "planned", "tomorrow", 86_400),
        "soon": await set_alarm(node, "idle", "soon", 2),
    }


async def store_unfinished_commit(node, *, sent):
    """Halt all commits while a partition's record has an outgoing event, which is also in the log if `sent` is true."""
    from agentbus.entities._commits import Committer

    send, halted = Committer._send, asyncio.Event()

    async def halt(committer, partitions):
        assert sum(len(each.outbox) for each in partitions) == 1
        if sent:
            await send(committer, partitions)
        halted.set()
        await asyncio.Event().wait()

    Committer._send = halt
    await note(node, "outbox", "last")
    await halted.wait()


async def store_entities(url, ending):
    # The reminder "soon" normally becomes due after the end. On a slow machine it fails, and so remains stored.
    diary = Diary(failing={"failed event", "failed reminder", "credit", "soon"})

    async def publish_waiting_events(node):
        await asyncio.gather(*(note(node, key, "waiting") for key in (*KEYS, "blocked")))

    async with office(url, diary) as node:
        due_s = await store_keys(node, diary)
        if ending in ("unsent", "sent"):
            await store_unfinished_commit(node, sent=ending == "sent")
            await publish_waiting_events(node)
            finish(due_s=due_s, contexts=diary.contexts)
        last = await note(node, "outbox", "last")
        await read(node, "outbox")
    async with office(url) as node:
        await publish_waiting_events(node)
        if ending == "replayed":  # Only the stored replay window shows that this signed event was already handled.
            event = await node.transport.after(node.streams.log, ">", last.sequence - 1)
            await node.transport.store(event.subject, event.body, message_id="replayed")
    if ending == "backup":
        await command(f"backup entities.backup --url {url}")
    finish(due_s=due_s, contexts=diary.contexts)


async def store_realm(url):
    await command(f"realm init realm --name plant --port {url.rpartition(':')[2]} --entity diary")
    await command("identity enroll office.id --realm-dir realm --node office --agent diary --agent audit")
    await command("identity enroll admin.id --realm-dir realm --node admin --role operator")
    finish()


async def store_signed_entities(url):
    from agentbus.security import Identity
    from agentbus.security.enroller import Enroller

    async with Node(identity=Identity.load("realm/enroller/enroller.id"), agents=[Enroller("realm/enroller")]):
        await store_entities(url, "replayed")


# Event ids and durable turns


class Clerk(Agent):
    """Does the first half of its work. The old version then waits forever, and the new version finishes the work."""

    def __init__(self, version):
        self.version = version
        self.halfway = asyncio.Queue()

    async def pause(self, ctx):
        self.halfway.put_nowait(str(ctx.message_id))
        if self.version == "old":
            await asyncio.Event().wait()

    async def stamp(self, text):
        return f"{self.version} {text}"

    @on(Note, durable="clerk")
    async def note(self, note, ctx):
        await ctx.publish(Written(key=note.key, text="started"), durable=True)
        await self.pause(ctx)
        await ctx.publish(Written(key=note.key, text="finished"), durable=True)

    @rpc(Ask, Part, durable=True)
    async def sell(self, ask, ctx):
        invoice = await ctx.step("invoice", self.stamp, "invoice")
        yield Part(text=invoice)
        await self.pause(ctx)
        yield Part(text=f"{await ctx.step('receipt', self.stamp, 'receipt')} for {invoice} of {ask.text}")


async def store_interrupted_work(url):
    clerk = Clerk("old")
    async with Node(url, name="office", agents=[clerk], drain_s=0.1) as node:
        event = await note(node, "order", "placed", id="order-7")
        async with node.stream(Ask(text="tea"), Part, to="clerk") as reply:
            assert (await anext(reply)).text == "old invoice"
        ids = [await clerk.halfway.get() for _ in range(2)]
    finish(sequence=event.sequence, turn=reply.id, ids=ids)


# Named chats and stored responses

IMAGE = b"\x89PNG\r\n\x1a\n" + bytes(range(256)) * 5000
"""This image needs several entries of a bucket."""


class Assistant(Agent):
    """Lists the questions of its session. Their prefix distinguishes a stored state from the client's history."""

    reads_history = True
    model = Model(lambda messages, tools: ", ".join(each["content"] for each in messages if each["role"] == "user"))

    def __init__(self, version):
        self.version = version

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            return Part(text=await self.model.ask(session, f"{self.version} {ask.text}"))


def shop(version):
    """Return a graph that answers like `Assistant` from a field of its state, and pauses at "something"."""
    from langgraph.graph import START, MessagesState, StateGraph
    from langgraph.types import interrupt

    class Cart(MessagesState):
        cart: Annotated[list[str], operator.add]

    async def serve(state):
        text = state["messages"][-1].text
        item = f"chosen {interrupt('Which?')}" if text == "something" else f"{version} {text}"
        return {"cart": [item], "messages": [("assistant", ", ".join([*state["cart"], item]))]}

    return Hosted(StateGraph(Cart).add_node(serve).add_edge(START, "serve").compile(), name="shop")


class Echo(Agent):
    reads_history = True

    def __init__(self):
        self.asks = []

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        self.asks.append(ask)
        return Part(text=f"re: {ask.text}")


@asynccontextmanager
async def gateway(url, key, **agents):
    """Serve the agents, and yield an HTTP client that has the API key."""
    import httpx

    from agentbus.gateways import Gateway

    served, headers = Gateway(list(agents), port=0, clients="clients.toml"), {"Authorization": f"Bearer {key}"}
    async with (
        Node(url, agents={**agents, "gateway": served}),
        httpx.AsyncClient(base_url=served.url, headers=headers, timeout=WAIT_S) as http,
    ):
        yield http


async def chat(http, agent, *texts, name="groceries"):
    messages = [{"role": ("user", "assistant")[at % 2], "content": text} for at, text in enumerate(texts)]
    body = {"model": agent, "messages": messages}
    response = await http.post("/v1/chat/completions", json=body, headers={"X-Chat-Id": name})
    return response.raise_for_status().json()["choices"][0]["message"]["content"]


async def respond(http, question, headers=None, **fields):
    return await http.post("/v1/responses", json={"model": "echo", "input": question, **fields}, headers=headers)


def store_client(name):
    from agentbus.gateways._clients_file import add_client

    return add_client(Path("clients.toml"), name, [])


async def store_chats(url):
    key = store_client("anna")
    async with gateway(url, key, assistant=Assistant("old"), shop=shop("old")) as http:
        for agent in ("assistant", "shop"):
            assert await chat(http, agent, "tea") == "old tea"
        assert await chat(http, "shop", "tea", "old tea", "something") == "Which?"
        for agent in ("assistant", "shop"):
            for item in ("jam", "oil"):
                assert await chat(http, agent, "tea", "old tea", item) == f"old tea, old {item}"
    finish(key=key)


async def store_responses(url):
    key, other_key = store_client("anna"), store_client("bert")
    image = {"type": "input_image", "image_url": f"data:image/png;base64,{b64encode(IMAGE).decode()}"}
    messages = [
        {"role": "developer", "content": "Be brief."},
        {"role": "user", "content": [{"type": "input_text", "text": "one"}, image]},
    ]
    async with gateway(url, key, echo=Echo()) as http:
        first = (await respond(http, messages, instructions="Only once.")).raise_for_status().json()
        second = await respond(http, "two", {"Idempotency-Key": "second"}, previous_response_id=first["id"])
    finish(key=key, other_key=other_key, first=first, second=second.raise_for_status().json())


# Job journals

CHUNKS = [b"\xff%d" % number for number in range(20)]
PRICE = 10
PROVIDERS = ("north", "south")


def bank(url):
    from agentbus.market import EscrowLedger

    return Node(url, name="bank", agents=[EscrowLedger(issuer="bank")])


def providers(url, runs):
    """Return a node with two providers, which reverse each chunk and add their name and its index to `runs`."""
    from agentbus.hire import Outcome, Provider
    from agentbus.market import EscrowClient

    class Reverser(Provider):
        @on_start
        async def open_account(self, ctx):
            await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)

        async def execute(self, program, chunk, fuel, memory, ctx):
            runs.append((ctx.me, CHUNKS.index(chunk)))
            return Outcome(chunk[::-1])

    return Node(url, agents={name: Reverser(PRICE, credit=6 * PRICE) for name in PROVIDERS})


async def run_job(node, name, chunks=CHUNKS, **options):
    from agentbus.hire import compute

    address = await node.content.put(b"program")
    return await compute(node, address, chunks, limit=400, check="all", providers=PROVIDERS, id=name, **options)


async def store_jobs(url):
    from agentbus.market import EscrowClient

    async with bank(url) as issuer, providers(url, []), Node(url, name="anna") as node:
        await EscrowClient(node).open("anna-opens", "anna")
        await EscrowClient(issuer).transfer("anna-in", "bank", "anna", 1000)
        await run_job(node, "finished")
        await run_job(node, "crashed", on_checked=lambda index, _: index == 9 and finish())


if __name__ == "__main__":
    kind, *arguments = sys.argv[1:]
    asyncio.run(globals()[f"store_{kind}"](*arguments))
