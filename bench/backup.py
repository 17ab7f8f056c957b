"""Back up a realm of three servers with identities, and restore it on new, empty servers.

`load` takes the backup while events, a singleton, sessions, durable turns and escrow payments are running. Everything
that was acknowledged before the backup began, or after the restore, must take effect, and the escrow audit must pass.

`speed` measures both commands for 100 MB of random values, including the start of Python. For comparison, it copies
the backup file and syncs the copy to disk.

`slow_disk` adds 3 ms to each flush of the servers, and restores 100 MB of events of 500 bytes. It checks that all
messages were flushed, and kills the servers. It then times the other bulk copies of these events. It needs Linux.

The targets are 30 s for the backup, and 120 s for the restore on the slow disk.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import shutil
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from google.protobuf.wrappers_pb2 import StringValue as Text

from agentbus import Agent, AgentBusError, Context, Node, on, on_start, rpc
from agentbus._support._file_operations import sync_path
from agentbus.conversations import Said
from agentbus.conversations.sessions import read_session
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.security.realm._restore_access import operator_connection
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.transports._interface import Inspecting
from agentbus.transports.nats._snapshots import call, until_replicated
from harness.site_network import PatientNode
from harness.slow_disk import SlowDisk
from harness.waiting import poll_until

EVENT_BYTES, FLUSH_S = 500, 0.003
REALM, VALUE_BYTES, PATIENCE_S = "shop", 10_000, 120.0
NODES = {"client": (), "worker": ("packer", "till", "seller", "escrow", "ledger")}


class Packer(Agent):
    """Stores a key for each event. Its short pause leaves a backlog."""

    @on_start
    async def open(self, ctx: Context) -> None:
        self._packed = await Bucket.open(ctx.transport, "packed", realm=REALM)

    @on(Text, durable="packer")
    async def pack(self, order: Text, ctx: Context) -> None:
        await asyncio.sleep(0.02)
        await self._packed.put(order.value, b"")


class Till(CheckpointedAgent):
    """A singleton that lists the events, so that its state changes during the backup."""

    singleton = True

    def __init__(self) -> None:
        self.orders: list[str] = []

    def snapshot(self) -> bytes:
        return json.dumps(self.orders).encode()

    def restore(self, state: bytes) -> None:
        self.orders = json.loads(state)

    @on(Text, durable="till")
    async def book(self, order: Text, ctx: Context) -> None:
        self.orders.append(order.value)


class Seller(Agent):
    """Runs a durable turn that adds to a session and opens an escrow account."""

    @rpc(Text, Text, durable=True)
    async def sell(self, order: Text, ctx: Context) -> AsyncIterator[Text]:
        async def record() -> None:
            async with ctx.session(order.value) as session:
                if not session.said:
                    await session.add(Said(role="user", text=order.value))

        async def open_account() -> None:
            await EscrowClient(ctx).open(order.value, order.value)

        yield Text(value="accepted")
        await ctx.step("record", record)
        await ctx.step("wait", asyncio.sleep, 1.0)
        await ctx.step("open an account", open_account)
        yield Text(value="sold")


class Client:
    """Runs the workloads, and remembers what was acknowledged while `counting` was set."""

    def __init__(self) -> None:
        self.counting = True
        self.acknowledged: dict[str, list[str]] = defaultdict(list)
        self._turn_ids: dict[str, str] = {}
        self._numbers = itertools.count()

    async def repeat(self, kind: str, node: Node, pause_s: float, times: int | None = None) -> None:
        work: Callable[[Node, str], Awaitable[None]] = getattr(self, f"_{kind}")
        for number in itertools.islice(self._numbers, times):
            with suppress(AgentBusError):
                await work(node, name := f"{kind}-{number}")
                if self.counting:
                    self.acknowledged[kind].append(name)
            await asyncio.sleep(pause_s)

    async def _event(self, node: Node, name: str) -> None:
        await node.publish(Text(value=name), durable=True)

    async def _turn(self, node: Node, name: str) -> None:
        async with node.stream(Seller.sell, Text(value=name), to="seller") as reply:
            await anext(reply)
        self._turn_ids[name] = reply.id

    async def _payment(self, node: Node, name: str) -> None:
        await EscrowClient(node).hold(f"hold-{name}", "buyer", "shop", 2, for_s=3600)
        await EscrowClient(node).settle(name, f"hold-{name}", 1)

    async def is_finished(self, node: Node, turn: str) -> bool:
        with suppress(AgentBusError, TimeoutError):
            async with asyncio.timeout(PATIENCE_S), node.follow(self._turn_ids[turn], Text) as reply:
                return [chunk.value async for chunk in reply] == ["accepted", "sold"]
        return False


def new_realm(folder: Path) -> RealmFolder:
    buckets = {"checkpoints": ("{agent}.>", "padding.*"), "packed": (">",)}
    now_s, layout = int(time.time()), Layout(realm=REALM, buckets=buckets, escrows=("escrow",))
    realm = create(folder / "realm", layout, now_s=now_s, servers=3, ports=free_ports(6))
    for name, agents in NODES.items():
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=name, role="agent", names=agents)
        realm.enroll(pair, wanted, now_s, 86400).save(folder / f"{name}.id")
    return realm


def node_of(realm: RealmFolder, name: str, agents: Mapping[str, Agent] | None = None) -> Node:
    return PatientNode(identity=Identity.load(realm.folder.parent / f"{name}.id"), agents=agents or {})


def worker(realm: RealmFolder, till: Till) -> Node:
    agents = {"packer": Packer(), "till": till, "seller": Seller(), "ledger": EscrowLedger(issuer="client")}
    return node_of(realm, "worker", agents)


@asynccontextmanager
async def client_with_enroller(realm: RealmFolder) -> AsyncGenerator[Node]:
    identity = Identity.load(realm.enroller / "enroller.id")
    async with (
        PatientNode(identity=identity, agents={"enroller": Enroller(realm.enroller)}),
        node_of(realm, "client") as node,
    ):
        yield node


async def command(name: str, realm: RealmFolder) -> float:
    """Run ``agentbus backup`` or ``agentbus restore``, and return its duration."""
    words = (name, str(realm.folder.parent / "backup"), "--realm-dir", str(realm.folder))
    began_s, pipe = time.perf_counter(), asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, "-m", "agentbus", *words, stdout=pipe, stderr=pipe)
    _, errors = await process.communicate()
    if process.returncode:
        raise RuntimeError(f"agentbus {name} failed: {errors.decode()}")
    return time.perf_counter() - began_s


def empty_servers(realm: RealmFolder) -> RealmCluster:
    for number, data in itertools.product((1, 2, 3), ("jetstream", "jwt")):
        shutil.rmtree(realm.server(number) / data, ignore_errors=True)
    return RealmCluster(realm)


async def pad(node: Node, megabytes: int) -> Bucket:
    """Store random values in the bucket of the checkpoints."""
    bucket = await Bucket.open(node.transport, "checkpoints", realm=REALM)
    for first in range(0, megabytes * 1_000_000 // VALUE_BYTES, 50):
        await asyncio.gather(*(bucket.put(f"padding.{first + each}", os.urandom(VALUE_BYTES)) for each in range(50)))
    return bucket


async def load(realm: RealmFolder, seconds: float) -> bool:
    client, pauses_s = Client(), {"event": 0.01, "turn": 0.2, "payment": 0.05}
    async with empty_servers(realm), client_with_enroller(realm) as node, worker(realm, Till()):
        await pad(node, 20)  # Keys are overwritten while the server reads these values.
        for account in ("buyer", "shop"):
            await EscrowClient(node).open(f"open-{account}", account)
        await EscrowClient(node).transfer("funds", "client", "buyer", 1_000_000)
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(client.repeat(kind, node, pause_s)) for kind, pause_s in pauses_s.items()]
            await asyncio.sleep(seconds)
            client.counting = False
            await command("backup", realm)
            for task in running:
                task.cancel()
    before = {kind: len(names) for kind, names in client.acknowledged.items()}
    async with empty_servers(realm):
        await command("restore", realm)
    async with RealmCluster(realm):  # The guide restarts the servers too.
        client.counting, till = True, Till()
        async with client_with_enroller(realm) as node:
            await client.repeat("event", node, 0.0, 500)  # They wait for the singleton.
            async with worker(realm, till):
                await client.repeat("turn", node, 0.0, 10)
                await client.repeat("payment", node, 0.0, 10)
                return await report(node, client, till, before)


async def report(node: Node, client: Client, till: Till, before: dict[str, int]) -> bool:
    events, turns = client.acknowledged["event"], client.acknowledged["turn"]
    finished = await asyncio.gather(*(client.is_finished(node, turn) for turn in turns))
    bucket = await Bucket.open(node.transport, "packed", realm=REALM)
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            await poll_until(lambda: {*events} <= {*till.orders}, PATIENCE_S)
            while not {*events} <= {*await bucket.keys()}:  # noqa: ASYNC110
                await asyncio.sleep(1.0)
    books = await audit(node.transport, realm=REALM)
    sessions = {turn: await read_session(node.transport, REALM, "seller", turn) for turn in turns}
    effects = {
        "events in a bucket": ("event", {*await bucket.keys()}),
        "events in the singleton's state": ("event", {*till.orders}),
        "durable turns finished": ("turn", {*itertools.compress(turns, finished)}),
        "sessions of the turns": ("turn", {turn for turn, history in sessions.items() if history}),
        "escrow transactions of the turns": ("turn", books.transactions),
        "escrow payments": ("payment", books.transactions),
    }
    print("| effect | acknowledged before the backup | after the restore | missing |\n|---|---|---|---|")
    missing = 0
    for title, (kind, found) in effects.items():
        names = client.acknowledged[kind]
        missing += (absent := len({*names} - found))
        print(f"| {title} | {before[kind]} | {len(names) - before[kind]} | {absent} |")
    twice = len(till.orders) - len({*till.orders})
    print(f"\nThe singleton counted {twice} events twice.")
    print(f"The escrow audit found {books.found} problems in {len(books.transactions)} transactions.\n")
    return not (missing or twice or books.found)


def time_of_a_copy(file: Path) -> float:
    began_s = time.perf_counter()
    sync_path(shutil.copyfile(file, file.with_name("copy")))
    return time.perf_counter() - began_s


async def speed(realm: RealmFolder, megabytes: int) -> bool:
    async with empty_servers(realm), client_with_enroller(realm) as node:
        stored = len(await (await pad(node, megabytes)).keys())
        backup_s = await command("backup", realm)
    copy_s = time_of_a_copy(file := realm.folder.parent / "backup")
    async with empty_servers(realm):
        restore_s = await command("restore", realm)
        files = [(realm.server(number) / "jetstream").rglob("*.blk") for number in (1, 2, 3)]
        smallest = min(sum(block.stat().st_size for block in blocks) for blocks in files)
    async with RealmCluster(realm), node_of(realm, "client") as node:  # All servers were killed, and start again.
        assert isinstance(node.transport, Inspecting)
        restored = (await node.transport.stream_state(f"KV_{REALM}_checkpoints", timeout_s=PATIENCE_S)).messages
    print(f"| {file.stat().st_size / 1e6:.0f} MB | seconds |\n|---|---|")
    print(f"| agentbus backup | {backup_s:.1f} |\n| agentbus restore | {restore_s:.1f} |\n| file copy | {copy_s:.2f} |")
    print(f"\n{restored} of {stored} values were restored. Each server had at least {smallest / 1e6:.0f} MB at once.")
    return restored == stored and smallest >= stored * VALUE_BYTES


async def slow_disk(realm: RealmFolder, megabytes: int) -> bool:
    events, subject = megabytes * 1_000_000 // EVENT_BYTES, f"{REALM}.log.padding"
    async with empty_servers(realm), client_with_enroller(realm) as node:
        await node.streams.ensure()
        for first in range(0, events, 1000):
            for _ in range(999):  # One acknowledgement for each thousand is much quicker.
                node.transport.send(subject, os.urandom(EVENT_BYTES))
            await node.transport.store(subject, os.urandom(EVENT_BYTES), message_id=str(first))
        await command("backup", realm)
    disk = SlowDisk(FLUSH_S)
    return await asyncio.to_thread(disk.run, bulk_copies(realm, disk, events))


async def bulk_copies(realm: RealmFolder, disk: SlowDisk, events: int) -> bool:
    log = f"agentbus_{REALM}_log"
    print(f"| {events} events, {FLUSH_S * 1000:g} ms for each flush | seconds |\n|---|---|")
    print(f"| file copy | {time_of_a_copy(realm.folder.parent / 'backup'):.2f} |")
    async with empty_servers(realm):
        print(f"| agentbus restore | {await command('restore', realm):.1f} |", flush=True)
        streams = {path.parents[1].name for path in disk.unflushed(realm.server().parent)}
        # The restore ends with ordinary writes to the register, which the servers flush in its Raft log instead.
        unflushed = sorted(streams - {f"agentbus_{REALM}_register"})
    shutil.rmtree(realm.server(3) / "jetstream")
    began_s = time.perf_counter()
    async with RealmCluster(realm), operator_connection(realm) as transport:
        await until_replicated(transport, log)
        print(f"| restart with one empty server | {time.perf_counter() - began_s:.1f} |", flush=True)
        config = (await call(transport, f"STREAM.INFO.{log}"))["config"]
        await call(transport, f"STREAM.UPDATE.{log}", config | {"num_replicas": 1})
        async with asyncio.timeout(PATIENCE_S):
            while {"replicas", "desired"} & (await call(transport, f"STREAM.INFO.{log}"))["cluster"].keys():  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        began_s = time.perf_counter()
        await call(transport, f"STREAM.UPDATE.{log}", config)
        await until_replicated(transport, log)
        print(f"| from one replica to three | {time.perf_counter() - began_s:.1f} |")
        found = (await transport.stream_state(log)).messages
    print(f"\n{found} of {events} events remain. The restore left these streams unflushed: {unflushed}")
    return found == events and not unflushed


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.backup", description=__doc__)
    parser.add_argument("--only", choices=("load", "speed", "slow_disk"), help="run only this part")
    parser.add_argument("--seconds", type=float, default=10.0, help="the duration of the load before the backup")
    parser.add_argument("--megabytes", type=int, default=100, help="the amount of data whose transfer is timed")
    arguments = parser.parse_args()
    configure_logs("error")
    passed = True
    for part, amount in ((load, arguments.seconds), (speed, arguments.megabytes), (slow_disk, arguments.megabytes)):
        if arguments.only in (None, part.__name__):
            with tempfile.TemporaryDirectory(prefix="agentbus-backup-") as folder:
                passed &= asyncio.run(part(new_realm(Path(folder)), amount))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
