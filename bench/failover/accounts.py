"""The singleton that `versions` measures, and the process that hosts it. Both also run with earlier releases."""

from __future__ import annotations

import json
import random
import time
import zlib
from typing import Any

from agentbus import Context, Message, Node, __version__, on, on_start, rpc
from agentbus.security import Identity
from agentbus.storage import CheckpointedAgent

from ..child import Channel

SMALL, MEDIUM, LARGE = "small", "medium", "large"
ACCOUNTS = {SMALL: 10, MEDIUM: 16_900, LARGE: 10}
"""The number of accounts for each agent name. An account takes 20 bytes in the snapshot."""
LIFETIME_S = 3600.0
_READ_ONLY: dict[str, Any] = {"read_only": True} if tuple(map(int, __version__.split(".")[:2])) >= (0, 6) else {}
"""Earlier releases refuse the option, and answer every request without a commit."""


class Deposit(Message, package="bench.accounts"):
    number: int


class Attach(Message, package="bench.accounts"):
    size: int


class Read(Message, package="bench.accounts"):
    after_backlog: bool = False


class Summary(Message, package="bench.accounts"):
    """The seconds count from the agent's start."""

    deposits: int
    checksum: int
    node: str
    token: int
    cpu_s: float
    elapsed_s: float


def attachment(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def accounts(name: str) -> CheckpointedAgent:
    """Return an agent that receives its events on the topics NAME and live-NAME."""

    class Accounts(CheckpointedAgent):
        singleton = True

        def __init__(self) -> None:
            self.balances = {f"account-{number:05}": 0 for number in range(ACCOUNTS[name])}
            self.attachment = b""

        def snapshot(self) -> bytes:
            return json.dumps(self.balances).encode() + b"\n" + self.attachment

        def restore(self, state: bytes) -> None:
            balances, self.attachment = state.split(b"\n", 1)
            self.balances = json.loads(balances)

        @on_start
        async def begin(self, ctx: Context) -> None:
            self.started = time.process_time(), time.perf_counter()

        def add(self, deposit: Deposit) -> None:
            self.balances[f"account-{deposit.number % ACCOUNTS[name]:05}"] += 1

        @on(Deposit, topic=name, durable=name)
        async def stored(self, deposit: Deposit, ctx: Context) -> None:
            self.add(deposit)

        @on(Deposit, topic=f"live-{name}", mailbox=100_000)
        async def live(self, deposit: Deposit, ctx: Context) -> None:
            self.add(deposit)

        @rpc(Deposit, Deposit)
        async def requested(self, deposit: Deposit, ctx: Context) -> Deposit:
            self.add(deposit)
            return deposit

        @rpc(Attach, Attach)
        async def attach(self, attach: Attach, ctx: Context) -> Attach:
            self.attachment = attachment(attach.size)
            await self.save_checkpoint(ctx)  # Earlier releases need this call.
            return attach

        @rpc(Read, Summary, **_READ_ONLY)
        async def summary(self, read: Read, ctx: Context) -> Summary:
            if read.after_backlog:
                await ctx.caught_up()
            cpu_s, elapsed_s = time.process_time() - self.started[0], time.perf_counter() - self.started[1]
            return Summary(
                deposits=sum(self.balances.values()),
                checksum=zlib.crc32(self.attachment),
                node=ctx.node,
                token=ctx.fencing_token or 0,
                cpu_s=cpu_s,
                elapsed_s=elapsed_s,
            )

    return Accounts()


async def host(channel: Channel, *, node_name: str, url: str, identity: str | None) -> dict[str, float]:
    """Add or remove an agent for each message of the parent process. An empty message stops the node."""
    async with Node(identity=Identity.load(identity)) if identity else Node(url, name=node_name) as node:
        channel.ready()
        while command := await channel.told(timeout_s=LIFETIME_S):
            if name := command.get("add"):
                await node.add(accounts(name), name=name)
            else:
                await node.remove(command["remove"])
            channel.tell("changed")
    return {}
