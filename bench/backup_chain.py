"""Take backups of a realm under load, restore each on empty servers, and count lost and repeated effects.

The realm has three servers, identities and the defaults of ``agentbus realm init``. Each order passes through a chain
of durable events: an entity, a durable handler, a singleton, a second entity and a second durable handler. Each stage
records the order in its state or in a bucket. No stage is idempotent, so every repetition is counted.

After a restore, every stage must have each order that was acknowledged before the backup command started, and each
order that any other stage has. The backups are taken one after another from the same running realm.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import secrets
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, Message, Node, on, on_start, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import KeyPair
from agentbus.security.realm import RealmFolder, Wanted
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.testing import RealmCluster
from harness.nats_server import free_cluster_port

from .backup import PATIENCE_S, REALM, client_with_enroller, command, empty_servers, node_of

CUSTOMERS = 8
QUIET_S = 2.0
"""Seconds for which the complete counts must stay the same, so that late repetitions are included."""


class Ordered(Message, package="bench.chain"):
    number: int


class Paid(Message, package="bench.chain"):
    number: int


class Packed(Message, package="bench.chain"):
    number: int


class Booked(Message, package="bench.chain"):
    number: int


class Dispatched(Message, package="bench.chain"):
    number: int


class Query(Message, package="bench.chain"):
    number: int


class Orders(Message, package="bench.chain"):
    numbers: list[int]


def customer(message: Ordered | Booked | Query) -> str:
    return str(message.number % CUSTOMERS)


class RecordingEntity(Entity):
    state = Orders

    @rpc(Query, Orders, key=customer)
    async def orders(self, query: Query, ctx: EntityContext[Orders]) -> Orders:
        return ctx.state


class RecordingAgent(Agent):
    @on_start
    async def open(self, ctx: Context) -> None:
        self._effects = await Bucket.open(ctx.transport, "effects", realm=REALM)

    async def record(self, stage: str, number: int) -> None:
        await self._effects.put(f"{stage}.{number}.{secrets.token_hex(4)}", b"")


class Accounts(RecordingEntity):
    @on(Ordered, key=customer)
    async def pay(self, order: Ordered, ctx: EntityContext[Orders]) -> None:
        ctx.state.numbers.append(order.number)
        await ctx.publish(Paid(number=order.number), durable=True)


class Packer(RecordingAgent):
    @on(Paid, durable="packer", concurrency=8)
    async def pack(self, order: Paid, ctx: Context) -> None:
        await self.record("packer", order.number)
        await ctx.publish(Packed(number=order.number), durable=True)


class Till(CheckpointedAgent):
    singleton = True

    def __init__(self) -> None:
        self.booked = Orders(numbers=[])

    def snapshot(self) -> Orders:
        return self.booked

    def restore(self, state: bytes) -> None:
        self.booked = Orders.FromString(state)

    @on(Packed, durable="till")
    async def book(self, order: Packed, ctx: Context) -> None:
        await ctx.publish(Booked(number=order.number), durable=True)
        self.booked.numbers.append(order.number)

    @rpc(Query, Orders, read_only=True)
    async def orders(self, query: Query, ctx: Context) -> Orders:
        return self.booked


class Routes(RecordingEntity):
    @on(Booked, key=customer)
    async def dispatch(self, order: Booked, ctx: EntityContext[Orders]) -> None:
        ctx.state.numbers.append(order.number)
        await ctx.publish(Dispatched(number=order.number), durable=True)


class Shipper(RecordingAgent):
    @on(Dispatched, durable="shipper", concurrency=8)
    async def ship(self, order: Dispatched, ctx: Context) -> None:
        await self.record("shipper", order.number)


STAGES = {"accounts": Accounts, "packer": Packer, "till": Till, "routes": Routes, "shipper": Shipper}


def new_realm(folder: Path) -> RealmFolder:
    init = ["realm", "init", str(folder / "realm"), "--name", REALM, "--port", str(free_cluster_port())]
    hosts = ["--host", "127.0.0.1", "--cluster", "3"]
    contents = ["--entity", "accounts", "--entity", "routes", "--bucket", "effects"]
    subprocess.run([sys.executable, "-m", "agentbus", *init, *hosts, *contents], check=True, stdout=subprocess.DEVNULL)
    realm = RealmFolder(folder / "realm")
    for name, agents in (("client", ()), ("worker", tuple(STAGES))):
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=name, role="agent", names=agents)
        realm.enroll(pair, wanted, int(time.time()), 86400).save(folder / f"{name}.id")
    return realm


def worker(realm: RealmFolder) -> Node:
    return node_of(realm, "worker", {name: stage() for name, stage in STAGES.items()})


async def take_backups(realm: RealmFolder, count: int, rate: float) -> dict[Path, set[int]]:
    """Return each backup file, with the orders that were acknowledged before its command started."""
    acknowledged: set[int] = set()
    backups: dict[Path, set[int]] = {}

    async def order(node: Node) -> None:
        for number in itertools.count():
            with suppress(AgentBusError):
                await node.publish(Ordered(number=number), durable=True)
                acknowledged.add(number)
            await asyncio.sleep(began_s + number / rate - time.monotonic())

    async with empty_servers(realm), client_with_enroller(realm) as node, worker(realm), asyncio.TaskGroup() as tasks:
        await effects(node)  # This waits until all stages answer.
        began_s = time.monotonic()
        ordering = tasks.create_task(order(node))
        for index in range(count):
            await asyncio.sleep(1.0)
            file = realm.folder.with_name(f"backup-{index + 1}")
            backups[file] = set(acknowledged)
            await command("backup", realm)
            file.with_name("backup").rename(file)
        ordering.cancel()
        elapsed_s = time.monotonic() - began_s
    print(f"{count} backups in {elapsed_s:.0f} s, with {len(acknowledged) / elapsed_s:.0f} orders per second\n")
    return backups


async def effects(node: Node) -> dict[str, Counter[int]]:
    """Return how often each stage has recorded each order."""
    found = {stage: Counter[int]() for stage in STAGES}
    for stage, keys in (("accounts", CUSTOMERS), ("till", 1), ("routes", CUSTOMERS)):
        for key in range(keys):
            found[stage].update((await node.request(Query(number=key), Orders, to=stage, timeout_s=PATIENCE_S)).numbers)
    for key in await (await Bucket.open(node.transport, "effects", realm=REALM)).keys():
        stage, number, _ = key.split(".")
        found[stage][int(number)] += 1
    return found


def lost_effects(found: dict[str, Counter[int]], acknowledged: set[int]) -> int:
    expected = acknowledged.union(*found.values())
    return sum(len(expected - orders.keys()) for orders in found.values())


async def restored_effects(realm: RealmFolder, acknowledged: set[int]) -> dict[str, Counter[int]]:
    async with empty_servers(realm):
        await command("restore", realm)
    async with RealmCluster(realm), client_with_enroller(realm) as node, worker(realm):  # The guide restarts them too.
        deadline_s = time.monotonic() + PATIENCE_S
        found = {stage: Counter[int]() for stage in STAGES}
        while time.monotonic() < deadline_s:
            with suppress(AgentBusError):  # The singleton waits for the restored lease to expire.
                previous = found
                found = await effects(node)
                if found == previous and not lost_effects(found, acknowledged):
                    break
            await asyncio.sleep(QUIET_S)
        return found


async def measure(realm: RealmFolder, count: int, rate: float) -> bool:
    backups = await take_backups(realm, count, rate)
    columns = ["backup", "acknowledged orders", "lost effects", *(f"repeated by {stage}" for stage in STAGES)]
    print(f"| {' | '.join(columns)} |\n{'|---' * len(columns)}|")
    rows: list[list[int]] = []
    for file, acknowledged in backups.items():
        file.replace(file.with_name("backup"))
        found = await restored_effects(realm, acknowledged)
        repeated = [orders.total() - len(orders) for orders in found.values()]
        rows.append([len(acknowledged), lost_effects(found, acknowledged), *repeated])
        print(f"| {len(rows)} | {' | '.join(map(str, rows[-1]))} |", flush=True)
    print(f"| total | {' | '.join(str(sum(column)) for column in zip(*rows, strict=True))} |")
    return all(orders and not lost for orders, lost, *_ in rows)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.backup_chain", description=__doc__)
    parser.add_argument("--backups", type=int, default=20, help="the number of backups")
    parser.add_argument("--rate", type=float, default=30.0, help="orders per second, each of which makes five events")
    arguments = parser.parse_args()
    configure_logs("error")
    with tempfile.TemporaryDirectory(prefix="agentbus-backup-") as folder:
        return 0 if asyncio.run(measure(new_realm(Path(folder)), arguments.backups, arguments.rate)) else 1


if __name__ == "__main__":
    sys.exit(main())
