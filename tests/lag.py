"""``--lag SEED`` makes some NATS connections of the tests' process slower than others, as a busy machine does.

A test that fails with it relies on an order that nobody promises. For example, it expects a message on one connection
because another has it. The seed and the test's name decide the delays. Each connection keeps its own order.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable
from functools import partial

import pytest

from agentbus.transports.nats._connection import NatsConnection

DELAYS_S = (0.0, 0.0, 0.002, 0.005, 0.012)
EXACT = ("test_drain_under_way.py", "test_nats_connection.py", "test_nats_silence.py")
"""These tests look at the bytes in a socket, so their connections get no delay."""


class Lag:
    """One direction of a connection: calls functions after a delay, in order."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._waiting: deque[Callable[[], None]] = deque()

    def add(self, step: Callable[[], None]) -> None:
        if not self._delay_s:
            step()
            return
        self._waiting.append(step)
        asyncio.get_running_loop().call_later(self._delay_s, self._next)

    def flush(self) -> None:
        while self._waiting:
            self._next()

    def _next(self) -> None:
        if self._waiting:
            self._waiting.popleft()()


class LateSocket:
    """Passes writes on to a socket after a delay."""

    def __init__(self, wire: asyncio.Transport, lag: Lag) -> None:
        self._wire, self._lag = wire, lag

    def write(self, data: bytes) -> None:
        self._lag.add(partial(self._write, data))

    def _write(self, data: bytes) -> None:
        if not self._wire.is_closing():
            self._wire.write(data)

    def __getattr__(self, name: str) -> object:
        return getattr(self._wire, name)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--lag", metavar="SEED", help="delay some NATS connections by up to 12 ms in each direction")


@pytest.fixture(autouse=True)
def lagging_links(request: pytest.FixtureRequest) -> None:
    """Does nothing without ``--lag``."""
    seed = request.config.getoption("--lag")
    if seed is None or request.path.name in EXACT:
        return
    rng = random.Random(f"{seed} {request.node.nodeid}")
    take_over = NatsConnection.take_over

    def lagging(link: NatsConnection, wire: asyncio.Transport, early: bytes) -> None:
        reading = Lag(rng.choice(DELAYS_S))
        receive, lose = link.data_received, link.connection_lost

        def read(data: bytes) -> None:
            if link.alive:
                receive(data)

        def lost(error: Exception | None) -> None:
            reading.flush()
            lose(error)

        link.data_received = lambda data: reading.add(partial(read, data))
        link.connection_lost = lost
        take_over(link, LateSocket(wire, Lag(rng.choice(DELAYS_S))), early)

    request.getfixturevalue("monkeypatch").setattr(NatsConnection, "take_over", lagging)
