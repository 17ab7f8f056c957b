"""A load generator, which sends from one node to the agents in turn and counts the outcome of each message."""

from __future__ import annotations

import time
from collections import Counter
from typing import Any

from agentbus import Node
from agentbus.load import _generator as generator
from agentbus.load._generator import ScheduledMessage
from agentbus.load._latency_histograms import Seconds
from agentbus.load._send_rate_profiles import steady
from examples.bench.v1.bench_pb2 import Load, LoadAnswer

from .settings import Settings, agent_name

WIDTH = 64
"""The number of requests or durable events in flight when no rate is set."""
WAITED_S = 0.001
"""A publish that takes longer than this is assumed to have waited for the connection."""
END_S = 10.0
"""Seconds to wait for the messages that are still in flight when the sending period ends."""


class Generator:
    """Sends its share of the load.

    Args:
        settings: the settings of the test.
        place: the index of this generator, which is also the index of the first agent that it sends to.
    """

    def __init__(self, settings: Settings, place: int) -> None:
        self.settings = settings
        self._place = place
        self._names = [agent_name((place + step) % settings.agents) for step in range(settings.agents)]
        self._body = b"x" * max(0, settings.payload - _bare_bytes())
        self._seconds = Seconds()
        self._node: Node | None = None
        self._load = generator.Generator(
            getattr(self, f"_{settings.pattern}"),
            in_flight=settings.in_flight if settings.rate else min(WIDTH, settings.in_flight),
            timed=settings.pattern == "request",
            before=self._work if settings.generator_work_s else None,
        )

    @property
    def sent(self) -> int:
        """Messages handed to the bus so far."""
        return self._load.sent

    @property
    def failures(self) -> Counter[str]:
        """The number of failed messages, by error type."""
        return self._load.failures

    async def run(self, node: Node, start_s: float) -> dict[str, Any]:
        """Start sending at `start_s` on the monotonic clock, and return the results."""
        self._node = node
        settings, load = self.settings, self._load
        rate = steady(settings.rate / settings.processes, settings.duration_s) if settings.rate else settings.duration_s
        await load.run(rate, start_s, inline=settings.pattern == "publish")
        await load.finish(END_S)
        strain = load.strain
        return {
            "due": load.due,
            "sent": load.sent,
            "answered": load.answered if settings.pattern != "publish" else 0,
            "open": load.open,
            "failures": dict(load.failures),
            "took_s": strain.took_s,
            "waited_s": strain.waited_s,
            "processor": strain.processor,
            "loop_lag_s": strain.loop_lag_s,
            "send_lag_s": strain.send_lag_s,
            "bytes": len(self._message(ScheduledMessage(100_000, 1.0, 1.0)).SerializeToString()),
            "since_due": load.since_due.encoded(),
            "since_sent": load.since_sent.encoded(),
            "seconds": self._seconds.told(),
        }

    def _work(self) -> None:
        """Keep the CPU busy for `Settings.generator_work_s`."""
        until = time.monotonic() + self.settings.generator_work_s
        while time.monotonic() < until:
            pass

    def _message(self, sending: ScheduledMessage) -> Load:
        number, due_s, sent_s = sending
        return Load(generator=self._place, number=number, due_s=due_s, sent_s=sent_s, body=self._body)

    def _to(self, sending: ScheduledMessage) -> str:
        return self._names[sending.number % len(self._names)]

    # -- what is sent ----------------------------------------------------------------------------------------------

    async def _publish(self, sending: ScheduledMessage) -> None:
        assert self._node is not None
        try:
            await self._node.publish(self._message(sending), topic=self._to(sending))
        finally:
            took = time.monotonic() - sending.sent_s
            if took > WAITED_S:
                self._load.waited_s += took

    async def _durable(self, sending: ScheduledMessage) -> None:
        assert self._node is not None
        await self._node.publish(self._message(sending), topic=self._to(sending), durable=True)

    async def _request(self, sending: ScheduledMessage) -> None:
        assert self._node is not None
        await self._node.request(self._message(sending), LoadAnswer, to=self._to(sending))
        self._seconds.add(time.monotonic() - self._load.start_s, 1)


def _bare_bytes() -> int:
    """Return the approximate size of a message without its body."""
    return Load(generator=1, number=100_000, due_s=1.0, sent_s=1.0, body=b"x" * 100).ByteSize() - 100
