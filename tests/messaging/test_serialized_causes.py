"""Causes that stay serialized equal the causes that are parsed and derived one by one."""

import asyncio
import os
import subprocess
import sys

import pytest
from google.protobuf.wrappers_pb2 import Int64Value
from hypothesis import example, given, settings
from hypothesis import strategies as st

from agentbus import Agent, on
from agentbus.errors import SchemaMismatch
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import decode_frame, encode_frame
from agentbus.messaging._pipeline._batching import MessageBatch
from agentbus.testing import Simulation
from agentbus.wire.v1.cause_views_pb2 import CauseEntries
from agentbus.wire.v1.frame_pb2 import Cause, Frame

TRACE = f"00-{'a' * 32}-{'b' * 16}-01"
MAX_PAYLOAD = 2500


def entry(**fields):
    return Cause(**fields).SerializeToString()


EVERY_FIELD = entry(
    **{
        field.name: {str: f"ö%{field.name}", bytes: b"%d\xff", int: 7, bool: True, list: [7]}[type(field.default_value)]
        for field in Cause.DESCRIPTOR.fields
        if field.name != "count"
    }
)
REVERSED = entry(first="desk:1:4") + entry(message="clerk:2:4")
PACKED_COUNT = b"\x22\x01\xff"
ENTRIES = [
    b"",
    entry(message="desk:1:1"),
    entry(message="clerk:2:2", first="desk:1:2"),
    entry(first="desk:1:2"),
    entry(budget="trip"),
    entry(user=b"anna", scoped_ids=True),
    entry(message="d" * 200, user=b"bert" * 50),
    entry(owner="nobody", scoped_ids=True),
    EVERY_FIELD,
    # agentbus does not write the following forms, but they are valid.
    REVERSED,
    entry(message="desk:1:5") + b"\x12\x00",
    entry(message="desk:1:6") + PACKED_COUNT,
]


def received(runs, size, source="clerk", sequence=1, traces=()):
    head = Frame(type="t", source=source, epoch=3, sequence=sequence, payloads=[b""] * size, traces=traces)
    column = CauseEntries(causes=[each + entry(count=count) for each, count in runs])
    return Inbound(decode_frame(head.SerializeToString() + column.SerializeToString()), "s", "", 0.0)


@st.composite
def inbounds(draw):
    counts = draw(st.sampled_from([[1], [1, 2], [0, 1, 3, 2**32 - 1]]))
    runs = draw(st.lists(st.tuples(st.sampled_from(ENTRIES), st.sampled_from(counts)), max_size=6))
    size = draw(st.just(len(runs) or 1) | st.integers(1, 8))
    source = draw(st.sampled_from(["clerk", "", "100%d", "é" * 61, "n" * 33]))
    traces = draw(st.just([]) | st.lists(st.sampled_from(["", TRACE]), min_size=size, max_size=size))
    return received(runs, size, source, draw(st.sampled_from([0, 8, 997, 2**63])), traces)


def relayed(causes):
    """Batch one event for each cause, as a port does, and return the frames that arrive."""
    batch = MessageBatch("s", "t", "relay", 1, MAX_PAYLOAD)
    bodies = []
    for cause in causes:
        if not batch.add(b"x", cause):
            if batch.payloads:
                bodies.append(encode_frame(batch.take(1, 1, 1)[0]))
            batch.put(b"x", cause)
    bodies.append(encode_frame(batch.take(1, 1, 1)[0]))
    assert max(map(len, bodies)) <= MAX_PAYLOAD
    return [decode_frame(body) for body in bodies]


@settings(deadline=None, derandomize=True)
@given(st.lists(inbounds(), min_size=1, max_size=3), st.integers(1, 3))
@example([received([(each, 1) for each in ENTRIES * 9], 9 * len(ENTRIES))], 1)
@example([received([(REVERSED, 1), (EVERY_FIELD, 0), (b"", 1)], 2)], 2)
def test_event_cause_arrives_as_the_parsed_cause(frames, fanout):
    handled = [(each, index) for each in frames for index in range(len(each.frame.payloads)) for _ in range(fanout)]
    arrived = [
        frame.cause(index)._replace(trace=frame.traces[index] if frame.traces else "")
        for frame in relayed([inbound.event_cause(index) for inbound, index in handled])
        for index in range(len(frame.payloads))
    ]
    assert arrived == [inbound.caused(index) for inbound, index in handled]


def test_large_cause_that_does_not_fit_starts_the_next_frame():
    inbound = received([(entry(user=bytes(1000)), 5)], 5)
    assert [len(frame.payloads) for frame in relayed(map(inbound.event_cause, range(5)))] == [2, 2, 1]


def test_events_of_one_handler_share_one_entry():
    inbound = received([(EVERY_FIELD, 1)] * 2, 2)
    (frame,) = relayed([inbound.event_cause(index) for index in (0, 1) for _ in range(150)])
    assert list(frame.causes) == [(inbound.caused(0), 150), (inbound.caused(1), 150)]


@pytest.mark.parametrize("broken", [b"\x0a\x01\xff", b"\x0a\x7f", b"\x00"])
def test_malformed_cause_is_refused_on_arrival(broken):
    with pytest.raises(SchemaMismatch):
        received([(b"", 1), (broken, 1)], 2)


@pytest.mark.parametrize("options", [{}, {"queue": "relays"}, {"concurrency": 8}, {"overflow": "drop_oldest"}])
def test_relay_does_not_parse_the_causes_of_a_burst(options):
    frames = []

    class Relay(Agent):
        @on(Int64Value, **options)
        async def relay(self, event, ctx):
            frames.append(ctx._inbound.frame)
            if ctx.hops < 3:
                await ctx.publish(event)

    async def scenario(sim):
        node = await sim.node("hall", agents=[Relay()])
        for number in range(20):
            await node.publish(Int64Value(value=number))
        await asyncio.sleep(1)

    Simulation(1).run(scenario)
    assert len(frames) == 80
    assert {frame.causes._runs for frame in frames if frame.hops and len(frame.payloads) > 1} == {None}


@pytest.mark.parametrize(("pause_s", "expected"), [(0.01, [1, 2, 8, 10]), (1, [1, 2, 5, 8, 9, 10])])
def test_relay_keeps_repeated_bursts_whole_and_sends_lone_events_at_once(pause_s, expected):
    sent_at_once = []

    class Relay(Agent):
        @on(Int64Value, topic="in")
        async def relay(self, event, ctx):
            if event.value:
                counters = ctx._port().bus.counters
                before = counters.frames_sent
                await ctx.publish(event, topic="out")
                if counters.frames_sent > before:
                    sent_at_once.append(event.value)

    async def scenario(sim):
        await sim.node("hall", agents=[Relay()])
        desk = await sim.node("desk")
        for frame in ([1], [2, 3, 4], [5, 6, 7], [8], [0, 9, 0], [0, 10, 0]):
            desk.bus.hold()
            for number in frame:
                await desk.publish(Int64Value(value=number), topic="in")
            await asyncio.sleep(pause_s)

    Simulation(1).run(scenario)
    assert sent_at_once == expected


def test_concurrent_handlers_of_one_frame_publish_with_their_own_causes():
    ids = {}
    causes = {}

    class Relay(Agent):
        @on(Int64Value, topic="in", concurrency=8)
        async def relay(self, event, ctx):
            ids[event.value] = ctx.message_id
            await asyncio.sleep(0.1 / (1 + event.value))
            await ctx.publish(event, topic="out")

        @on(Int64Value, topic="out", concurrency=8)
        async def record(self, event, ctx):
            causes[event.value] = ctx.cause

    async def scenario(sim):
        node = await sim.node("hall", agents=[Relay()])
        for number in range(20):
            await node.publish(Int64Value(value=number), topic="in")
        await asyncio.sleep(1)

    Simulation(1).run(scenario)
    assert len(set(ids.values())) == 20
    assert causes == ids


INVALID_UTF8 = r"""
from google.protobuf.wrappers_pb2 import StringValue
from agentbus.errors import SchemaMismatch
from agentbus.messaging._encoding._frames import ONE, decode_frame
from agentbus.messaging._requests._request_call import parse_reply

text = b"\x0a\x01\xff"
frames = [(decode_frame, prefix + text) for prefix in (b"", ONE, b"\x7a\x03")]
for parse, *arguments in [*frames, (parse_reply, StringValue, "", "", text)]:
    try:
        parse(*arguments)
    except SchemaMismatch:
        print("refused")
"""


@pytest.mark.slow
def test_invalid_utf8_is_a_schema_mismatch_with_pure_python_protobuf():
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    output = subprocess.check_output([sys.executable, "-c", INVALID_UTF8], env=environment, text=True, timeout=120)
    assert output.split() == ["refused"] * 4
