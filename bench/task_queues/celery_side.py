"""Celery with Redis as its broker and result backend, and with unlimited prefetching."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import os
from typing import Any

from celery import Celery

from ..child import Channel
from .client import TIMEOUT_S, serve_rounds

URL = os.environ["BENCH_REDIS_URL"]
app = Celery(broker=URL, backend=URL)
app.conf.update(worker_prefetch_multiplier=0, worker_disable_rate_limits=True, worker_enable_remote_control=False)


@app.task
def increment(number: int) -> int:
    return number + 1


async def client(channel: Channel) -> dict[str, Any]:
    async def wave(numbers: range) -> list[int]:
        results = [increment.delay(number) for number in numbers]
        return [result.get(timeout=TIMEOUT_S) for result in results]

    return await serve_rounds(channel, wave)
