"""Store the data and the begun work of format version 7: ``python -m tests.released.format7 KIND URL [ARGUMENT ...]``.

The release e9b7e353 runs this program, so the program may use only what that release has. It writes into the working
directory, and ends like a crashed process. `check_format7` opens the data, and imports the agents from here. Only the
release calls the functions whose names start with ``store_``, so their imports of private modules must not be updated.

Each piece of work has a name, such as "singleton-dead", whose last word says how the release leaves the work. The work
publishes a fee and requests a deposit for the account of that name, so the account shows a lost or repeated effect.
"""

import asyncio
import sys
import time
from collections import defaultdict
from contextlib import AsyncExitStack, suppress
from functools import partial
from math import inf
from pathlib import Path

from agentbus import Agent, Backoff, Message, Node, on, rpc
from agentbus.conversations import Ask, Part
from agentbus.detection import Alarms
from agentbus.entities import Entity, reminder
from agentbus.errors import HandlerFailed
from agentbus.membership import Membership
from agentbus.security import Identity
from agentbus.storage import Bucket, CheckpointedAgent
from harness.waiting import poll_until

from .facts import finish
from .format5 import WAIT_S, command, office
from .format6 import admin

QUICK = Backoff(first_s=0.05, max_s=1.0)
PAID = 101
"""The balance after one fee and one deposit."""


class Fee(Message, package="format7"):
    account: str


class Deposit(Message, package="format7"):
    account: str
    units: int


class Balance(Message, package="format7"):
    units: int


class Accounts(Entity):
    state = Balance

    @on(Fee, key="account")
    async def book(self, fee, ctx):
        ctx.state.units += 1

    @rpc(Deposit, Balance, key="account")
    async def deposit(self, deposit, ctx):
        ctx.state.units += deposit.units
        return ctx.state


async def balances(node, *accounts):
    requests = [node.request(Deposit(account=each), Balance, to="accounts", timeout_s=WAIT_S) for each in accounts]
    return {account: reply.units for account, reply in zip(accounts, await asyncio.gather(*requests), strict=True)}


class Work:
    """Does the work of all handlers, and records what they have seen. Only the old version fails.

    Attributes:
        keys: The idempotency keys of each piece of work.
        attempts: The numbers of its attempts.
        finished: The names of the work that has returned.
    """

    def __init__(self, version, *, strict):
        self.version = version
        self.strict = strict
        self.keys = defaultdict(set)
        self.attempts = defaultdict(list)
        self.finished = set()

    async def do(self, name, ctx):
        await ctx.publish(Fee(account=name), durable=True)
        chosen = None if self.strict else ctx.idempotency_key
        await ctx.request(Deposit(account=name, units=100), Balance, to="accounts", timeout_s=WAIT_S, id=chosen)
        self.keys[name].add(ctx.idempotency_key)
        self.attempts[name].append(ctx.delivery.attempt)
        if self.version == "old":
            await self.fail(name.rpartition("-")[2])
        self.finished.add(name)

    async def fail(self, ending):
        if ending in ("dead", "failed", "reopened"):
            raise KeyError("a bug")
        if ending == "retrying":
            raise ConnectionRefusedError("an outage")
        if ending == "interrupted":
            await asyncio.Event().wait()


class Working:
    def __init__(self, work):
        self.work = work


# Durable events and reminders

HANDLERS = ("ordinary", "singleton", "entity", "reminder")


class Order(Message, package="format7"):
    name: str


class Plan(Message, package="format7"):
    name: str


class Query(Message, package="format7"):
    name: str = ""
    save: bool = False


class Names(Message, package="format7"):
    names: list[str]


class Ordinary(Working, Agent):
    @on(Order, topic="ordinary", durable="ordinary", backoff=QUICK)
    async def take(self, order, ctx):
        await self.work.do(order.name, ctx)


class Singleton(Working, CheckpointedAgent):
    """Lists its finished orders, and saves only on request."""

    singleton = True
    checkpoint_every_s = 3600.0

    def __init__(self, work):
        super().__init__(work)
        self.names = []

    def snapshot(self):
        return Names(names=self.names)

    def restore(self, state):
        self.names = list(Names.FromString(state).names)

    @on(Order, topic="singleton", durable="singleton", backoff=QUICK)
    async def take(self, order, ctx):
        await self.work.do(order.name, ctx)
        self.names.append(order.name)

    @rpc(Query, Names)
    async def read(self, query, ctx):
        if query.save:
            self.names.append("checkpoint")  # No event can bring this entry back.
            await self.save_checkpoint(ctx)
        return self.snapshot()


class Keyed(Working, Entity):
    state = Names

    @on(Order, topic="entity", key="name", backoff=QUICK)
    async def take(self, order, ctx):
        ctx.state.names.append(order.name)
        await self.work.do(order.name, ctx)

    @on(Plan, key="name")
    async def plan(self, plan, ctx):
        ctx.remind("work", Order(name=plan.name), after_s=0)

    @reminder(Order, backoff=QUICK)
    async def remember(self, order, ctx):
        await self.take(order, ctx)

    @rpc(Query, Names, key="name")
    async def read(self, query, ctx):
        return ctx.state


def names_of(*endings, kinds=HANDLERS):
    return [f"{kind}-{ending}" for kind in kinds for ending in endings]


async def order(node, ending):
    """Send an order to each kind of handler."""
    for kind, name in zip(HANDLERS, names_of(ending), strict=True):
        if kind == "reminder":
            await node.publish(Plan(name=name), durable=True, timeout_s=WAIT_S)
        else:
            await node.publish(Order(name=name), topic=kind, durable=True, timeout_s=WAIT_S)


async def store_events(node, operator, work):
    async def has_all_letters():
        return len(await operator.dead_letters.ls()) == len(HANDLERS) + 1  # The last letter belongs to a series.

    for ending in ("saved", "dead", "retrying"):
        await order(node, ending)
    await poll_until(has_all_letters, WAIT_S)
    await poll_until(lambda: all(len(work.attempts[name]) > 5 for name in names_of("retrying")), WAIT_S)
    await node.request(Query(save=True), Names, to="singleton", timeout_s=WAIT_S)
    await order(node, "unsaved")
    await poll_until(lambda: {*names_of("saved", "unsaved")} <= work.finished, WAIT_S)
    for name in names_of("saved", "unsaved", kinds=("entity", "reminder")):  # A reply follows the key's commit.
        await node.request(Query(name=name), Names, to="keyed", timeout_s=WAIT_S)


# Series of reminders

INTERVAL_S = 1.0


class Call(Message, package="format7"):
    first_s: float
    occurrences: int
    key: str


class Calls(Message, package="format7"):
    calls: list[Call]


class Tick(Message, package="format7"):
    pass


class Schedule(Message, package="format7"):
    name: str


class Series(Working, Entity):
    """Keeps the calls of each key's series. The old version fails the first call of the series "dead"."""

    state = Calls
    failed_call = None

    @rpc(Schedule, Calls, key="name")
    async def schedule(self, schedule, ctx):
        if schedule.name == "leap":
            ctx.remind("tick", Tick(), cron="30 2 29 2 *", timezone="Europe/Berlin")
        else:
            ctx.remind("tick", Tick(), every_s=INTERVAL_S)
        return ctx.state

    @reminder(Tick, backoff=QUICK)
    async def tick(self, tick, ctx):
        call = {"first_s": ctx.delivery.stored_s, "occurrences": ctx.occurrences, "key": ctx.idempotency_key}
        if (self.work.version, ctx.key) == ("old", "dead") and self.failed_call in (None, call):
            self.failed_call = call
            raise KeyError("a bug")
        ctx.state.calls.append(Call(**call))

    @rpc(Query, Calls, key="name")
    async def read(self, query, ctx):
        return ctx.state


async def schedule(node, name):
    await node.request(Schedule(name=name), Calls, to="series", timeout_s=WAIT_S)


async def calls_of(node, name):
    return list((await node.request(Query(name=name), Calls, to="series", timeout_s=WAIT_S)).calls)


# Durable turns

SLEEPS_S = {"turn-sleeping": 6, "turn-parked": 9, "turn-tomorrow": 86_400}


class Clerk(Working, Agent):
    """Its replies name the version that has run each step."""

    def __init__(self, work):
        super().__init__(work)
        self.due_s = {}
        self.woken_s = {}
        self.may_retry = asyncio.Event()

    async def invoice(self):
        return f"{self.work.version} invoice"

    async def pay(self, name, ctx):
        if (self.work.version, name) == ("old", "turn-retrying"):
            # By default, the release retries only a step that has sent nothing.
            self.work.keys[name].add(ctx.idempotency_key)
            await self.work.fail("retrying")
        await self.work.do(name, ctx)
        return f"{self.work.version} payment"

    @rpc(Ask, Part, durable=True, concurrency=16)
    async def sell(self, ask, ctx):
        yield Part(text=await ctx.step("invoice", self.invoice))
        if (self.work.version, ask.text) == ("old", "turn-retrying"):
            await self.may_retry.wait()  # The release retries a turn only if its caller has left.
        if duration_s := SLEEPS_S.get(ask.text):
            self.due_s[ask.text] = ctx.clock() + duration_s
            await ctx.sleep(duration_s)
            self.woken_s[ask.text] = ctx.clock()
            if self.work.version == "old":  # On a slow machine, the sleep ends before the crash.
                await asyncio.Event().wait()
        yield Part(text=await ctx.step("pay", self.pay, ask.text, ctx))


async def sell(node, name):
    async with node.stream(Ask(text=name), Part, to="clerk", id=name, timeout_s=WAIT_S) as reply:
        return [part.text async for part in reply]


async def leave_turn(node, name):
    async with node.stream(Ask(text=name), Part, to="clerk", id=name) as reply:
        await anext(reply)


async def store_turns(node, operator, clerk):
    from agentbus._inspection._turns import TurnFinder
    from agentbus.storage.turns import _sleeping

    async def is_retrying():
        [turn] = await finder.find("turn-retrying")
        return turn.state == "retrying"

    async def is_sleeping(name):
        [turn] = await finder.find(name)
        if name == "turn-sleeping":
            return name in clerk.woken_s or await finder.sleeps_until_s(turn)
        return name in clerk.woken_s or turn.state == "waiting"

    await sell(node, "turn-completed")
    for name in ("turn-failed", "turn-reopened"):
        with suppress(HandlerFailed):
            await sell(node, name)
    finder = await TurnFinder.open(operator, "clerk")
    for name in ("turn-retrying", "turn-interrupted"):
        await leave_turn(node, name)
    clerk.may_retry.set()
    await poll_until(is_retrying, WAIT_S)
    _sleeping.SHORT_S = SLEEPS_S["turn-sleeping"] + 1  # Otherwise, only a sleep of over a minute parks its turn.
    for name in reversed(SLEEPS_S):
        await leave_turn(node, name)
        await poll_until(partial(is_sleeping, name), WAIT_S)


# Profiles of alarms

MONDAY_S = 946_857_600


def watching_alarms():
    alarms = Alarms()
    for metric in ("disk", "unknown"):
        alarms.watch(metric, silent_s=inf)
    return alarms


def feed(alarms, metric, start_h, end_h):
    """Report a reading for every ten minutes. A backup triples the level from 20:00 to 23:00."""
    for record in range(6 * start_h, 6 * end_h):
        level = 900 if 20 <= record / 6 % 24 < 23 else 300
        alarms.observe(metric, level + record * 7 % 11, timestamp_s=MONDAY_S + 600 * record)


async def profile_entries(operator):
    bucket = await Bucket.open(operator, "checkpoints")
    return {entry.key: entry.revision for entry in await bucket.entries("alarms.>")}


# The application

AGENTS = {"ordinary": Ordinary, "singleton": Singleton, "keyed": Keyed, "series": Series, "clerk": Clerk}


def application(work):
    attributes = {"strict_idempotency": True} if work.strict else {}
    agents = {name: type(base.__name__, (base,), attributes)(work) for name, base in AGENTS.items()}
    return {"accounts": Accounts(), **agents, "membership": Membership(), "alarms": watching_alarms()}


def has_identities():
    return Path("office.id").exists()


def node_of(url, agents=()):
    who = {"identity": Identity.load("office.id")} if has_identities() else {"url": url, "name": "office"}
    return Node(**who, agents=agents, drain_s=1)


async def store_realm(url):
    entities = "--entity accounts --entity keyed --entity series"
    await command(f"realm init realm --name city --port {url.rpartition(':')[2]} {entities}")
    agents = " ".join(f"--agent {name}" for name in application(Work("old", strict=False)))
    await command(f"identity enroll office.id --realm-dir realm --node office {agents}")
    await command("identity enroll admin.id --realm-dir realm --node admin --role operator")
    finish()


async def store_work(url, rule):
    from agentbus.security.enroller import Enroller

    work = Work("old", strict=rule == "strict")
    agents = application(work)
    feed(agents["alarms"], "disk", 0, 96)
    async with AsyncExitStack() as stack:
        if has_identities():
            identity = Identity.load("realm/enroller/enroller.id")
            await stack.enter_async_context(Node(identity=identity, agents=[Enroller("realm/enroller")]))
        node = await stack.enter_async_context(node_of(url, agents))
        operator = await stack.enter_async_context(admin(url))
        for name in ("leap", "steady", "dead"):
            await schedule(node, name)
        await store_events(node, operator, work)
        await poll_until(lambda: agents["alarms"]._profiles._tracked["disk"].saved_slot, WAIT_S)
        await store_turns(node, operator, agents["clerk"])
        await order(node, "interrupted")
        await poll_until(lambda: {*names_of("interrupted"), "turn-interrupted"} <= work.keys.keys(), WAIT_S)
        finish(
            keys={name: sorted(keys) for name, keys in work.keys.items()},
            crashed_s=time.time(),
            failed_call=agents["series"].failed_call,
            due_s=agents["clerk"].due_s,
        )


async def store_waiting_events(url):
    async with office(url) as node:
        await order(node, "waiting")
    finish()


if __name__ == "__main__":
    kind, *arguments = sys.argv[1:]
    asyncio.run(globals()[f"store_{kind}"](*arguments))
