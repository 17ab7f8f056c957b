"""A slow worker, and a program that gives it a batch of durable events, jobs and durable turns at once.

The program's arguments are the batch's name and its number of labels of each kind. It runs until SIGTERM.
"""

from __future__ import annotations

import asyncio
import math
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing

from agentbus import Agent, Context, Message, Node, cooperative, on, rpc

from ...machines.figures import Figure
from . import records
from .calls import Calls

KINDS = ("event", "job", "turn")
PRINT_S = 1.0
DEADLINE_S = 300.0
MIN_SHARE_PERCENT = 20
"""The share of the work that each of three workers must take."""


class Label(Message, package="month"):
    batch: str
    number: int


class PrintJob(Message, package="month"):
    label: Label


async def print_label(kind: str, label: Label, ctx: Context) -> Label:
    fields = {"batch": label.batch, "kind": kind, "number": label.number, "node": ctx.node}
    records.append("printing", **fields)
    await asyncio.sleep(PRINT_S)
    records.append("printed", **fields)
    return label


class Printer(Agent):
    @on(Label, durable="printer", concurrency=1)
    async def event(self, label: Label, ctx: Context) -> None:
        await print_label("event", label, ctx)

    @cooperative(PrintJob, Label, concurrency=1)
    async def job(self, job: PrintJob, ctx: Context) -> Label:
        return await print_label("job", job.label, ctx)

    @job.cost
    def cost(self, job: PrintJob) -> float:
        return PRINT_S

    @rpc(Label, Label, durable=True, concurrency=1, join=lambda chunks: chunks[-1])
    async def turn(self, label: Label, ctx: Context) -> AsyncIterator[Label]:
        yield await ctx.step("print", lambda: print_label("turn", label, ctx))


def batch_figures(found: records.Records, batch: str, size: int) -> list[Figure]:
    """Each label must be started once, and finished."""
    started = [(each["kind"], each["number"]) for each in found["printing"] if each["batch"] == batch]
    finished = {(each["kind"], each["number"]) for each in found["printed"] if each["batch"] == batch}
    total = size * len(KINDS)
    return [
        Figure(f"{batch}: unfinished labels of {total}", total - len(finished), at_most=0),
        Figure(f"{batch}: repeated labels", len(started) - len({*started}), at_most=0),
    ]


def share_figures(started: Sequence[records.Record], added: Sequence[str]) -> Iterator[Figure]:
    """Each added node must have its share of the labels that were started while all workers ran."""
    for kind in KINDS:
        counts = Counter(each["node"] for each in started if each["kind"] == kind)
        percent = 100 * min(counts[node] for node in added) / max(counts.total(), 1)
        yield Figure(f"scaling: smallest share of an added worker, % of {kind}s", percent, at_least=MIN_SHARE_PERCENT)


async def submit(node: Node, calls: Calls, label: Label) -> None:
    job = PrintJob(label=label)
    request_id = f"{label.batch} {label.number}"
    await asyncio.gather(
        calls.once("label event", node.publish(label, durable=True)),
        calls.once("label job", node.delegate(job, Label, deadline_s=DEADLINE_S, patience_s=math.inf)),
        calls.once("label turn", node.request(label, Label, to="printer", id=request_id, timeout_s=DEADLINE_S)),
    )


async def main(batch: str, size: int) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with Node(name="warehouse") as node:
        print("node started", flush=True)
        with closing(Calls()) as calls:
            await asyncio.gather(*(submit(node, calls, Label(batch=batch, number=number)) for number in range(size)))
        await stopping.wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
