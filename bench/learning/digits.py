"""Ten learners of handwritten digits, compared with a plain loop and with Flower."""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from agentbus import Node
from agentbus.demos.learn import _digits_dataset as digits
from agentbus.learning import Federation, mean, multi_krum
from agentbus.learning._aggregation_rules import AggregationRule

from .._harness.broker import nats_server
from .._harness.processes import ROOT, Child, child

CLIENTS = 10
PROCESSES = 2
"""One process per CPU core, as in Flower."""
DEADLINE_S = 3000.0
FLOWER = "from bench._sides.flower import main; main()"
HOPS = (1, 2, 4, 6, 8, 9)
"""Distances to the six neighbours of each of ten learners in a circle."""

Row = tuple[str, str, str]
"""The description, the measured value and the required value."""
Model = list[digits.Floats]


@asynccontextmanager
async def learners(side: str, url: str, **options: Any) -> AsyncGenerator[list[Child]]:
    """All clients, in several processes."""
    async with AsyncExitStack() as stack:
        found: list[Child] = []
        for first in range(PROCESSES):
            own = {"url": url, "learners": list(range(first, CLIENTS, PROCESSES)), "count": CLIENTS, **options}
            running = child(f"bench._sides.learning:{side}", own, deadline_s=DEADLINE_S)
            found.append(await stack.enter_async_context(running))
        yield found
        for each in found:
            each.tell(go=False)
            await each.expect("done")


async def federated(
    rounds: int, kind: str = "f4", rule: AggregationRule | None = None, **options: Any
) -> tuple[Model, list[float]]:
    """Return the weights after `rounds` rounds, and the time at which each round ended."""
    times: list[float] = []
    async with nats_server() as url, learners("learn", url, kind=kind, **options) as processes:
        for each in processes:
            await each.expect("ready")
        async with Node(url, name="coordinator") as node:
            federation = Federation(node, digits.start(kind), name="digits", enough=CLIENTS, rule=rule)
            async for done in federation.rounds(rounds):
                assert len(done.counted) == CLIENTS or rule is not None, done
                times.append(time.monotonic())
            return federation.weights, times


def plain(rounds: int, kind: str = "f4", iid: bool = True) -> Model:
    """Compute the same training as `federated` in a plain loop."""
    parts, weights = digits.parts(digits.load(kind)[0], CLIENTS, iid=iid), digits.start(kind)
    shares = [len(each.y) / sum(len(part.y) for part in parts) for each in parts]
    for number in range(1, rounds + 1):
        models = [digits.train(weights, each, seed=number)[0] for each in parts]
        weights = [
            np.sum([array * share for array, share in zip(arrays, shares, strict=True)], axis=0, dtype="f8").astype(
                kind
            )
            for arrays in zip(*models, strict=True)
        ]
    return weights


def plain_gossip(rounds: int, iid: bool) -> list[Model]:
    """Compute gossip learning in a plain loop. Each learner averages its model with its neighbours' models."""
    parts = digits.parts(digits.load()[0], CLIENTS, iid=iid)
    models = [digits.start() for _ in parts]
    for number in range(1, rounds + 1):
        new = [digits.train(model, part, seed=number)[0] for model, part in zip(models, parts, strict=True)]
        groups = ([new[(at + hop) % CLIENTS] for hop in (0, *HOPS)] for at in range(CLIENTS))
        models = [[np.stack(arrays).mean(axis=0) for arrays in zip(*group, strict=True)] for group in groups]
    return models


async def flower(python: str, rounds: int, sites: str = str(CLIENTS)) -> tuple[Model, list[float]]:
    """Run the same training with Flower, in Flower's own environment."""
    with tempfile.TemporaryDirectory(prefix="bench-flower-") as folder:
        file = f"{folder}/weights.npz"
        process = await asyncio.create_subprocess_exec(
            *(python, "-c", FLOWER, str(rounds), sites, file), env=alone(folder), cwd=ROOT
        )
        try:
            async with asyncio.timeout(DEADLINE_S):
                assert await process.wait() == 0, "Flower failed. See its output above."
        finally:
            if process.returncode is None:
                process.terminate()
                await process.wait()
        with np.load(file) as found:
            return [found[f"arr_{number}"] for number in range(4)], found["times"].tolist()


def alone(home: str) -> dict[str, str]:
    """An environment in which Flower and Ray call no other machine."""
    Path(home, "ray_bootstrap_config.yaml").write_text("{}\n")  # without it Ray asks the metadata servers of clouds
    return {
        **os.environ,
        "PYTHONPATH": str(ROOT),
        "HOME": home,
        "FLWR_TELEMETRY_ENABLED": "0",
        "FLWR_DISABLE_UPDATE_CHECK": "1",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",  # Ray takes the loopback address, and does not look for another one
    }


def apart(one: Model, other: Model) -> float:
    """Return the largest difference between corresponding weights."""
    return max(float(np.abs(a - b).max()) for a, b in zip(one, other, strict=True))


def pace_of(times: Sequence[float]) -> float:
    """Return the rounds per second, from the end of the first round to the end of the last."""
    return (len(times) - 1) / (times[-1] - times[0])


async def same(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Compare the weights after 20 rounds with the weights of a plain loop and of Flower."""
    count = 3 if quick else 20
    ours, _ = await federated(count, "f8")
    yield (
        f"weights after {count} rounds, difference from a plain loop",
        f"{apart(ours, plain(count, 'f8')):.1e}",
        "<= 1e-12",
    )
    if python:
        theirs, _ = await flower(python, count)
        yield f"weights after {count} rounds, difference from Flower", f"{apart(ours, theirs):.1e}", "<= 1e-12"


async def pace(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Measure rounds per second, alternating with Flower."""
    ours: list[float] = []
    theirs: list[float] = []
    for _ in range(rounds):
        ours.append(pace_of((await federated(5 if quick else 200, "f8"))[1]))
        if python:
            theirs.append(pace_of((await flower(python, 5 if quick else 20))[1]))
    if theirs:
        ratio = median(a / b for a, b in zip(ours, theirs, strict=True))
        told = f"{ratio:.1f}x ({median(ours):.1f} and {median(theirs):.1f})"
        yield "rounds per second, compared with Flower", told, ">= 10x"
    else:
        yield "rounds per second", f"{median(ours):.1f}", ""


async def accuracy(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Accuracy after 100 rounds."""
    count, tests = 5 if quick else 100, digits.load()[1]
    for iid, data in ((True, "IID data"), (False, "two shards for each client")):
        ours = digits.accuracy((await federated(count, iid=iid))[0], tests)
        loop = digits.accuracy(plain(count, iid=iid), tests)
        yield f"accuracy after {count} rounds, {data}; a plain loop", f"{ours:.3f}; {loop:.3f}", "within 0.01"
        ours = await gossiped(count, iid)
        loop = float(np.mean([digits.accuracy(each, tests) for each in plain_gossip(count, iid)]))
        yield "the same, peer to peer; a plain loop", f"{ours:.3f}; {loop:.3f}", "within 0.01"


async def gossiped(rounds: int, iid: bool) -> float:
    """The mean accuracy of learners without a coordinator."""
    async with nats_server() as url, learners("gossip", url, rounds=rounds, iid=iid) as processes:
        found = [await each.expect("finished") for each in processes]
    return float(np.mean([accuracy for each in found for accuracy in each["accuracies"]]))


async def poison(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Two of ten clients flip the signs of their changes."""
    count, tests = 5 if quick else 100, digits.load()[1]
    for rule, asked in ((mean(), ""), (multi_krum(2), ">= 0.96")):
        found = digits.accuracy((await federated(count, rule=rule, flip=2))[0], tests)
        yield f"accuracy after {count} rounds where two of ten flip signs, {rule!r}", f"{found:.3f}", asked
