"""Taskiq with a Redis list, which has no acknowledgements. The client polls for results without the default pause."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import os
from functools import partial
from typing import Any

from taskiq_redis import ListQueueBroker, RedisAsyncResultBackend

from ..child import Channel
from .client import TIMEOUT_S, concurrently, serve_rounds

URL = os.environ["BENCH_REDIS_URL"]
broker = ListQueueBroker(URL, socket_timeout=None).with_result_backend(RedisAsyncResultBackend(URL))


@broker.task
async def increment(number: int) -> int:
    return number + 1


async def client(channel: Channel) -> dict[str, Any]:
    async def job(number: int) -> int:
        task = await increment.kiq(number)
        return (await task.wait_result(check_interval=0, timeout=TIMEOUT_S)).return_value

    await broker.startup()
    return await serve_rounds(channel, partial(concurrently, job))
