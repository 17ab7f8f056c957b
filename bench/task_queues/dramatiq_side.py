"""Dramatiq with Redis as its broker and result backend, and with no middleware except the one for results."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from ..child import Channel
from .client import TIMEOUT_S, serve_loads, serve_rounds, sleep_for

URL = os.environ["BENCH_REDIS_URL"]
# By default, redis-py times out while the client waits for the result of a long task.
BACKEND = RedisBackend(url=f"{URL}?socket_timeout={TIMEOUT_S}")
dramatiq.set_broker(RedisBroker(url=URL, middleware=[Results(backend=BACKEND)]))


@dramatiq.actor(store_results=True)
def increment(number: int) -> int:
    return number + 1


async def client(channel: Channel) -> dict[str, Any]:
    async def wave(numbers: range) -> list[int]:
        messages = [increment.send(number) for number in numbers]
        return [message.get_result(block=True, timeout=TIMEOUT_S * 1000) for message in messages]

    return await serve_rounds(channel, wave)


@dramatiq.actor(store_results=True)
def work(size_s: float) -> tuple[float, int]:
    return sleep_for(size_s)


async def farm_client(channel: Channel) -> dict[str, Any]:
    def submit(size_s: float) -> Callable[[], Any]:
        return partial(work.send(size_s).get_result, block=True, timeout=TIMEOUT_S * 1000)

    return await serve_loads(channel, submit)
