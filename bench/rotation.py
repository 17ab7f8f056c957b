"""Key rotation under load, and the time until every node refuses a revoked or cut key.

Run ``python -m bench.rotation``. It takes a few minutes. The realm has three machines and a site, which are real
nats-servers on loopback. The enrollers and the nodes share one process, and the operator's commands are subprocesses.

A node at the hub and a node at the site each publish up to 20 durable events a second, and send as many requests to
each other. Each rotation follows the manual: ``realm rotate``, copy the machine files one at a time, and repeat
``doctor`` until no node is behind. A new node joins with a token as soon as the files are applied, alternately at the
hub and at the site. Its time runs from the start of its enrolment until both nodes have answered it.

For the second figure, a member forwards events that another key has signed, so the servers cannot stop them. The time
runs from the start of the command until a node on each of the four servers has refused such an event.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import os
import sys
import tempfile
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack, redirect_stdout, suppress
from functools import partial
from itertools import count
from pathlib import Path
from time import monotonic, time

from agentbus import Agent, AgentBusError, Context, Message, Node, on, rpc
from agentbus._concurrency._tasks import background
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Credentials, Identity
from agentbus.security._token_enrolment import enroll_by_token
from agentbus.security.realm import RealmFolder
from harness.machine_fleet import Fleet, eventually
from harness.site_network import HOST, PatientNode, SiteNetwork
from harness.waiting import poll_until

PLACES = ("hub", "north")
PAUSE_S = 0.05
REQUIRED_S = 10.0


class Order(Message, package="bench.rotation"):
    number: int


class Forwarded(Message, package="bench.rotation"):
    pass


class Shop(Agent):
    def __init__(self) -> None:
        self.shipped: set[int] = set()

    @rpc(Order, Order)
    async def quote(self, order: Order, ctx: Context) -> Order:
        return order

    @on(Order, durable="shop")
    async def ship(self, order: Order, ctx: Context) -> None:
        self.shipped.add(order.number)


class Listener(Agent):
    def __init__(self) -> None:
        self.senders: set[str] = set()

    @on(Forwarded)
    async def receive(self, event: Forwarded, ctx: Context) -> None:
        self.senders.add(ctx.sender)


class Deployment(SiteNetwork):
    """A site whose hub consists of three machines."""

    def __init__(self, folder: Path) -> None:
        self.fleet = Fleet(folder, servers=3)
        super().__init__(self.fleet.realm.folder, secure=True, realm="plant")
        self._token = self.fleet.token()

    async def _start_hub(self) -> None:
        await self.command("site", "init", self.folder, "--hub", f"{HOST}:{self.leaf_port}")
        await self.add("north")
        await self._stack.enter_async_context(self.fleet)
        await self.fleet.start()
        await self.fleet.share()

    async def add(self, site: str, *options: object) -> None:
        if site not in self.uplinks:
            await super().add(site, *options)

    def url(self, place: str) -> str:
        return self.fleet.realm.public.url if place == "hub" else super().url(place)

    async def run(self, *arguments: object) -> str:
        """Run an operator's command, and return its output."""
        command, pipe = (sys.executable, "-m", "agentbus", *map(str, arguments)), asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
        output, errors = await process.communicate()
        if process.returncode and not (arguments[0] == "doctor" and process.returncode == 1):
            raise RuntimeError(errors.decode())
        self.fleet.realm = RealmFolder(self.folder)
        return output.decode()

    async def join(self, url: str, node: str, *agents: str) -> Identity:
        path = self.fleet.folder / f"{node}.id"
        await enroll_by_token(self._token, path, agents, url)
        return Identity.load(path)

    async def rotate(self) -> None:
        await self.run("realm", "rotate", self.folder, "agent")
        key = (self.folder / "enroller/roles/agent.nk").read_text()
        for number in self.fleet.realm.state.server_urls:
            self.fleet.copy_file(number)
            unpacked = self.fleet.data(number) / "machine/enroller/roles/agent.nk"
            await poll_until(lambda path=unpacked: path.read_text() == key)

    async def nobody_is_behind(self) -> bool:
        return "These nodes are behind" not in await self.run("doctor", self.folder)


class Load:
    """Sends requests and durable events, and records the results."""

    def __init__(self) -> None:
        self.stored: set[int] = set()
        self.answered = self.failed = 0
        self.longest_s = 0.0
        self._numbers = count(1)

    async def publish(self, node: Node) -> None:
        number = next(self._numbers)
        await eventually(lambda: node.publish(Order(number=number), durable=True))
        self.stored.add(number)

    async def request(self, node: Node, place: str) -> None:
        """Repeat a request until it is answered."""
        began_s = monotonic()
        while True:
            try:
                await node.request(Order(number=0), Order, to=f"shop-{place}", timeout_s=2.0)
            except AgentBusError:
                self.failed += 1
                await asyncio.sleep(PAUSE_S)
            else:
                self.answered += 1
                return
            finally:
                self.longest_s = max(self.longest_s, monotonic() - began_s)


async def repeat(action: Callable[[], Awaitable[object]]) -> None:
    while True:
        await action()
        await asyncio.sleep(PAUSE_S)


async def rotate_and_join(realm: Deployment, load: Load, nodes: AsyncExitStack, number: int) -> float:
    """Return the seconds until the new node has received its replies."""
    await realm.rotate()
    began_s, url = monotonic(), realm.url(PLACES[number % 2])
    node = await nodes.enter_async_context(PatientNode(url, identity=await realm.join(url, f"new-{number}")))
    async with asyncio.timeout(120):
        await asyncio.gather(*(load.request(node, place) for place in PLACES))
    joined_s = monotonic() - began_s
    await load.publish(node)
    await poll_until(realm.nobody_is_behind)
    print(f"rotation {number + 1}: the new node was answered after {joined_s:.1f} s", file=sys.stderr)
    return joined_s


async def time_refusal(
    signer: Credentials,
    courier: Node,
    listeners: dict[Identity, Listener],
    withdraw: Callable[[], Coroutine[None, None, object]],
) -> tuple[float, float]:
    """Return the Unix times of the command's start, and of the last listener's first refusal."""

    def forward(subject: str, body: bytes, reply: str, headers: object) -> None:
        courier.transport.send(subject, body)

    name = signer.enrolled.node
    async with Node("memory://", realm="plant", name=name, guard=Identity(signer).guard) as outside:
        outside.transport.subscribe("plant.ev.>", forward)
        async with background(repeat(partial(outside.publish, Forwarded())), "forwarded events"):
            await poll_until(lambda: all(name in each.senders for each in listeners.values()))
            before = {each: each.guard.counters.strangers for each in listeners}
            began_s = time()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(withdraw())
                await poll_until(lambda: all(each.guard.counters.strangers > before[each] for each in listeners))
                return began_s, time()


async def refusals(realm: Deployment, courier: Node, nodes: AsyncExitStack) -> dict[str, float]:
    """Return the longest of three times for a revocation, and for a cut."""
    listeners: dict[Identity, Listener] = {}
    for number, url in enumerate((*realm.fleet.realm.public.urls, realm.url("north"))):
        identity = await realm.join(url, f"listening-{number}", "listener")
        listeners[identity] = Listener()
        await nodes.enter_async_context(PatientNode(url, identity=identity, agents=[listeners[identity]]))
    longest = {"revoked": 0.0, "cut": 0.0}
    for number, kind in enumerate([*longest] * 3):
        signer = realm.fleet.by_hand(f"signer-{number}", "approver")
        revoke = ("identity", "revoke", signer.enrolled.node, "--realm-dir", realm.folder)
        command = revoke if kind == "revoked" else ("realm", "rotate", realm.folder, "approver", "--cut")
        began_s, refused_s = await time_refusal(signer, courier, listeners, partial(realm.run, *command))
        total_s, spread_s = refused_s - began_s, refused_s - (realm.folder / "enroller/account.jwt").stat().st_mtime
        print(f"{kind}: refused after {total_s:.1f} s, {spread_s:.1f} s after the change was signed", file=sys.stderr)
        longest[kind] = max(longest[kind], total_s)
    return longest


async def measure(folder: Path, rotations: int) -> list[tuple[str, str, bool]]:
    load, shops, hosts = Load(), {place: Shop() for place in PLACES}, list[Node]()
    async with Deployment(folder) as realm, AsyncExitStack() as nodes:
        for place, shop in shops.items():
            identity = await realm.join(realm.url(place), f"host-{place}", f"shop-{place}")
            host = PatientNode(realm.url(place), identity=identity, agents={f"shop-{place}": shop})
            hosts.append(await nodes.enter_async_context(host))
        async with AsyncExitStack() as traffic:
            for host, other in zip(hosts, reversed(PLACES), strict=True):
                for action in (partial(load.publish, host), partial(load.request, host, other)):
                    await traffic.enter_async_context(background(repeat(action), "load"))
            joined_s = max(
                [await rotate_and_join(realm, load, nodes, number) for number in range(rotations)], default=0.0
            )
            refused_s = await refusals(realm, hosts[0], nodes)
        with suppress(TimeoutError):
            await poll_until(lambda: all(load.stored <= shop.shipped for shop in shops.values()))
        lost, dead = sum(len(load.stored - shop.shipped) for shop in shops.values()), 0
        for place in PLACES:
            async with PatientNode(realm.url(place), identity=realm.identity("desk", role="operator")) as desk:
                dead += len(await desk.dead_letters.ls())
    times = {
        "slowest new node, until it is answered": joined_s,
        f"slowest of {load.answered:,} requests, with {load.failed} retries in total": load.longest_s,
        **{f"until every node refuses a {kind} key": seconds for kind, seconds in refused_s.items()},
    }
    return [
        (f"{len(load.stored):,} events in {rotations} rotations", f"{lost} lost, {dead} dead letters", not lost + dead),
        *((name, f"{seconds:.1f} s", seconds <= REQUIRED_S) for name, seconds in times.items()),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rotations", type=int, default=10)
    rotations = parser.parse_args().rotations
    configure_logs("error")
    for name in ("AGENTBUS_URL", "AGENTBUS_IDENTITY", "AGENTBUS_JOIN"):
        os.environ.pop(name, None)
    with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()):
        os.environ["AGENTBUS_HOME"] = f"{folder}/home"
        rows = asyncio.run(measure(Path(folder), rotations))
    print("| measurement | result | |\n|---|---|---|")
    for name, result, met in rows:
        print(f"| {name} | {result} | {'met' if met else 'MISSED'} |")
    return 0 if all(met for *_, met in rows) else 1


if __name__ == "__main__":
    sys.exit(main())
