"""Dramatiq with Redis as its broker and result backend, and with no middleware except the one for results."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import os
from typing import Any

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from ..child import Channel
from .client import TIMEOUT_S, serve_rounds

URL = os.environ["BENCH_REDIS_URL"]
dramatiq.set_broker(RedisBroker(url=URL, middleware=[Results(backend=RedisBackend(url=URL))]))


@dramatiq.actor(store_results=True)
def increment(number: int) -> int:
    return number + 1


async def client(channel: Channel) -> dict[str, Any]:
    async def wave(numbers: range) -> list[int]:
        messages = [increment.send(number) for number in numbers]
        return [message.get_result(block=True, timeout=TIMEOUT_S * 1000) for message in messages]

    return await serve_rounds(channel, wave)
