"""A time stamp in place of a duration is refused at once."""

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Node, Supervision, every, on
from agentbus.errors import ConfigurationError
from agentbus.middleware import deadline
from agentbus.storage.leases import LeaseConfig

ASK = StringValue()
STAMP = 1.8e9


async def hear(self, event, ctx): ...


async def tick(self, ctx): ...


CALLS = {
    "request": lambda node, stamp: node.request(ASK, StringValue, timeout_s=stamp),
    "gather": lambda node, stamp: node.gather(ASK, StringValue, timeout_s=stamp),
    "publish": lambda node, stamp: node.publish(ASK, durable=True, timeout_s=stamp),
    "deadline_s": lambda node, stamp: node.delegate(ASK, StringValue, deadline_s=stamp),
    "bid_window_s": lambda node, stamp: node.delegate(ASK, StringValue, bid_window_s=stamp),
    "patience_s": lambda node, stamp: node.negotiate(ASK, StringValue, patience_s=stamp),
    "idle_s": lambda node, stamp: node.stream(ASK, StringValue, idle_s=stamp),
    "stream_all": lambda node, stamp: node.stream_all(ASK, StringValue, timeout_s=stamp),
    "drain_s": lambda _, stamp: Node("memory://other", drain_s=stamp),
    "start": lambda _, stamp: Node("memory://other").start(timeout_s=stamp),
    "every": lambda _, stamp: every(stamp)(tick),
    "ack_wait_s": lambda _, stamp: on(StringValue, durable="name", ack_wait_s=stamp)(hear),
    "middleware": lambda _, stamp: deadline(stamp),
    "start_s": lambda _, stamp: Supervision(start_s=stamp),
    "stale_s": lambda _, stamp: LeaseConfig(stale_s=stamp),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("stamp", [STAMP, 1000 * STAMP])
async def test_a_time_stamp_is_not_a_duration(url, call, stamp):
    async with Node(url) as node:
        with pytest.raises(ConfigurationError, match="is a time"):
            await CALLS[call](node, stamp)
