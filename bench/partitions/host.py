"""The process of one host: a node with the agents and the workloads, which follows the runner's commands.

The runner starts it as ``python -m bench.partitions.host FOLDER HOST``. Nothing here sets a number of replicas.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
import tempfile
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import StringValue as Text

from agentbus import Agent, Node
from agentbus.healing import Healer, HealingConfig
from agentbus.ledger import Ed25519, InBucket, Key, Kind, Ledger, Reader, Record, download, read_record, verify
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.membership import Membership, lan
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Identity
from agentbus.sharding import collect
from agentbus.storage import Bucket
from agentbus.storage.leases import Holder, Leases
from harness.site_network import PatientNode

from .agents import Counter, Courier, Desk, Tally, Till, Writer
from .commands import commands
from .entities import Diaries, Diary, Note, Relays
from .history import FUNDS, HOSTS, VICTIM, Recorder
from .network import SERVERS
from .servers import AUDIT_BUCKET, BUCKET_BYTES, REALM, SHARED_BUCKET, server_url
from .workloads import SHARDED_JOB, Facts, Workloads, account_of

FAKE_CONFIRMED_READS = "--fake-confirmed-reads"
_POLLS = 30
"""How often to check, every two seconds, whether the sharded job, the entities or the audit log have caught up."""


class Host:
    """The commands are `start`, `fund`, `work`, `stand_back`, `claim`, `contend`, `rest`, `report` and `succeed`."""

    def __init__(self, folder: Path, name: str, tasks: asyncio.TaskGroup, *, fake_confirmed_reads: bool) -> None:
        self.recorder = Recorder(folder, name)
        self.stack = AsyncExitStack()
        self._folder, self._name, self._tasks = folder, name, tasks
        self._fake_confirmed_reads = fake_confirmed_reads
        self._running: dict[str, asyncio.Task[None]] = {}
        self._desk = Desk(self.recorder)
        self._signer = Ed25519(f"example.org/{name}")
        self._log = Ledger(self._log_store(), self._signer, witnesses={}, hear=False)
        self._node = self._new_node(self._agents())

    async def start(self) -> None:
        """Start the node and open this host's account."""
        await self.stack.enter_async_context(self._node)
        bucket = await Bucket.open(self._node.transport, SHARED_BUCKET, realm=REALM, max_bytes=BUCKET_BYTES)
        leases = await self.stack.enter_async_context(Leases(bucket, Holder(name=self._name, epoch=1)))
        self._lease, self._escrow = leases.lease("lease"), EscrowClient(self._node)
        self._workloads = Workloads(
            self._node, bucket, self._lease, self._log, self.recorder, fake_confirmed_reads=self._fake_confirmed_reads
        )
        account = account_of(self._name)
        await self._workloads.insist("setup", f"open-{account}", partial(self._escrow.open, account=account))

    async def fund(self) -> None:
        """Issue the money of all accounts. Only host 1 is the issuer."""
        for account in map(account_of, HOSTS):
            transfer = partial(self._escrow.transfer, payer=VICTIM, payee=account, amount=FUNDS)
            await self._workloads.insist("setup", f"fund-{account}", transfer)

    async def work(self) -> None:
        self._spawn("watch", self._workloads.watch())
        self._spawn("workloads", self._workloads.run())

    async def stand_back(self) -> None:
        """Leave the lease, the key ``long``, the singleton and the writing of the escrow ledger to host 1."""
        self._lease.leave()
        self.cancel("long key")
        await self._node.remove("till")
        await self._node.remove(f"ledger-{self._name}")

    async def claim(self) -> None:
        """Try to get the lease and the key ``long``."""
        self._lease.want()
        self._desk.release()
        self._spawn("long key", self._workloads.contend_for_long_key())

    async def contend(self) -> None:
        """Undo `stand_back`."""
        await self._node.add(EscrowLedger(issuer=VICTIM), name=f"ledger-{self._name}")
        await self._node.add(Till(self.recorder), name="till")
        await self.claim()

    async def rest(self) -> None:
        """End the workloads, after the calls that have begun."""
        self._workloads.stop()
        self.cancel("long key")
        await self._running["workloads"]

    async def report(self) -> None:
        """Record the final state of each workload that stores data."""
        for kind, call in (
            ("confirmed read", self._workloads.confirmed_read),
            ("books", self._books),
            ("results", self._results),
            ("till", self._till),
            ("diary", self._diary),
            ("log", self._verified_log),
        ):
            for _ in range(3):
                if await self._workloads.attempt(kind, "final", call):
                    break

    async def succeed(self) -> None:
        """Stop the node, and record the count with which a successor of its counter starts."""
        self.cancel("watch")
        self._desk.release()
        await self.stack.aclose()
        successor = Counter(self.recorder)
        async with self._new_node({f"counter-{self._name}": successor}):
            self.recorder.note("successor", restored=successor.restored)

    def cancel(self, *names: str) -> None:
        """Cancel the named background tasks, or all of them."""
        for name in names or [*self._running]:
            if task := self._running.pop(name, None):
                task.cancel()

    def _spawn(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        self.cancel(name)
        self._running[name] = self._tasks.create_task(work, name=name)

    def _new_node(self, agents: dict[str, Agent]) -> Node:
        """Return a node that knows all three servers."""
        identity = self._folder / f"{self._name}.id"
        if identity.exists():
            return PatientNode(identity=Identity.load(identity), agents=agents)
        url = ",".join(server_url(place, identities=False) for place in SERVERS)
        return PatientNode(url, realm=REALM, name=self._name, agents=agents)

    def _agents(self) -> dict[str, Agent]:
        healer = Healer(
            config=HealingConfig.lan(faulty=1),
            on_restart=lambda agent, why: self.recorder.note("restart", agent=agent, why=why),
            on_rehost=lambda agent, node, why: self.recorder.note("rehost", agent=agent, node=node, why=why),
        )
        return {
            "membership": Membership(lan()),
            "healer": healer,
            "desk": self._desk,
            "writer": Writer(self.recorder),
            "till": Till(self.recorder),
            "relays": Relays(),
            "diaries": Diaries(),
            f"courier-{self._name}": Courier(self.recorder),
            f"tally-{self._name}": Tally(SHARDED_JOB),
            f"ledger-{self._name}": EscrowLedger(issuer=VICTIM),
            f"counter-{self._name}": Counter(self.recorder),
            f"audit-{self._name}": self._log,
        }

    def _log_store(self) -> InBucket:
        return InBucket(AUDIT_BUCKET, under=f"audit-{self._name}", max_bytes=BUCKET_BYTES)

    async def _books(self, _: str) -> Facts:
        found = await audit(self._node.transport, realm=REALM)
        balances = {host: await self._escrow.balance(account_of(host)) for host in HOSTS}
        return {"problems": found.problems, "balances": balances}

    async def _results(self, _: str) -> Facts:
        outcome = await collect(self._node.transport, SHARDED_JOB, realm=REALM)
        for _attempt in range(_POLLS):
            if outcome.complete:
                break
            await asyncio.sleep(2)
            outcome = await collect(self._node.transport, SHARDED_JOB, realm=REALM)
        return {"complete": outcome.complete, "results": [result.decode() for result in outcome.results()]}

    async def _till(self, _: str) -> Facts:
        return {"events": (await self._node.request(Empty(), Text, to="till")).value.split()}

    async def _diary(self, _: str) -> Facts:
        polls = itertools.count(1)
        while True:
            diary = await self._node.request(Note(value=self._name), Diary, to="diaries")
            if {*diary.events} <= {*diary.relayed} or next(polls) == _POLLS:
                notes = [note for note in diary.notes if note != self._name]
                return {"events": [*diary.events], "relayed": [*diary.relayed], "notes": notes}
            await asyncio.sleep(2)

    async def _verified_log(self, _: str) -> Facts:
        """Download the audit log as an auditor would, once a checkpoint covers its last record."""
        last = await self._log.append(Record(at_us=0, kind=Kind.DECIDED, agent="desk", type="bench.end"))
        store = self._log_store()
        await store.open(self._node.transport, REALM)
        polls = itertools.count(1)
        while True:
            await asyncio.sleep(2)
            copy = Path(tempfile.mkdtemp(prefix=f"audit-{self._name}-", dir=self._folder))
            checkpoint = await download(store, copy)
            if checkpoint.size > (last or 0) or next(polls) == _POLLS:
                break
        report = verify(copy, [Key.of(self._signer)])
        subjects = [read_record(entry).subject for _index, entry in Reader(copy, checkpoint.size).records()]
        return {"problems": [finding.text for finding in report.findings], "subjects": subjects}


async def main(folder: Path, name: str, *, fake_confirmed_reads: bool) -> None:
    async with asyncio.TaskGroup() as tasks:
        host = Host(folder, name, tasks, fake_confirmed_reads=fake_confirmed_reads)
        async with host.stack:
            async for command in commands(host.recorder):
                await getattr(host, command)()
            host.cancel()


if __name__ == "__main__":
    configure_logs("info", json=True)
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2], fake_confirmed_reads=FAKE_CONFIRMED_READS in sys.argv))
