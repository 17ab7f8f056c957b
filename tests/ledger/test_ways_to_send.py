"""Every way to send a message writes a record that names the application's message, before the receiver acts."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from hashlib import sha256

import pytest

from agentbus import Agent, Context, Message, Node, cooperative, on, rpc
from agentbus.errors import AgentBusError
from agentbus.ledger import DEFAULT, InBucket, Keep, Kind, Ledger, Rule, Rules, read_record
from agentbus.membership import Membership
from agentbus.testing import Simulation

from .logs import LOG
from .test_gaps import Claim

LARGE = "secret" * 200_000
WIRE = "agentbus.wire.v1."


class Order(Message, package="ways"):
    text: str = ""


class Question(Message, package="ways"):
    text: str = ""


class Payment(Message, package="ways"):
    text: str = ""


class Job(Message, package="ways"):
    text: str = ""


class Start(Message, package="ways"):
    fails: bool = False


class KeptStore(InBucket):
    """Lists the records that are durable. Each write takes `delay_s`, and waits while `works` is cleared."""

    def __init__(self, delay_s=0.1):
        super().__init__("log")
        self.delay_s = delay_s
        self.records = []
        self.works = asyncio.Event()
        self.works.set()

    async def append(self, first, entries):
        await asyncio.sleep(self.delay_s)
        await self.works.wait()
        await super().append(first, entries)
        self.records += map(read_record, entries)


class Bank(Agent):
    """Notes the sender's durable records whenever it acts."""

    def __init__(self, store):
        self.store = store
        self.seen = []
        self.has_failed = False
        self.has_acted = asyncio.Event()

    def act(self):
        self.seen.append([record for record in self.store.records if record.kind is Kind.SENT])
        self.has_acted.set()
        return Claim()

    @on(Order)
    async def event(self, order: Order, ctx: Context) -> None:
        self.act()

    @on(Question, durable="bank")
    async def stored(self, question: Question, ctx: Context) -> None:
        self.act()

    @rpc(Order, Claim)
    async def answer(self, order: Order, ctx: Context) -> Claim:
        return self.act()

    @rpc(Question, Claim)
    async def chunks(self, question: Question, ctx: Context) -> AsyncIterator[Claim]:
        yield self.act()

    @rpc(Payment, Claim, durable=True)
    async def pay(self, payment: Payment, ctx: Context) -> Claim:
        return self.act()

    @rpc(Start, Claim, durable=True, signals=[Order])
    async def wait(self, start: Start, ctx: Context) -> Claim:
        if not start.fails:
            await ctx.receive(Order)
        elif not self.has_failed:
            raise ValueError("the bank is closed")
        return self.act()

    @cooperative(Job, Claim)
    async def work(self, job: Job, ctx: Context) -> Claim:
        return Claim()

    @work.cost
    def bid(self, job: Job) -> float:
        self.act()
        return 1.0


class Shop(Agent):
    def __init__(self, send):
        self.send = send

    @rpc(Claim, Claim)
    async def buy(self, claim: Claim, ctx: Context) -> Claim:
        await self.send(ctx)
        return claim


class DurableShop(Agent):
    def __init__(self, send):
        self.send = send

    @rpc(Claim, Claim, durable=True)
    async def buy(self, claim: Claim, ctx: Context) -> Claim:
        await self.send(ctx)
        return claim


class KeyedShop(Agent):
    def __init__(self, send):
        self.send = send

    @rpc(Claim, Claim, key="number")
    async def buy(self, claim: Claim, ctx: Context) -> Claim:
        await self.send(ctx)
        return claim


async def stream(sender, message):
    async with sender.stream(message, Claim, to="bank") as chunks:
        async for _ in chunks:
            pass


async def signal(sender, message):
    await (await sender.submit(Bank.wait, Start(), to="bank", id="a")).signal(message)


WAYS = {
    "publish": (Order, lambda sender, message: sender.publish(message)),
    "durable publish": (Question, lambda sender, message: sender.publish(message, durable=True)),
    "send": (Order, lambda sender, message: sender.send(message, to="bank")),
    "request": (Order, lambda sender, message: sender.request(message, Claim, to="bank")),
    "durable request": (Payment, lambda sender, message: sender.request(message, Claim, to="bank")),
    "gather": (Order, lambda sender, message: sender.gather(message, Claim, timeout_s=1)),
    "stream": (Question, stream),
    "submit": (Payment, lambda sender, message: sender.submit(Bank.pay, message, to="bank", id="a")),
    "signal": (Order, signal),
    "negotiate": (Job, lambda sender, message: sender.negotiate(message, Claim)),
    "delegate": (Job, lambda sender, message: sender.delegate(message, Claim)),
    "sample": (Job, lambda sender, message: sender.delegate(message, Claim, sample=1)),
}
SHOPS = {"handler": Shop, "turn": DurableShop, "entity": KeyedShop}


async def start(sim, rules=None, **agents):
    store = KeptStore()
    bank = Bank(store)
    await sim.node("branch", agents={"members": Membership(), "bank": bank})
    ledger = Ledger(store, LOG, witnesses={}, rules=rules)
    node = await sim.node("office", agents={"ledger": ledger, "members": Membership(), **agents})
    await sim.sleep(2)
    return node, bank


def records_at_arrival(way, sender="node", rules=None, *, signed=False):
    """Return the message, its durable records when the receiver acted, and all records."""
    kind, send = WAYS[way]
    message = kind(text="secret")

    async def scenario(sim):
        if sender == "node":
            node, bank = await start(sim, rules)
            await send(node, message)
        else:
            node, bank = await start(sim, rules, shop=SHOPS[sender](lambda ctx: send(ctx, message)))
            await node.request(Claim(number=1), Claim, to="shop")
        await sim.sleep(2)
        return [record for record in bank.seen[0] if record.type == f"ways.{kind.__name__}"], bank.store.records

    return message, *Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize(
    ("way", "sender"),
    [
        *((way, "node") for way in WAYS),
        *((way, sender) for way in ("submit", "signal", "delegate") for sender in SHOPS),
    ],
)
def test_message_has_one_record_before_its_receiver_acts(way, sender):
    message, (record,), records = records_at_arrival(way, sender, signed=sender == "handler")
    payload = message.SerializeToString()
    assert (record.size, record.digest, record.payload) == (len(payload), sha256(payload).digest(), b"")
    assert record.agent == ("office" if sender == "node" else "shop")
    assert [each for each in records if each.digest == record.digest] == [record]


@pytest.mark.parametrize(
    ("way", "sender"),
    [*((way, "node") for way in ("publish", "durable publish", "request", "submit", "delegate")), ("submit", "entity")],
)
async def test_message_above_the_limit_of_the_broker_has_its_record_too(way, sender):
    kind, send = WAYS[way]
    message, store = kind(text=LARGE), KeptStore(delay_s=0)
    bank, url = Bank(store), f"memory://large-{way.replace(' ', '-')}-{sender}"
    agents = {"ledger": Ledger(store, LOG, witnesses={}), "shop": KeyedShop(lambda ctx: send(ctx, message))}
    async with Node(url, agents={"bank": bank}), Node(url, agents=agents) as node, asyncio.timeout(60):
        await (send(node, message) if sender == "node" else node.request(Claim(number=1), Claim, to="shop"))
        await bank.has_acted.wait()
    (record,) = [each for each in bank.seen[0] if each.type == f"ways.{kind.__name__}"]
    payload = message.SerializeToString()
    assert (record.size, record.digest) == (len(payload), sha256(payload).digest())


def test_job_is_done_although_its_record_takes_longer_than_the_bid_window():
    async def scenario(sim):
        node, bank = await start(sim)
        bank.store.delay_s = 0.8
        assert await node.delegate(Job(), Claim) == Claim()

    Simulation().run(scenario)


@pytest.mark.parametrize("way", ["submit", "signal", "delegate"])
def test_rule_for_the_type_of_the_message_decides(way):
    message, (record,), _ = records_at_arrival(way, rules=Rules([Rule(type="ways.*", keep=Keep.WHOLE), *DEFAULT]))
    assert record.payload == message.SerializeToString()
    _, own, _ = records_at_arrival(way, rules=Rules([Rule(type="ways.*", keep=Keep.NOTHING), *DEFAULT]))
    assert not own


@pytest.mark.parametrize("way", ["submit", "signal", "delegate"])
def test_secret_does_not_reach_the_log_inside_a_message_of_agentbus(way):
    envelopes = [Rule(type=WIRE + name, keep=Keep.WHOLE) for name in ("TurnAsked", "TurnSignal", "CallForProposals")]
    _, (record,), records = records_at_arrival(way, rules=Rules([*envelopes, *DEFAULT], secrets=["ways.*"]))
    assert not record.digest
    assert not [each for each in records if b"secret" in each.payload]


def test_secret_request_that_a_durable_method_stores_does_not_reach_the_log():
    async def scenario(sim):
        store = KeptStore()
        rules = Rules([Rule(type=f"{WIRE}TurnAsked", keep=Keep.WHOLE)], secrets=["ways.*"])
        await sim.node("branch", agents={"ledger": Ledger(store, LOG, witnesses={}, rules=rules), "bank": Bank(store)})
        await (await sim.node("office")).request(Payment(text="secret"), Claim, to="bank")
        assert {(record.digest, record.payload) for record in store.records} == {(b"", b"")}

    Simulation().run(scenario)


@pytest.mark.parametrize(("action", "type_name"), [("cancel", "CancelTurn"), ("retry", "RetryTurn")])
def test_control_of_a_turn_has_its_record_before_the_turn_reacts(action, type_name):
    async def scenario(sim):
        node, bank = await start(sim)
        turn = await node.submit(Bank.wait, Start(fails=action == "retry"), to="bank", id="a")
        if action == "retry":
            with suppress(AgentBusError):
                await turn.result()
            bank.has_failed = True
        await sim.sleep(0.5)
        before = await turn.state()
        bank.store.works.clear()
        control = asyncio.create_task(getattr(turn, action)())
        await sim.sleep(2)
        assert (await turn.state()).status == before.status
        bank.store.works.set()
        await control
        await sim.sleep(2)
        assert (await turn.state()).status != before.status
        assert WIRE + type_name in [record.type for record in bank.store.records]

    Simulation().run(scenario)
