"""Compare the throughput of agentbus and nats-py on three servers with identities, from ``agentbus realm init``.

Each system has a sender on the first server and a receiver on the second. The systems alternate after one warm-up
round. A round ends when every call has returned and every message has been handled. nats-py uses the same TLS
connections, replication and flushing, but no signatures. It has no jobs, singletons or entities, so the baselines for
these workloads are plain requests and a plain durable consumer. The exit status is 1 if a run fails.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

import psutil
from rich.console import Console
from rich.table import Table

from agentbus import Node
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Identity, KeyPair
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports

from .._harness import machine, table
from .._harness.checkout import extract
from .._harness.frame import Comparison, Figure, Ground, Measures, Outcome, Side, measure
from .._harness.processes import ROOT, Child, child
from .agents import bidder_names

OURS = "agentbus"
PLAIN = "nats-py"
CHOSEN = "release"
"""The side that runs the commit of ``--release``."""
PARTIES = ("sender", "receiver", "servers")


@dataclass(frozen=True)
class Workload:
    """`reference` is the baseline workload for nats-py."""

    kind: str
    reference: str
    width: int
    count: int


WORKLOADS = {
    "one-request": Workload("requests", "requests", 1, 1000),
    "requests": Workload("requests", "requests", 64, 12_800),
    "live": Workload("live", "live", 1, 50_000),
    "durable": Workload("durable", "durable", 64, 5000),
    "jobs": Workload("jobs", "requests", 64, 2000),
    "singleton": Workload("singleton", "durable", 64, 5000),
    "entities": Workload("entities", "durable", 64, 5000),
}


def identity_file(realm: RealmFolder, side: str, node: str, agents: Sequence[str]) -> str:
    pair, file = KeyPair.create(), realm.folder.parent / f"{node}.id"
    wanted = Wanted(key=pair.key, node=node, role="agent", names=tuple(agents))
    credentials = realm.enroll(pair, wanted, int(time.time()), 86400)
    credentials.save(file)
    if side == CHOSEN:  # A compared revision may share signatures only if its identity file says so.
        stored = json.loads(file.read_text())
        file.write_text(json.dumps({**stored, "realm": {**stored["realm"], "batch_signatures": True}}))
    return str(file)


@asynccontextmanager
async def running_side(realm: RealmFolder, title: str, side: str, ground: Ground) -> AsyncGenerator[Side]:
    workload, name = WORKLOADS[title], f"{title}-{side}"
    module, kind = ("plain", workload.reference) if side == PLAIN else ("agents", workload.kind)
    packages = realm.folder.parent / CHOSEN if side == CHOSEN else ROOT
    agents = bidder_names(name) if kind == "jobs" else [name]
    receiving = {"url": realm.public.urls[1], "identity": identity_file(realm, side, f"to-{name}", agents)}
    sending = {"url": realm.public.urls[0], "identity": identity_file(realm, side, f"from-{name}", ())}
    async with AsyncExitStack() as stack:

        async def start(function: str, **options: object) -> Child:
            target, options = f"{__package__}.{module}:{function}", {"kind": kind, "name": name, **options}
            process = await stack.enter_async_context(child(target, options, deadline_s=900, packages=packages))
            stack.callback(process.tell, count=0)
            await process.expect("ready")
            return process

        receiver, sender = await start("receive", **receiving), await start("send", width=workload.width, **sending)
        run = partial(run_round, sender, receiver, workload)
        await run(ground)
        yield Side(side, run)


async def run_round(sender: Child, receiver: Child, workload: Workload, ground: Ground) -> Measures:
    servers = [each for each in psutil.Process().children(recursive=True) if each.name() == "nats-server"]
    groups = ([psutil.Process(sender.pid)], [psutil.Process(receiver.pid)], servers)

    def cpu_s() -> list[float]:
        return [sum(each.cpu_times().user + each.cpu_times().system for each in group) for group in groups]

    count = ground.count(workload.count, 128)
    receiver.tell(count=count)
    await receiver.expect("waiting")
    before_s, began_s = cpu_s(), time.perf_counter()
    sender.tell(count=count)
    await sender.expect("sent")
    await receiver.expect("handled")
    rate = count / (time.perf_counter() - began_s)
    await asyncio.sleep(0.2)  # The last acknowledgements must count for this side, and not slow down the next.
    used_us = (1e6 * (after - before) / count for before, after in zip(before_s, cpu_s(), strict=True))
    return {"rate": rate, **dict(zip(PARTIES, used_us, strict=True))}


async def compare(realm: RealmFolder, title: str, ground: Ground, asked: argparse.Namespace) -> Outcome:
    other = CHOSEN if asked.release else PLAIN
    comparison = Comparison(title=other, measure="rate", unit="messages/s", ours=OURS, theirs=other)
    async with AsyncExitStack() as stack:
        sides = [await stack.enter_async_context(running_side(realm, title, each, ground)) for each in (OURS, other)]
        figure = Figure(name=title, title=title, method="", sides=tuple(sides), comparisons=(comparison,))
        return await measure(figure, ground, 1 if asked.quick else asked.rounds, partial(print, file=sys.stderr))


async def compare_all(folder: Path, asked: argparse.Namespace) -> list[Outcome]:
    # This is the call that `agentbus realm init --cluster 3` makes, but with free ports.
    sides = (OURS, CHOSEN) if asked.release else (OURS,)
    layout = Layout(realm="default", entities=tuple(f"entities-{side}" for side in sides))
    realm = create(folder / "realm", layout, now_s=int(time.time()), servers=3, ports=free_ports(6))
    enroller = Identity.load(realm.enroller / "enroller.id")
    async with RealmCluster(realm) as cluster, Node(identity=enroller, agents=[Enroller(realm.enroller)]):
        ground = Ground(cluster.url, asked.quick, machine.python_with)
        return [await compare(realm, title, ground, asked) for title in asked.only]


def cpu_table(outcomes: Sequence[Outcome]) -> Table:
    times = Table("work", "side", *PARTIES, title="CPU time for one message, in microseconds", title_justify="left")
    for outcome in outcomes:
        for side, runs in outcome.runs.items():
            if runs:
                times.add_row(outcome.figure.name, side, *(f"{median(r[each] for r in runs):.0f}" for each in PARTIES))
    return times


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.production", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="the workloads to run")
    parser.add_argument("--release", metavar="VERSION", help="compare with this version in place of nats-py")
    parser.add_argument("--rounds", type=int, default=7, help="the number of rounds (default: 7)")
    parser.add_argument("--quick", action="store_true", help="smoke test with one short round")
    asked, about = parser.parse_args(argv), machine.description()
    configure_logs("warning")
    with tempfile.TemporaryDirectory() as folder:
        if asked.release:
            Path(folder, CHOSEN).mkdir()
            extract(asked.release, Path(folder, CHOSEN))
        outcomes = asyncio.run(compare_all(Path(folder), asked))
    console = Console(width=None if sys.stdout.isatty() else 200)
    table.show(console, outcomes, about, machine.busy(about) or asked.quick)
    console.print(cpu_table(outcomes))
    return int(any(outcome.problems for outcome in outcomes))


if __name__ == "__main__":
    sys.exit(main())
