"""Store one kind of data that format version 6 adds: ``python -m tests.released.format6 KIND NATS_URL [ARGUMENT]``.

The release 9c994d1a runs this program, so the program may use only what that release has. It writes into the working
directory, and ends like a crashed process. `check_format6` opens the data, and imports the agents from here. Only the
release calls the functions whose names start with ``store_``, so their imports of private modules must not be updated.
"""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, Message, Node, on, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.entities import Entity, reminder
from agentbus.errors import HandlerFailed, Refused
from agentbus.middleware import dedupe
from harness.waiting import poll_until

from .facts import finish
from .format5 import WAIT_S, command, office

# Receipts, outboxes and dead letters


class Bill(Message, package="format6"):
    rider: str
    account: str
    later: bool = False


class Fee(Message, package="format6"):
    account: str


class Deposit(Message, package="format6"):
    account: str
    units: int


class Balance(Message, package="format6"):
    units: int


class Riders(Entity):
    """All keys publish their fees with the same id. If `failing` is true, reminders become dead letters."""

    state = Balance

    def __init__(self, *, failing=False):
        self.failing = failing

    @rpc(Bill, Balance, key="rider")
    async def bill(self, bill, ctx):
        if bill.later:
            ctx.remind("pay", Fee(account=bill.account), after_s=0.001)
        else:
            await ctx.publish(Fee(account=bill.account), durable=True, id="may")
        return ctx.state

    @reminder(Fee, max_deliver=1)
    async def pay(self, fee, ctx):
        if self.failing:
            raise RuntimeError("this reminder fails")
        await ctx.publish(fee, durable=True, id="may")


class Accounts(Entity):
    """Adds one unit for each fee. If `failing` is true, the fees of the account "dead" become dead letters."""

    state = Balance
    state_version = 2

    def __init__(self, *, failing=False):
        self.failing = failing
        self.idempotency_keys = {}

    @on(Fee, key="account", max_deliver=1)
    async def book(self, fee, ctx):
        self.idempotency_keys[ctx.key] = ctx.idempotency_key
        if self.failing and ctx.key == "dead":
            raise RuntimeError("this fee fails")
        ctx.state.units += 1

    @rpc(Deposit, Balance, key="account")
    async def deposit(self, deposit, ctx):
        if ctx.state.units + deposit.units < 0:
            raise Refused("the balance is too low")
        ctx.state.units += deposit.units
        return ctx.state


class MergingAccounts(Accounts):
    @on(Fee, key="account", middleware=[dedupe()])
    async def book(self, fee, ctx):
        ctx.state.units += 1


class Relay(Agent):
    """Publishes a fee with an automatic id for each fee of the account "dead", and then fails if `failing` is true."""

    def __init__(self, *, failing=False):
        self.failing = failing
        self.idempotency_key = None

    @on(Fee, durable="relay", max_deliver=1)
    async def relay(self, fee, ctx):
        if fee.account == "dead":
            await ctx.publish(Fee(account="relayed"), durable=True)
            self.idempotency_key = ctx.idempotency_key
            if self.failing:
                raise RuntimeError("this relay fails")


async def bill(node, rider, account, **fields):
    await node.request(Bill(rider=rider, account=account, **fields), Balance, to="riders", timeout_s=WAIT_S)


async def deposit(node, account, units, **options):
    request = Deposit(account=account, units=units)
    return (await node.request(request, Balance, to="accounts", timeout_s=WAIT_S, **options)).units


async def balances(node, *accounts):
    return {account: await deposit(node, account, 0) for account in accounts}


async def store_handled_work(node, operator):
    """Store the receipts of requests and events, and the dead letters of an entity, a reminder and an agent."""
    await deposit(node, "requests", 5, id="accepted")
    with suppress(Refused):
        await deposit(node, "requests", -8, id="refused")
    await deposit(node, "requests", 10)
    await bill(node, "ann", "dead")
    await bill(node, "ann", "reminded", later=True)
    for rider in ("ann", "bob"):
        await bill(node, rider, "handled")

    async def has_all_letters():
        return len(await operator.dead_letters.ls()) == 3

    await poll_until(has_all_letters, WAIT_S)
    assert await balances(node, "handled", "relayed") == {"handled": 1, "relayed": 1}


async def store_outbox(node):
    """Halt the commits while a partition's record has an event that is not yet in the log."""
    from agentbus.entities._commits import Committer

    halted = asyncio.Event()

    async def halt(committer, partitions):
        assert sum(len(each.outbox) for each in partitions) == 1
        halted.set()
        await asyncio.Event().wait()

    Committer._send = halt
    request = asyncio.create_task(bill(node, "ann", "outbox"))
    await halted.wait()
    request.cancel()


def admin(url):
    """Return a node that may manage dead letters."""
    from agentbus.security import Identity

    return Node(identity=Identity.load("admin.id")) if Path("admin.id").exists() else Node(url)


async def store_fees(url, ending):
    accounts = Accounts(failing=True)
    relay = Relay(failing=True)
    async with office(url, Riders(failing=True), accounts, relay) as node, admin(url) as operator:
        await store_handled_work(node, operator)
        await node.remove("accounts")
        await node.remove("relay")
        await bill(node, "ann", "waiting")
        await bill(node, "cy", "handled")  # Only the account's receipt marks this waiting event as a repetition.
        await store_outbox(node)
        if ending == "backup":
            await command(f"backup fees.backup --url {url}")
        finish(idempotency_keys=[accounts.idempotency_keys["dead"], relay.idempotency_key])


async def store_realm(url):
    await command(f"realm init realm --name city --port {url.rpartition(':')[2]} --entity riders --entity accounts")
    agents = "--agent riders --agent accounts --agent relay"
    await command(f"identity enroll office.id --realm-dir realm --node office {agents}")
    await command("identity enroll admin.id --realm-dir realm --node admin --role operator")
    finish()


async def store_signed_fees(url):
    from agentbus.security import Identity
    from agentbus.security.enroller import Enroller

    async with Node(identity=Identity.load("realm/enroller/enroller.id"), agents=[Enroller("realm/enroller")]):
        await store_fees(url, "crash")


async def store_city_fees(url):
    """Two riders publish equal fees with one id, which the release counts once."""
    async with Node(url, agents=[Riders(), Accounts()]) as node:
        for rider in ("ann", "bob"):
            await bill(node, rider, "city")
        assert await deposit(node, "city", 0) == 1
    finish()


# Durable turns


class Clerk(Agent):
    """The question decides how the second step ends in the old version. The new version always completes it."""

    def __init__(self, version):
        self.version = version
        self.idempotency_keys = {}

    async def invoice(self):
        return f"{self.version} invoice"

    async def pay(self, ending, ctx):
        paid = await ctx.request(Deposit(account=ending, units=1), Balance, to="accounts", timeout_s=WAIT_S)
        self.idempotency_keys[ending] = ctx.idempotency_key
        if (self.version, ending) == ("old", "failed"):
            raise RuntimeError("this step fails")
        if (self.version, ending) == ("old", "unfinished"):
            await asyncio.Event().wait()
        return f"{self.version} payment {paid.units}"

    @rpc(Ask, Part, durable=True)
    async def sell(self, ask, ctx):
        yield Part(text=await ctx.step("invoice", self.invoice))
        yield Part(text=await ctx.step("pay", self.pay, ask.text, ctx))


async def sell(node, ending):
    async with node.stream(Ask(text=ending), Part, to="clerk", id=ending) as reply:
        return [part.text async for part in reply]


async def store_turns(url):
    clerk = Clerk("old")
    async with Node(url, agents=[Accounts(), clerk], drain_s=0.1) as node:
        await sell(node, "completed")
        with suppress(HandlerFailed):
            await sell(node, "failed")
        async with node.stream(Ask(text="unfinished"), Part, to="clerk", id="unfinished") as reply:
            await anext(reply)
        await poll_until(lambda: "unfinished" in clerk.idempotency_keys, WAIT_S)
    finish(idempotency_keys=clerk.idempotency_keys)


async def scripted(messages, tools):
    if messages[-1]["content"] == "refund":
        yield {"name": "refund", "arguments": {}}
    else:
        yield ", ".join(each["content"] for each in messages if each["role"] in ("user", "tool"))


class Assistant(Agent):
    """Lists the questions and tool results of its session. It has one slot, so each waiting turn is parked."""

    model = Model(scripted)
    refunds = 0

    @tool(approval="refunds")
    async def refund(self) -> str:
        """Refunds the order."""
        self.refunds += 1
        return "refunded"

    @rpc(Ask, Part, durable=True, concurrency=1)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.refund]):
                yield part


async def store_parked_turn(node, text):
    from agentbus.storage.turns._journal_store import JournalStore
    from agentbus.storage.turns._parked_turns import read_wait

    async def is_parked():
        wait = await read_wait(await node.bus.shared(JournalStore).bucket(), "assistant", reply.id)
        return wait is not None and wait.address

    async with node.stream(Ask(text=text, session="bert"), Part, to="assistant") as reply:
        await poll_until(is_parked, WAIT_S)
    return reply.id


async def store_parked_turns(url, approver):
    """Park a turn that waits for an approval, and a second turn that waits for the same session."""
    from agentbus.security.approvals import Approvals

    async with Node(url, name="office", agents=[Approvals([approver]), Assistant()], drain_s=0.1) as node:
        turns = [await store_parked_turn(node, text) for text in ("refund", "thanks")]
    finish(turns=turns)


if __name__ == "__main__":
    kind, *arguments = sys.argv[1:]
    asyncio.run(globals()[f"store_{kind}"](*arguments))
