"""Store one of each kind of data that format version 3 adds: ``format3.py NATS_URL CHAIN_URL NATS_SERVER``.

The release ea65d06c runs this program, so the program may use only what that release has. It writes into the working
directory, and ends like a crashed process. `check_format3` opens the data, and imports the agents from here.
"""

import asyncio
import hashlib
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from inspect import signature
from pathlib import Path

import httpx
from openai import AsyncOpenAI

import agentbus
from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.chain import Anchor, Chain, ChainPayments
from agentbus.cli import main
from agentbus.conversations import Ask, Hosted, Part, ScriptedServer
from agentbus.data import Histogram, ListOwner, TableOwner, Terms, ask, overlap, run_at
from agentbus.gateways import A2aAgent, Gateway
from agentbus.hire import hire, listings, priced
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, InBucket, Key, Kind, Ledger, Record, Witness
from agentbus.market import EscrowClient, EscrowLedger
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.storage import Bucket
from agentbus.votes import Charter, Clerk, Voter, enacts, propose, votes

WAIT_S = 180.0
"""The limit of each wait. nats-server may pause for two minutes before it copies an outbox."""
REPLAY = {"replay": True} if "replay" in signature(enacts).parameters else {}
"""A release also runs this program, and may lack the argument."""


class Text(Message, package="format3"):
    text: str


async def eventually(condition):
    """Poll a function, which may be async, and return its first true result."""
    async with asyncio.timeout(WAIT_S):
        while True:
            result = condition()
            if result := await result if asyncio.iscoroutine(result) else result:
                return result
            await asyncio.sleep(0.02)


async def command(*words):
    assert await asyncio.to_thread(main, [str(word) for word in words]) == 0


async def say(node, text, to):
    return (await node.request(Ask(text=text, session="anna"), Part, to=to, timeout_s=WAIT_S)).text


# Hosted sessions

FRAMEWORKS = ("pydantic-ai", "openai-agents", "langgraph")


def price(item: str) -> int:
    """Return the price of an item in cents."""
    return 250


def framework_agent(framework, client):
    if framework == "pydantic-ai":
        import pydantic_ai
        from pydantic_ai.models.openai import OpenAIChatModel
        from pydantic_ai.providers.openai import OpenAIProvider

        return pydantic_ai.Agent(OpenAIChatModel("any", provider=OpenAIProvider(openai_client=client)), tools=[price])
    if framework == "openai-agents":
        import agents

        agents.set_tracing_disabled(True)
        model = agents.OpenAIChatCompletionsModel("any", client)
        return agents.Agent(name="any", model=model, tools=[agents.function_tool(price)])
    from langchain.agents import create_agent
    from langchain_openai import ChatOpenAI

    clients = {"root_async_client": client, "async_client": client.chat.completions}
    return create_agent(ChatOpenAI(model="any", base_url=str(client.base_url), api_key="none", **clients), [price])


@asynccontextmanager
async def hosting(url, framework, *script):
    async with (
        ScriptedServer(*script, strict=True) as server,
        AsyncOpenAI(base_url=server.url, api_key="none") as client,
    ):
        hosted = Hosted(framework_agent(framework, client), name=framework)
        async with Node(url, realm="hosting", agents=[hosted]) as node:
            yield node


def collecting_graph():
    """Return a graph whose state has a field besides its messages."""
    from langgraph.graph import START, MessagesState, StateGraph

    class State(MessagesState):
        words: list[str]

    def collect(state):
        words = [*state.get("words", []), state["messages"][-1].text]
        return {"words": words, "messages": [("assistant", " ".join(words))]}

    return Hosted(StateGraph(State).add_node(collect).add_edge(START, "collect").compile(), name="collector")


async def store_sessions(url):
    async with Node(url, realm="hosting", agents=[collecting_graph()]) as node:
        assert await say(node, "first", "collector") == "first"
    for framework in FRAMEWORKS:
        async with hosting(url, framework) as node:
            assert await say(node, 'price {"item": "tea"}', framework) == "The tool said: 250"


# Gateway tasks


class Assistant(Agent):
    """Repeats a question. If `stalls` is true, the answer to "open" stops after its first part."""

    reads_history = False

    def __init__(self, stalls):
        self.stalls = stalls

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        if ask.text == "refuse":
            raise agentbus.Refused("not today")
        yield Part(text=ask.session if ask.text == "session" else ask.text)
        if ask.text == "open":
            if self.stalls:
                await asyncio.Event().wait()
            yield Part(text=" and finished")


@asynccontextmanager
async def gateway(url, *, stalls):
    served = Gateway(["assistant"], port=0)
    async with (
        Node(url, realm="gateway", agents=[Assistant(stalls), served]) as node,
        httpx.AsyncClient(base_url=served.url, headers={"A2A-Version": "1.0"}, timeout=WAIT_S) as http,
    ):
        await node.add(A2aAgent(f"{served.url}/a2a/assistant"), name="partner")
        yield node, http


async def send_task(http, text, **configuration):
    message = {"messageId": text, "contextId": "trip", "role": "ROLE_USER", "parts": [{"text": text}]}
    response = await http.post("/a2a/assistant/message:send", json={"message": message, "configuration": configuration})
    return response.raise_for_status().json()["task"]


async def get_task(http, task):
    return (await http.get(f"/a2a/assistant/tasks/{task['id']}")).raise_for_status().json()


async def complete_chat(http, *texts):
    messages = [{"role": ("user", "assistant")[number % 2], "content": text} for number, text in enumerate(texts)]
    response = await http.post("/v1/chat/completions", json={"model": "assistant", "messages": messages})
    return response.raise_for_status().json()["choices"][0]["message"]["content"]


async def store_tasks(url):
    async with gateway(url, stalls=True) as (node, http):
        ended = [await get_task(http, await send_task(http, text)) for text in ("hello", "refuse")]
        stored = {"chat": await complete_chat(http, "session"), "context": await say(node, "session", "partner")}
        task = await send_task(http, "open", returnImmediately=True)

        async def has_begun():
            return "artifacts" in await get_task(http, task)

        await eventually(has_begun)
    return {"ended": ended, "open": task, **stored}


# Tabs and contracts

LOG = Ed25519("example.org/log", b"log".ljust(32))


class Seller(Agent):
    def __init__(self, payments=None):
        if payments:
            self.payments = payments

    @rpc(Text, Text)
    @priced(call=10, credit=20)
    async def shout(self, asked: Text, ctx: Context) -> Text:
        return Text(text=asked.text.upper())


@asynccontextmanager
async def used_tab(node, **options):
    """Open a tab, and make one call, which costs 10 ticks."""
    [listing] = await listings(node, Text, to="seller")
    async with hire(node, listing, limit=1000, **options) as tab:
        assert (await tab.request(Text(text="tea"), Text, timeout_s=WAIT_S)).text == "TEA"
        yield tab


@asynccontextmanager
async def escrow_market(url):
    async with (
        Node(url, realm="escrow", name="bank", agents=[EscrowLedger(issuer="bank")]) as bank,
        Node(url, realm="escrow", name="seller") as seller,
        Node(url, realm="escrow", name="anna") as anna,
    ):
        yield bank, seller, anna


async def store_escrow_tab(url):
    async with escrow_market(url) as (bank, seller, anna):
        for node in (seller, anna):
            await EscrowClient(node).open(f"{node.name}-opens", node.name)
        await EscrowClient(bank).transfer("deposit", "bank", "anna", 100)
        await seller.add(Seller())
        async with used_tab(anna):
            pass


async def store_chain_tabs(chain_url, until_crash):
    """Leave two tabs with a signed total each. The seller of the second tab will never collect its total."""
    buyer = Chain(chain_url, key=Path("buyer.key"))
    address = await buyer.deploy("tabs")
    for name in ("seller", "absent"):
        seller = Seller(ChainPayments(Chain(chain_url, key=Path(f"{name}.key")), address))
        node = await until_crash.enter_async_context(Node(f"memory://{name}", agents=[seller]))
        await until_crash.enter_async_context(used_tab(node, payments=ChainPayments(buyer, address)))
        await eventually(lambda name=name: list(Path(f"{name}.key.tabs").glob("*/*.json")))
    return address


async def append_and_anchor(chain, address, text):
    ledger = Ledger(Folder("anchored"), LOG, witnesses={}, hear=False)
    anchor = Anchor(ledger, chain, address)
    async with Node("memory://anchor", agents=[ledger, anchor]):
        await ledger.append(Record(at_us=0, kind=Kind.DECIDED, agent="ada", type="office.Rule"), text)
        return await anchor.advance()


async def store_anchor(chain_url):
    chain = Chain(chain_url, key=Path("office.key"))
    address = await chain.deploy("anchor")
    assert await append_and_anchor(chain, address, b"no dogs") == 1
    return address


# Decision logs

STORES = {"folder": Folder, "bucket": InBucket}
KEYS = {name: KeyPair(name.encode().ljust(32)) for name in ("north", "south", "east")}
WITNESS = Ed25519("example.org/witness", b"witness".ljust(32))


class Member(Voter):
    def __init__(self, charter, name):
        super().__init__(charter, KEYS[name])
        self.seen = []

    @votes(Text)
    @votes(Charter)
    async def agree(self, proposal, ctx):
        return True

    @enacts(Text, **REPLAY)
    async def note(self, decision, ctx):
        self.seen.append((decision.number, decision.value.text, sorted(decision.votes)))


def council(url, store, charter, members):
    witness = Witness(STORES[store]("witness"), WITNESS, logs=[charter.log])
    clerk = Clerk(charter, STORES[store]("decisions"), LOG)
    return Node(url, realm=store, agents={"witness": witness, "clerk": clerk, **members})


async def store_decisions(url, store):
    """Decide on a text, add the member east, and leave a proposal open with the vote of north."""
    from agentbus.votes._client import ClerkClient

    public = {name: key.public for name, key in KEYS.items()}
    founders = {name: public[name] for name in ("north", "south")}
    witnesses = {"witness": Key.of(WITNESS, COSIGNATURE)}
    charter = Charter("city", members=founders, needed=2, log=Key.of(LOG), witnesses=witnesses)
    charter.save(Path("city.toml"))
    async with council(url, store, charter, {name: Member(charter, name) for name in founders}) as node:
        decision = await propose(node, charter, Text(text="first"), key=KEYS["north"])
        amended = replace(charter, members=public)
        assert (await propose(node, charter, amended, key=KEYS["north"])).accepted
        await node.remove("south")
        waiting = asyncio.create_task(propose(node, amended, Text(text="open"), key=KEYS["north"], deadline_s=3600))

        async def has_a_vote():
            _, proposals = await ClerkClient(node, amended, WAIT_S).open_proposals()
            return any(each.votes for each in proposals.values())

        await eventually(has_a_vote)
        waiting.cancel()
    return bytes(decision).hex()


# Owners' folders

AGES = Histogram("age", step=50)


@asynccontextmanager
async def owners(*, new):
    """Run the owners of a table and a list, and yield the node of an asker."""
    columns = {"age": {"from": 0, "to": 100}}
    terms = Terms(person="id", epsilon=1.0, columns=columns, askers=["institute"], approvers=[KEYS["north"].public])
    table = TableOwner("people.csv", terms, folder="table", new=new)
    names = ListOwner("people.csv", column="id", askers=["institute"], most=3, folder="list", new=new)
    async with (
        Node("memory://data", name="owner", agents={"table": table, "list": names}, content="owner-content"),
        Node("memory://data", name="institute", content="asker-content") as node,
    ):
        yield node


async def store_owners():
    from wasmtime import wat2wasm

    from agentbus.security import approvals

    async def approve(approval):
        desk = await node.request(approvals.WaitingRequest(), approvals.WaitingReply, to="table", timeout_s=WAIT_S)
        for call in (call for call in desk.calls if call.approval == approval):
            facts = {"at_us": node.bus.clock_us(), "payload_sha256": hashlib.sha256(call.payload).digest()}
            answer = approvals.answer_to(desk, call, approved=True, reason="", **facts)
            signed = approvals.AnswerRequest(signed=approvals.signed_answer(answer, approver), key=approver.key)
            await node.request(signed, approvals.AnswerReply, to="table", timeout_s=WAIT_S)
            return True
        return False

    approver = KEYS["north"]
    program = wat2wasm(r"""(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "\08\00\00\00\06\00\00\00result")
        (func (export "_start") (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))))""")
    async with owners(new=True) as node:
        ages = await ask(node, AGES, epsilon=0.75, to="table")
        assert await overlap(node, ["ada", "eve"], to="list") == {"ada"}
        running = asyncio.create_task(run_at(node, await node.content.put(bytes(program)), to="table"))
        await eventually(lambda: approve("data-program"))
        await eventually(lambda: approve("data-output"))
        assert await running == b"result"
    return dict(ages.values)


# Sites


class Books(Agent):
    def __init__(self):
        self.booked = []

    @on(Text, durable="books")
    async def book(self, sale: Text, ctx: Context) -> None:
        self.booked.append(sale.text)


class Shops:
    """The folder of a hub and its site north, in a realm with or without identities."""

    def __init__(self, kind, ports, nats_server):
        self.folder, self.secure, self.ports, self.nats_server = Path(kind), kind == "secure", ports, nats_server

    def url(self, place):
        return f"{'tls' if self.secure else 'nats'}://127.0.0.1:{self.ports[place]}"

    @asynccontextmanager
    async def server(self, place, *, migrate=False):
        home = self.folder / ("sites/north" if place == "north" else "servers/1" if self.secure else "hub")
        log = home / "server.log"
        with log.open("wb") as output:
            process = await asyncio.create_subprocess_exec(
                self.nats_server, "-c", "server.conf", cwd=home, stdout=output, stderr=subprocess.STDOUT
            )
        try:
            await eventually(lambda: "Server is ready" in log.read_text() or process.returncode is not None)
            assert process.returncode is None, log.read_text()
            async with AsyncExitStack() as stack:
                if self.secure and place == "hub":
                    if migrate:
                        await command("realm", "push", self.folder)
                    identity = Identity.load(self.folder / "enroller/enroller.id")
                    enroller = {"enroller": Enroller(self.folder / "enroller")}
                    await stack.enter_async_context(Node(identity=identity, agents=enroller))
                yield
        finally:
            if process.returncode is None:
                process.terminate()
            await process.wait()

    def node(self, place, *agents):
        who = {"identity": Identity.load(self.folder / f"{place}.id")} if self.secure else {"name": place}
        return Node(self.url(place), agents=agents, **who)


async def store_sites(shops):
    """The hub and the site never run at the same time, so the events of both stay in their outboxes."""
    folder, ports = shops.folder, shops.ports
    init = ("site", "init", folder, "--hub", f"127.0.0.1:{ports['uplink']}")
    if shops.secure:
        await command("realm", "init", folder, "--name", "default", "--port", ports["hub"], "--bucket", "cash=>")
        await command(*init)
    else:
        await command(*init, "--port", ports["hub"])

    async def trade(place):
        books = Books()
        async with shops.node(place, books) as node:
            await node.publish(Text(text=f"{place} handled"), durable=True, timeout_s=WAIT_S)
            await eventually(lambda: books.booked)
            await node.remove("books")
            await node.publish(Text(text=f"{place} waiting"), durable=True, timeout_s=WAIT_S)
            await (await Bucket.open(node.transport, "cash", realm="default", site=place)).put("owner", place.encode())

    async with shops.server("hub"):
        bucket = ("--bucket", "cash") if shops.secure else ()
        await command("site", "add", folder, "north", "--port", ports["north"], *bucket)
        for place, site in (("hub", ()), ("north", ("--site", "north"))) if shops.secure else ():
            who = ("--node", place, "--agent", "books", *site)
            await command("identity", "enroll", folder / f"{place}.id", "--realm-dir", folder, *who)
        await trade("hub")
    async with shops.server("north"):
        await trade("north")


async def store(url, chain_url, nats_server):
    from agentbus.testing._nats_cluster import free_ports

    async with asyncio.timeout(2 * WAIT_S), AsyncExitStack() as until_crash:
        await store_sessions(url)
        await store_escrow_tab(url)
        stored = {
            "package": agentbus.__path__[0],
            "tasks": await store_tasks(url),
            "anchor": await store_anchor(chain_url),
            "proofs": {name: await store_decisions(url, name) for name in STORES},
            "ages": await store_owners(),
        }
        for kind in ("plain", "secure"):
            stored[kind] = dict(zip(("hub", "north", "uplink"), free_ports(3), strict=True))
            await store_sites(Shops(kind, stored[kind], nats_server))
        stored["tabs"] = await store_chain_tabs(chain_url, until_crash)
        await asyncio.to_thread(Path("stored.json").write_text, json.dumps(stored))
        os._exit(0)  # A seller that stops gracefully would settle its tabs.


if __name__ == "__main__":
    Path("people.csv").write_text("id,age\nada,34\nbob,67\n")
    asyncio.run(store(*sys.argv[1:]))
