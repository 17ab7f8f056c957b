"""Celery with Redis as its broker and result backend, and by default with unlimited prefetching."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Any

from celery import Celery

from ..child import Channel
from .client import TIMEOUT_S, serve_loads, serve_rounds, sleep_for

URL = os.environ["BENCH_REDIS_URL"]
PREFETCH = int(os.environ.get("BENCH_PREFETCH", "0"))
app = Celery(broker=URL, backend=URL)
app.conf.update(
    worker_prefetch_multiplier=PREFETCH, worker_disable_rate_limits=True, worker_enable_remote_control=False
)


@app.task
def increment(number: int) -> int:
    return number + 1


async def client(channel: Channel) -> dict[str, Any]:
    async def wave(numbers: range) -> list[int]:
        results = [increment.delay(number) for number in numbers]
        return [result.get(timeout=TIMEOUT_S) for result in results]

    return await serve_rounds(channel, wave)


@app.task
def work(size_s: float) -> tuple[float, int]:
    return sleep_for(size_s)


async def farm_client(channel: Channel) -> dict[str, Any]:
    def submit(size_s: float) -> Callable[[], Any]:
        return partial(work.delay(size_s).get, timeout=TIMEOUT_S)

    return await serve_loads(channel, submit)
