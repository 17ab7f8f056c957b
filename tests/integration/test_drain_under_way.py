"""What the broker had handed over when a node began to stop is handled before it ends."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable

import pytest
from google.protobuf.wrappers_pb2 import Int64Value

from agentbus import Agent, Context, Node, on
from harness.nats_server import NatsServer


class Heard(Agent):
    def __init__(self, heard: list[int]) -> None:
        self.heard = heard


class Member(Heard):
    """One of a queue group."""

    @on(Int64Value, topic="jobs.*", queue="workers")
    async def work(self, job: Int64Value, ctx: Context) -> None:
        self.heard.append(job.value)


class Loner(Heard):
    """Hears by itself."""

    @on(Int64Value, topic="jobs.*")
    async def hear(self, job: Int64Value, ctx: Context) -> None:
        self.heard.append(job.value)


def wait_for_frames(number: int, link: int) -> None:
    """Returns when so many frames lie in a socket. The event loop does not turn meanwhile."""
    with socket.socket(fileno=os.dup(link)) as twin:
        twin.settimeout(60.0)
        while twin.recv(65536, socket.MSG_PEEK).count(b"MSG ") < number:
            pass


@pytest.mark.parametrize("kind", [Member, Loner])
async def test_events_under_way_when_a_node_stops_are_handled(
    kind: Callable[[list[int]], Agent], broker: NatsServer
) -> None:
    heard: list[int] = []
    async with Node(broker.url) as speaker, Node(broker.url, agents=[kind(heard)]) as node:
        for number in range(5):  # the first goes alone, the others share a frame
            await speaker.publish(Int64Value(value=number), topic="jobs.a")
        speaker.bus.end_turn()
        link = node._transport._links.link  # type: ignore[attr-defined]
        speaker._transport._links.link._flush()  # type: ignore[attr-defined]
        wait_for_frames(2, link._wire.get_extra_info("socket").fileno())
        await node.stop()
        assert sorted(heard) == list(range(5))
