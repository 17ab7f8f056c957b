"""A workflow of DBOS with three steps, which the client calls directly. Nothing is traced or exported."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from dbos import DBOS

from ..child import Channel
from .client import LIFETIME_S


@DBOS.step()
def increment(number: int) -> int:
    return number + 1


@DBOS.workflow()
def add(number: int) -> int:
    for _ in range(3):
        number = increment(number)
    return number


def caller(until_s: float) -> int:
    done = 0
    while time.perf_counter() < until_s:
        if (result := add(done)) != done + 3:
            raise RuntimeError(f"the workflow with {done} returned the wrong result {result}")
        done += 1
    return done


def run_round(width: int, seconds: float) -> dict[str, float]:
    """Each caller is a thread, because an async workflow passes each of its writes to a thread."""
    start_s = time.perf_counter()
    with ThreadPoolExecutor(width) as pool:
        done = sum(pool.map(caller, [start_s + seconds] * width))
    return {"rate": done / (time.perf_counter() - start_s), "count": done}


async def client(channel: Channel, url: str) -> dict[str, Any]:
    DBOS(config={"name": "bench", "system_database_url": url, "enable_otlp": False, "log_level": "ERROR"})
    await asyncio.to_thread(DBOS.launch)
    channel.ready()
    while order := await channel.told(timeout_s=LIFETIME_S):
        channel.tell("round", **await asyncio.to_thread(run_round, order["width"], order["seconds"]))
    return {}
