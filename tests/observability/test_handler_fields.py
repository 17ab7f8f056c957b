"""The lines that a handler logs name its agent, its message and its trace."""

import asyncio
import logging

import structlog
from google.protobuf.wrappers_pb2 import BoolValue, Int64Value, StringValue

from agentbus import Agent, Node, on, on_start, rpc
from agentbus.observability import configure, log_fields
from harness.waiting import until

from .test_log_setup import bare_logging, told, untouched  # noqa: F401 - `untouched` is a fixture


class Writer(Agent):
    def __init__(self):
        self.expected = {}

    def write(self, text, ctx):
        self.expected[text] = ("writer", ctx.message_id or None, ctx.trace[3:35] or None)
        logging.getLogger("shop").info(text, extra={"order": 7, "event": "paid"})
        structlog.get_logger().info(text)
        ctx.log.info(text)

    @on_start
    async def start(self, ctx):
        self.write("start", ctx)

    @rpc(StringValue, StringValue)
    async def answer(self, text, ctx):
        await ctx.work(self.write, text.value, ctx)
        return text

    @on(Int64Value)
    async def live(self, number, ctx):
        self.write(f"live {number.value}", ctx)

    @on(BoolValue, durable="writer")
    async def stored(self, flag, ctx):
        self.write(f"stored {flag.value}", ctx)


async def test_lines_of_each_kind_of_handler_have_the_ids_of_their_message(capsys):
    writer = Writer()
    with bare_logging():
        configure(json=True)
        async with Node("memory://", agents=[writer]) as node:
            await asyncio.gather(*(node.request(StringValue(value=text), StringValue) for text in "abc"))
            for number in range(50):
                await node.publish(Int64Value(value=number))
            for flag in (True, False):
                await node.publish(BoolValue(value=flag), durable=True)
            await until(lambda: len(writer.expected) == 56)
        assert log_fields() == {}
    lines = [line for line in told(capsys) if line["event"] in writer.expected]
    assert len(lines) == 3 * 56
    for line in lines:
        assert (line["agent"], line.get("message_id"), line.get("trace_id")) == writer.expected[line["event"]]
    assert {(line["order"], line["extra_event"]) for line in lines if line["logger"] == "shop"} == {(7, "paid")}


async def test_a_task_that_outlives_its_event_never_gets_the_id_of_another_event():
    found, tasks = [], []

    class Starter(Agent):
        @on(Int64Value)
        async def start(self, number, ctx):
            async def later():
                found.append((log_fields().get("message_id"), ctx.message_id))

            tasks.append(asyncio.create_task(later()))

    async with Node("memory://", agents=[Starter()]) as node:
        for burst in (1, 2):
            for number in range(50):
                await node.publish(Int64Value(value=number))
            await until(lambda: len(found) == 50 * burst)  # noqa: B023
    assert all(logged in (None, own) for logged, own in found[:50])
    assert all(logged == own for logged, own in found[50:])
