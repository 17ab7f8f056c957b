"""Measures the time and the peak memory of `read_states`, with a new process for each iteration."""

from __future__ import annotations

import time
from pathlib import Path

from agentbus import Node
from agentbus.entities import read_states
from agentbus.entities._codec import encode_entry
from agentbus.entities._model import bucket_name, entry_key

from .._harness.processes import child
from ..child import Channel
from ..failover.figure import Figure, alternating, compared
from ..failover.fleet import Fleet, fleet
from .contender import LIFETIME_S
from .counter import NAME, Count, Counters, copy


async def _fill(place: Fleet, keys: int) -> None:
    """Write the entries straight into the bucket, which is much faster than running handlers."""
    async with copy(place, "a"):  # It creates the bucket.
        pass
    transport = place.caller.transport
    for key in range(1, keys + 1):
        subject = f"$KV.{place.realm}_{bucket_name(NAME)}.{entry_key(str(key))}"
        body = encode_entry(Count(value=key).SerializeToString())
        if key % 1000 and key < keys:
            transport.send(subject, body)
        else:
            await transport.store(subject, body, message_id=str(key))


async def iterate(channel: Channel, url: str) -> None:
    """Add up all counts, and report the cost."""
    async with Node(url) as node:
        began_s = time.perf_counter()
        began_cpu_s = time.process_time()
        total = 0
        async for _, count in read_states(node, Counters()):
            total += count.value
        took_s = time.perf_counter() - began_s
        channel.tell("read", total=total, took_s=took_s, cpu_s=time.process_time() - began_cpu_s, mib=_peak_mib())


def _peak_mib() -> float:
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


async def states(folder: Path, *, keys: int, rounds: int) -> list[Figure]:
    """Compare two buckets, of which one has ten times as many keys."""
    async with fleet(folder, identities=False) as large, fleet(folder, identities=False) as small:
        sides = {f"{size:,} keys": (place, size) for place, size in ((large, 10 * keys), (small, keys))}
        for place, size in sides.values():
            await _fill(place, size)
        took_us, cpu_us, memory_mib = ({name: list[float]() for name in sides} for _ in range(3))
        wrong = 0
        for _, name in alternating([*sides], rounds):
            place, size = sides[name]
            async with child(f"{__name__}:iterate", {"url": place.server.url}, deadline_s=LIFETIME_S) as reader:
                result = await reader.expect("read")
            took_us[name].append(1e6 * result["took_s"] / size)
            cpu_us[name].append(1e6 * result["cpu_s"] / size)
            memory_mib[name].append(result["mib"])
            wrong += result["total"] != size * (size + 1) // 2
    return [
        *compared("time for each key", "µs", took_us),
        *compared("the reader's CPU time for each key", "µs", cpu_us, at_most=1.3),
        *compared("the reader's peak memory", "MiB", memory_mib, at_most=1.5),
        Figure("wrong totals", wrong, at_most=0),
    ]
