"""Measure how three servers on loopback add, lose and rebuild replicas, and what ``sync_interval: always`` costs.

Each run fills a stream with one replica, and keeps one writer busy with durable events. It raises the stream with
``agentbus cluster --replicas 3``, kills the stream's leader and deletes its disk, and starts that server again. Finally
it reads the stream from the rebuilt server, and looks for every acknowledged event.

For the cost of syncing, two clusters run side by side and take turns in short rounds. Their stores are in the temporary
folder, so set ``TMPDIR`` to measure another disk.

The targets for a stream of 50 MB are 30 s to add the replicas, 15 s for the pause of writes after the leader's loss,
and 30 s for an empty server to copy the stream.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import shutil
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import pairwise
from pathlib import Path
from statistics import median
from time import perf_counter

from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Node, StreamLimits
from agentbus._inspection._queries import CommandConnection
from agentbus.cli._broker_connection import linked
from agentbus.errors import StorageFailed
from agentbus.testing import Cluster
from agentbus.transports.nats._api_calls import call_jetstream
from bench._harness import machine

REALM, LOG = "replicas", "agentbus_replicas_log"
FILLER = BytesValue(value=bytes(10_000))
TARGETS_S = {"raise to three replicas": 30, "write pause after losing the leader": 15, "an empty server copies": 30}


async def rate_of(write: Callable[[int], Awaitable[object]], writers: int, seconds: float) -> float:
    """Return the acknowledged writes per second."""
    began_s, done = time.perf_counter(), 0

    async def writer(number: int) -> None:
        nonlocal done
        while time.perf_counter() - began_s < seconds:
            await write(number)
            done += 1

    await asyncio.gather(*map(writer, range(writers)))
    return done / (time.perf_counter() - began_s)


class Writer:
    """Publishes numbered durable events, one at a time, and records when each was acknowledged."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._written = asyncio.Event()
        self.times_s: list[float] = []

    async def run(self) -> None:
        while True:
            topic = f"n{len(self.times_s)}"
            await self._node.publish(BytesValue(), topic=topic, durable=True, timeout_s=120)
            self.times_s.append(perf_counter())
            self._written.set()
            await asyncio.sleep(0.01)

    async def longest_pause_s(self, since_s: float) -> float:
        """Wait for ten more events, and return the longest time without an acknowledgement."""
        for _ in range(10):
            self._written.clear()
            await asyncio.wait_for(self._written.wait(), 120)
        return max(later - earlier for earlier, later in pairwise(self.times_s) if later > since_s)


async def until_copied(link: CommandConnection, server: str) -> None:
    """Wait until the stream's leader has found the server current for a second."""
    checks = 0
    while checks < 10:
        await asyncio.sleep(0.1)
        try:
            followers = (await call_jetstream(link, f"STREAM.INFO.{LOG}", {}, 2.0))["cluster"].get("replicas", ())
        except StorageFailed:
            followers = ()
        checks = checks + 1 if any(each["name"] == server and each["current"] for each in followers) else 0


async def one_run(megabytes: int) -> dict[str, float]:
    figures: dict[str, float] = {}
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        settings = {"jetstream": {"sync_interval": "always"}}
        cluster = await stack.enter_async_context(Cluster(folder=folder, settings=settings))
        node = await stack.enter_async_context(Node(cluster.url, realm=REALM, durable=StreamLimits(replicas=1)))
        link = await stack.enter_async_context(linked(cluster.url, REALM))
        for _ in range(megabytes):
            await asyncio.gather(*(node.publish(FILLER, durable=True, timeout_s=120) for _ in range(100)))
        writer = Writer(node)
        writing = asyncio.create_task(writer.run())
        stack.callback(writing.cancel)
        await writer.longest_pause_s(0.0)

        began_s = perf_counter()
        command = ("-m", "agentbus", "cluster", "--url", cluster.url, "--realm", REALM, "--replicas", "3")
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
        output, _ = await process.communicate()
        if process.returncode:
            raise SystemExit(output.decode())
        figures["raise to three replicas"] = perf_counter() - began_s
        figures["write pause while raising"] = await writer.longest_pause_s(began_s)

        leader = await cluster.leader(LOG)
        began_s = perf_counter()
        cluster.kill(leader)
        await asyncio.to_thread(shutil.rmtree, folder / f"server-{leader}" / "jetstream")
        figures["write pause after losing the leader"] = await writer.longest_pause_s(began_s)

        began_s = perf_counter()
        await cluster.restart(leader)
        await asyncio.wait_for(until_copied(link, f"server-{leader}"), 300)
        figures["an empty server copies"] = perf_counter() - began_s

        writing.cancel()
        await cluster.elect(LOG, leader, timeout_s=60)
        stored = await node.transport.subjects(LOG, ">", timeout_s=60)
        topics = {subject.rpartition(".")[2] for subject in stored}
        missing = sum(f"n{number}" not in topics for number in range(len(writer.times_s)))
        figures["acknowledged events lost"] = missing + max(0, 100 * megabytes - max(stored.values()))
    return figures


async def sync_cost(rounds: int, seconds: float) -> None:
    async with AsyncExitStack() as stack:
        nodes: list[Node] = []
        for jetstream in ({}, {"sync_interval": "always"}):
            cluster = await stack.enter_async_context(Cluster(settings={"jetstream": jetstream}))
            nodes.append(await stack.enter_async_context(Node(cluster.url, durable=StreamLimits(replicas=3))))
        event = BytesValue(value=bytes(128))
        for writers in (1, 64):
            rates: list[list[float]] = [[], []]
            for number in range(rounds + 1):  # The first round warms up.
                for index in (0, 1) if number % 2 else (1, 0):
                    publish = nodes[index].publish
                    rate = await rate_of(
                        lambda _, send=publish: send(event, durable=True, timeout_s=60), writers, seconds
                    )
                    rates[index] += [rate] if number else []
            ratios = [always / default for default, always in zip(*rates, strict=True)]
            print(
                f"durable events per second, {writers} at once: {median(rates[0]):,.0f} by default, "
                f"{median(rates[1]):,.0f} with sync_interval: always; ratio {median(ratios):.2f} "
                f"({min(ratios):.2f} to {max(ratios):.2f})"
            )


async def main(arguments: argparse.Namespace) -> None:
    print(json.dumps(machine.description()))
    runs = [await one_run(arguments.megabytes) for _ in range(arguments.runs)]
    for name in runs[0] if runs else ():
        values, unit = [run[name] for run in runs], "" if name.endswith("lost") else " s"
        target = f"; target {TARGETS_S[name]} s" if name in TARGETS_S else ""
        print(f"{name}: median {median(values):.3g}{unit} ({min(values):.3g} to {max(values):.3g}){target}", flush=True)
    if arguments.rounds:
        await sync_cost(arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.replicas", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=50, help="the size of the stream (default: 50)")
    parser.add_argument("--runs", type=int, default=5, help="runs of raising, losing and rebuilding (default: 5)")
    parser.add_argument("--rounds", type=int, default=9, help="rounds for the cost of syncing (default: 9)")
    parser.add_argument("--seconds", type=float, default=1.0, help="the length of one round (default: 1)")
    asyncio.run(main(parser.parse_args()))
