"""Measures what many keys cost in takeover time, memory and CPU time, and what further copies and idle nodes cost."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count, islice
from pathlib import Path
from statistics import median

import nats
from nats.aio.msg import Msg

from agentbus.entities._model import partition_of

from .._harness.processes import Child
from ..failover.figure import Figure, alternating, compared
from ..failover.fleet import PATIENCE_S, RunFailed, Setup, fleet, source_of
from .counter import NAME, PARTITIONS, Add, EntityClient, Publisher, copy, entities, status
from .customers import insist

_STEP = 10_000
_DUE_S = 2.0


async def _fill(client: EntityClient, keys: int, remind_after_s: float = 0.0) -> None:
    for first in range(0, keys, _STEP):
        await client.add_all(range(first, min(first + _STEP, keys)), remind_after_s)


async def until_shared(*hosts: Child) -> None:
    """Wait until the copies have divided all partitions among themselves, and no partition moves."""
    previous = None
    for _ in range(int(PATIENCE_S / 2)):
        held = [(await status(host))["partitions"] for host in hosts]
        if held == previous and all(held) and sum(map(len, held)) == PARTITIONS:
            return
        previous = held
        await asyncio.sleep(2.0)
    raise RunFailed(f"waited {PATIENCE_S:g} s for the copies to share the partitions")


async def _probe(client: EntityClient, key: int) -> None:
    """Return when an event, its reminder and a request have been committed for a key. The reminder resets the count."""
    await client.place.caller.publish(Add(key=key, remind_after_s=0.001), durable=True)
    while await insist(partial(client.read, key)):  # noqa: ASYNC110
        await asyncio.sleep(0.02)


def _one_for_each_partition(keys: range) -> set[int]:
    return set({partition_of(str(key)): key for key in keys}.values())


async def _set_reminder(client: EntityClient, key: int) -> None:
    await client.place.caller.publish(Add(key=key, remind_after_s=_DUE_S), durable=True)
    await client.read(key)


async def _set_pending_reminders(client: EntityClient, keys: set[int]) -> None:
    """Set a reminder for each key. Repeat this if it took so long that a reminder could run before the kill."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            began_s = time.perf_counter()
            await asyncio.gather(*(_set_reminder(client, key) for key in keys))
            if time.perf_counter() - began_s < 0.75 * _DUE_S:
                return


async def _until_reminded(host: Child, keys: set[int]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not keys <= set((await status(host))["reminded"]):  # noqa: ASYNC110
            await asyncio.sleep(0.05)


async def takeover(folder: Path, *, keys: int, rounds: int) -> list[Figure]:
    """Kill one of two copies, and measure the time until every partition works again.

    Some keys get a reminder just before the kill, and no message afterwards. The survivor finds these reminders only
    when it has read the whole stored index.
    """
    probes, sleepers = _one_for_each_partition(range(-1000, 0)), _one_for_each_partition(range(-2000, -1000))
    answered_s: list[float] = []
    times_s: list[float] = []
    async with entities(folder, batched=True) as client, AsyncExitStack() as stack:
        await _fill(client, keys, remind_after_s=600 + 60 * rounds)
        victim = client.host
        for number in range(rounds):
            survivor = await stack.enter_async_context(copy(client.place, f"copy-{number}"))
            await until_shared(victim, survivor)
            await _set_pending_reminders(client, sleepers)
            killed_s = time.perf_counter()
            await victim.kill()
            await asyncio.gather(*(_probe(client, key) for key in probes))
            answered_s.append(time.perf_counter() - killed_s)
            await _until_reminded(survivor, sleepers)
            times_s.append(time.perf_counter() - killed_s)
            victim = survivor
        wrong = [await client.read(key) != 1 for key in range(0, keys, 997)]
    return [
        Figure("keys, each with a pending reminder", keys),
        Figure("time until all partitions handle events and requests, median", median(answered_s), "s"),
        Figure("takeover after kill -9, median", median(times_s), "s"),
        Figure(f"takeover after kill -9, longest of {rounds}", max(times_s), "s", at_most=5),
        Figure(f"wrong counts in a sample of {len(wrong)}", sum(wrong), at_most=0),
    ]


async def growth(folder: Path, *, keys: int, rounds: int) -> list[Figure]:
    """Compare two nodes, of which one has created ten times as many keys. Events go to random existing keys."""
    async with entities(folder, batched=True) as large, entities(folder, batched=True) as small:
        sides = {f"{size:,} keys": (client, size) for client, size in ((large, 10 * keys), (small, keys))}
        for client, size in sides.values():
            await _fill(client, size)
        cpu_us, memory_mib = ({name: list[float]() for name in sides} for _ in range(2))
        for _, name in alternating([*sides], rounds):
            (client, size), events = sides[name], min(keys, _STEP)
            before = await status(client.host)
            await client.add_all(random.sample(range(size), events))
            after = await status(client.host, memory=True)
            cpu_us[name].append(1e6 * (after["cpu_s"] - before["cpu_s"]) / events)
            memory_mib[name].append(after["resident_bytes"] / 2**20)
    return [
        *compared("the node's memory", "MiB", memory_mib, at_most=1.2),
        *compared("the node's CPU time for each event", "µs", cpu_us, at_most=1.3),
    ]


@asynccontextmanager
async def _two_copies(folder: Path, commit: str | None) -> AsyncGenerator[tuple[EntityClient, Child]]:
    source = source_of(commit, folder)
    async with (
        fleet(folder, identities=True, setup=Setup(servers=3, entities=(NAME,))) as place,
        copy(place, "a", source) as holder,
        copy(place, "b", source) as other,
    ):
        await until_shared(holder, other)
        yield EntityClient(place, holder, Publisher(place, batched=False)), other


async def copies(folder: Path, *, commit: str, keys: int, rounds: int) -> list[Figure]:
    """Send signed events for the keys of one of two copies, and measure the CPU time of each copy."""
    async with _two_copies(folder, None) as current, _two_copies(folder, commit) as earlier:
        sides = {"this checkout": current, commit: earlier}
        holder_us = {name: list[float]() for name in sides}
        other_us = {name: list[float]() for name in sides}
        for number, name in alternating([*sides], 1 + rounds):
            client, other = sides[name]
            hosts = (client.host, other)
            before = [await status(host) for host in hosts]
            held = before[0]["partitions"]
            own = list(islice((key for key in count() if partition_of(str(key)) in held), keys // 2))
            await client.add_all(own)
            # The other copy answers this request after it has read all the events.
            await client.read(next(key for key in count() if partition_of(str(key)) not in held))
            if number:
                for times_us, host, start in zip((holder_us, other_us), hosts, before, strict=True):
                    times_us[name].append(1e6 * ((await status(host))["cpu_s"] - start["cpu_s"]) / len(own))
    return [
        *compared("the holder's CPU time for each event", "µs", holder_us),
        *compared("the other copy's CPU time for each event", "µs", other_us),
    ]


async def idle(folder: Path, *, keys: int, duration_s: float) -> list[Figure]:
    """Measure a node whose keys have distant reminders. A separate NATS client counts the writes to all streams."""
    writes = 0

    async def count_write(message: Msg) -> None:
        nonlocal writes
        writes += (message.headers or {}).get("Nats-Batch-Sequence", "1") == "1"

    async with entities(folder, batched=True) as client, await nats.connect(client.place.server.url) as observer:  # pyright: ignore[reportUnknownMemberType]
        await _fill(client, keys, remind_after_s=86400)
        await until_shared(client.host)
        for stream in await observer.jsm().streams_info():  # pyright: ignore[reportUnknownMemberType]
            for subject in stream.config.subjects or ():
                await observer.subscribe(subject, cb=count_write)  # pyright: ignore[reportUnknownMemberType]
        before = await status(client.host)
        await asyncio.sleep(duration_s)
        after = await status(client.host)
        return [
            Figure("partitions of the node", len(after["partitions"]), at_least=PARTITIONS),
            Figure("CPU time", 100 * (after["cpu_s"] - before["cpu_s"]) / duration_s, "% of a core", at_most=2),
            Figure("writes or batches", writes / duration_s, "a second", at_most=5),
        ]
