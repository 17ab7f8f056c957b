"""Leave checkpoints and unfinished events with any release: ``python -m tests.released.tills NATS_URL ENDING|SITE``."""

import asyncio
import inspect
import sys
from collections import defaultdict

from google.protobuf.wrappers_pb2 import BoolValue, BytesValue, Int64Value, StringValue

from agentbus import Agent, Backoff, Context, Node, StreamLimits, on, rpc
from agentbus.storage import CheckpointedAgent

from .facts import finish

Order, Tip, Receipt, Save = StringValue, Int64Value, BytesValue, BoolValue
TIP, DEAD_TIP, RETRIED_TIP = 1, 2, 3
HAS_SINGLETONS = "singleton" in inspect.getsource(Agent)


def till(name, failing, keys):
    """Return an agent that lists its events. It is a singleton if that is its name."""

    class Till(CheckpointedAgent):
        checkpoint_every_s = 3600.0
        checkpoint_version = 3
        if name == "singleton":
            singleton = True

        def __init__(self):
            self.entries = []

        def snapshot(self):
            return " ".join(self.entries).encode()

        def restore(self, state):
            self.entries = state.decode().split()

        @on(Order, durable=f"{name}-orders", backoff=Backoff(first_s=6.0, max_s=6.0), ack_wait_s=3.0)
        async def order(self, order: Order, ctx: Context) -> None:
            keys[f"{name} {order.value}"].append(getattr(ctx, "idempotency_key", ""))
            await ctx.publish(Receipt(value=order.value.encode()), topic=name, durable=True)
            if order.value in failing:
                raise ConnectionError("the bank is down")
            self.entries.append(order.value)

        @on(Tip, durable=f"{name}-tips", max_deliver=1)
        async def tip(self, tip: Tip, ctx: Context) -> None:
            if tip.value in failing:
                raise ValueError("a bug")
            self.entries.append(f"tip{tip.value}")

        @rpc(Save, StringValue)
        async def save(self, _: Save, ctx: Context) -> StringValue:
            self.entries.append("request")
            await self.save_checkpoint(ctx)
            return StringValue(value=" ".join(self.entries))

    return Till()


def node_at(url):
    """The broker forgets the ids of events at once, as it would during a long upgrade."""
    if "duplicate_window_s" not in inspect.signature(StreamLimits).parameters:
        return Node(url)
    return Node(url, durable=StreamLimits(duplicate_window_s=0.1))


async def main(url, ending):
    failing, keys = {"retrying", DEAD_TIP, RETRIED_TIP}, defaultdict(list)
    tills = {name: till(name, failing, keys) for name in ("ordinary", "singleton")[: 1 + HAS_SINGLETONS]}

    async def publish(*events, until):
        for event in events:
            await node.publish(event, durable=True)
        while not all(until in each.entries for each in tills.values()):  # noqa: ASYNC110
            await asyncio.sleep(0.02)

    async with node_at(url) as node:
        for name, agent in tills.items():
            await node.add(agent, name=name)
        await publish(Order(value="first"), Tip(value=DEAD_TIP), Tip(value=RETRIED_TIP), Tip(value=TIP), until="tip1")
        while len(letters := await node.dead_letters.ls()) < 2 * len(tills):  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        failing.remove(RETRIED_TIP)
        for letter in sorted(letters, key=lambda each: each.sequence)[len(tills) :]:
            await node.dead_letters.retry(letter.number)
        await publish(until=f"tip{RETRIED_TIP}")
        await publish(Order(value="retrying"), Order(value="saved"), until="saved")
        for name in tills:
            await node.request(Save(), StringValue, to=name)
        await publish(Order(value="unsaved"), until="unsaved")
        await asyncio.sleep(0.2)  # The acknowledgements reach the broker.
        if ending == "crash":
            finish(names=list(tills), keys=keys)
    finish(names=list(tills), keys=keys)


async def at_site(url, site):
    agent = till("ordinary", (), defaultdict(list))
    agent.entries.append(f"at-{site}")
    async with Node(url, agents={"ordinary": agent}) as node:
        await node.publish(Order(value=site), durable=True)
        while site not in agent.entries:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    finish()


if __name__ == "__main__":
    asyncio.run((main if sys.argv[2] in ("stop", "crash") else at_site)(*sys.argv[1:]))
