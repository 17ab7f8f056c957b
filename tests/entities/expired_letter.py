"""Dead letters on a real broker, for the tests of the command and of the dashboard."""

import time
from contextlib import asynccontextmanager
from unittest.mock import patch

from agentbus import Agent, Node, on
from agentbus.messaging._durable import _receipt_expiry
from harness.waiting import until

from .journal import Journal, Ring, lines


class Forgetful(Journal):
    keep_receipts_s = 1


@asynccontextmanager
async def expired_letter(url, realm):
    """Store the letters "refund", whose receipt has expired, and "harmless". Yield the list of the retried letters."""
    failed = set()
    retried = []

    class Clerk(Agent):
        @on(Ring, durable="clerk", max_deliver=1)
        async def ring(self, ring, ctx):
            if ring.text == "refund":
                await lines(ctx, "k", ring.text, timeout_s=60)
            if ring.text not in failed:
                failed.add(ring.text)
                raise KeyError("template")
            retried.append(ring.text)

    async with Node(url, realm=realm, agents={"journal": Forgetful(), "clerk": Clerk()}) as node:
        with patch.object(_receipt_expiry, "PING_S", 60):  # A slow machine must not cause the default retention.
            for text in ("refund", "harmless"):
                await node.publish(Ring(text=text), durable=True)
            await until(lambda: node.agent_statistics("clerk").behaviors["ring"].dead_lettered == 2)
        expires_s = max(letter.receipts_until_s for letter in await node.dead_letters.ls())
        await until(lambda: time.time() > expires_s)
        yield retried
