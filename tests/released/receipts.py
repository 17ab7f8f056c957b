"""Use an entity's receipts and keys: ``python -m tests.released.receipts begin|finish NATS_URL [strict]``.

The release 0.5.0 begins, and this version finishes. `check_receipts` compares what they have seen.
"""

import asyncio
import sys
from collections import defaultdict

from agentbus import Message, Node, Refused, StreamLimits, on, rpc
from agentbus._lowlevel import with_request_id
from agentbus.entities import Entity
from harness.waiting import poll_until

from .facts import finish


class Transfer(Message, package="receipts"):
    name: str


class Deposit(Message, package="receipts"):
    name: str
    cents: int


class Booked(Message, package="receipts"):
    name: str


class Account(Message, package="receipts"):
    cents: int
    booked: int


def application(phase, is_strict, keys):
    class Accounts(Entity):
        state = Account

        @on(Transfer, key="name", max_deliver=2)
        async def debit(self, _, ctx):
            keys[ctx.key]["debit"] = ctx.idempotency_key

        @on(Transfer, key=lambda transfer: transfer.name)
        async def credit(self, _, ctx):
            keys[ctx.key]["credit"] = ctx.idempotency_key
            if phase == "begin" and ctx.key == "dead":
                raise KeyError("a bug")
            if phase == "begin":
                await asyncio.Event().wait()

        @on(Deposit, key="name")
        async def add(self, deposit, ctx):
            ctx.state.cents += deposit.cents

        @on(Booked, key="name")
        async def count(self, _, ctx):
            ctx.state.booked += 1

        @rpc(Deposit, Account, key="name")
        async def deposit(self, deposit, ctx):
            if ctx.state.cents + deposit.cents < 0:
                raise Refused("not enough money")
            ctx.state.cents += deposit.cents
            if deposit.cents:
                await ctx.publish(Booked(name=ctx.key), durable=True, id="first deposit")
            return ctx.state

    if is_strict:
        Accounts.strict_idempotency = True
    return Accounts()


async def use_ids(node):
    """Send messages with every kind of id, and return the replies. Only the deposit without an id is new each time."""

    async def deposit(cents, speaker=node, **options):
        try:
            return (await speaker.request(Deposit(name="ann", cents=cents), Account, timeout_s=60, **options)).cents
        except Refused:
            return "refused"

    replies = [
        await deposit(-5, id="refused"),
        await deposit(0, with_request_id(node, "without an effect")),
        await deposit(1, id="explicit"),
        await deposit(10, with_request_id(node, "automatic")),
    ]
    await node.publish(Deposit(name="ann", cents=100), durable=True, id="event")
    await deposit(1000)
    account = await node.request(Deposit(name="ann"), Account, timeout_s=60)
    return {"replies": replies, "cents": account.cents, "booked": account.booked}


async def main(phase, url, *options):
    keys = defaultdict(dict)
    agents = [application(phase, "strict" in options, keys)]
    limits = StreamLimits(duplicate_window_s=0.1)  # Only the receipts prevent a second effect.
    async with Node(url, name="bank", agents=agents, durable=limits, drain_s=0.1) as node:
        facts = await use_ids(node)
        for letter in await node.dead_letters.ls():
            await node.dead_letters.retry(letter.number)
        for name in ("dead", "interrupted") if phase == "begin" else ("new",):
            await node.publish(Transfer(name=name), durable=True)
        await poll_until(lambda: sum(map(len, keys.values())) == (4 if phase == "begin" else 6))
        if phase == "begin":
            await poll_until(node.dead_letters.ls)
    finish(keys=keys, **facts)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
