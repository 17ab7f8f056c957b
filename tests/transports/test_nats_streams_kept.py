"""What is stored in JetStream stays as its administrators set it, whoever opens it; and settlements outlast a link."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from agentbus import Node, StreamLimits
from agentbus._support._subjects import Subjects
from agentbus.errors import StorageFailed
from agentbus.messaging._durable._durable_streams import DurableStreams
from agentbus.storage import Bucket
from agentbus.transports._interface import ConsumerSpec, Job, StreamSpec
from agentbus.transports.nats._stream_configuration import age_limit_s
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import until

MIB, DAY_S = 1 << 20, 86400.0


async def api(transport: NatsTransport, call: str, request: dict[str, Any] | None = None) -> dict[str, Any]:
    deadline = asyncio.get_running_loop().time() + 60.0
    return await transport._stream.api(call, request or {}, "test", deadline)


async def config(transport: NatsTransport, stream: str) -> dict[str, Any]:
    found: dict[str, Any] = (await api(transport, f"STREAM.INFO.{stream}"))["config"]
    return found


async def test_defaults_change_no_stream_and_what_is_said_changes_it(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    for stream in ("agentbus_default_log", "agentbus_default_dead"):
        made = {"name": stream, "subjects": [f"default.{stream.rpartition('_')[2]}.>"], "storage": "file"}
        limits = {"max_bytes": 5 * MIB, "max_age": int(DAY_S * 1e9), "max_msgs": 700, "discard": "new"}
        await api(transport, f"STREAM.CREATE.{stream}", {**made, **limits, "retention": "limits"})
    before = await config(transport, "agentbus_default_log")
    await DurableStreams(transport, Subjects("default"), StreamLimits()).ensure()
    after = await config(transport, "agentbus_default_log")
    assert after.pop("allow_batched"), "events may come in bursts; that is a permission, and no limit"
    assert after.pop("allow_atomic"), "events may share a sync; that is a permission too"
    assert (after["max_age"], age_limit_s(after)) == (0, DAY_S), "the age applies only to finished events"
    assert {**after, "metadata": before["metadata"], "max_age": before["max_age"]} == before
    dead = await config(transport, "agentbus_default_dead")
    assert (dead["max_age"], dead["max_bytes"], dead["max_msgs"]) == (0, 5 * MIB, 700), "dead letters do not expire"

    await DurableStreams(transport, Subjects("default"), StreamLimits(max_bytes=MIB, max_messages=900)).ensure()
    log = await config(transport, "agentbus_default_log")
    assert (log["max_bytes"], log["max_msgs"]) == (5 * MIB, 900), "nothing is dropped without leave"
    limits = StreamLimits(max_bytes=MIB, max_age_s=60.0, shrink=True)
    await DurableStreams(transport, Subjects("default"), limits).ensure()
    log = await config(transport, "agentbus_default_log")
    assert (log["max_bytes"], log["max_age"], age_limit_s(log)) == (MIB, 0, 60)


async def test_an_age_that_an_administrator_gives_to_the_dead_letters_stays(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    await DurableStreams(transport, Subjects("default"), StreamLimits()).ensure()
    dead = await config(transport, "agentbus_default_dead")
    await api(transport, "STREAM.UPDATE.agentbus_default_dead", {**dead, "max_age": int(30 * DAY_S * 1e9)})
    await DurableStreams(transport, Subjects("default"), StreamLimits()).ensure()
    assert (await config(transport, "agentbus_default_dead"))["max_age"] == int(30 * DAY_S * 1e9)


async def test_opening_a_bucket_does_not_enlarge_it(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    await Bucket.open(transport, "b", realm="agentbus", max_bytes=2 * MIB, history=3)
    before = await config(transport, "KV_agentbus_b")
    await Bucket.open(transport, "b", realm="agentbus")
    assert await config(transport, "KV_agentbus_b") == before
    await Bucket.open(transport, "b", realm="agentbus", max_bytes=3 * MIB)
    assert (await config(transport, "KV_agentbus_b"))["max_bytes"] == 3 * MIB


async def test_a_stream_opens_again_where_no_other_one_would_have_room(
    nats_servers: Callable[..., NatsServer], connect: Connect
) -> None:
    transport = await connect(nats_servers(jetstream="max_file: 100MB").start().url)
    await Bucket.open(transport, "b", realm="agentbus", max_bytes=60 * MIB, history=3)
    before = await config(transport, "KV_agentbus_b")
    await Bucket.open(transport, "b", realm="agentbus", max_bytes=60 * MIB, history=3)
    await Bucket.open(transport, "b", realm="agentbus")
    assert await config(transport, "KV_agentbus_b") == before
    with pytest.raises(StorageFailed, match="'KV_agentbus_c' could not be created: insufficient storage"):
        await Bucket.open(transport, "c", realm="agentbus", max_bytes=60 * MIB)


async def test_settlements_without_a_link_are_sent_with_the_next(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(StreamSpec(name="log", subjects=("log.>",), limits=StreamLimits(max_bytes=MIB)))
    jobs: list[Job] = []
    spec = ConsumerSpec(stream="log", name="billing", filters=("log.>",), ack_wait_s=600.0)
    await transport.consume(spec, jobs.append)
    for number in range(3):
        await transport.store("log.a", b"", message_id=str(number))
    await until(lambda: len(jobs) == 3, "the jobs")
    nats_server.stop()
    await until(lambda: not transport.connected, "the end of the link")
    for job in jobs:
        job.ack()
    nats_server.start()
    await until(lambda: transport.connected, "the next link")
    await transport.flush()
    info = await api(transport, "CONSUMER.INFO.log.billing")
    assert (info["num_ack_pending"], info["num_redelivered"]) == (0, 0)


async def test_how_full_a_stream_is_and_single_messages(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    limits = StreamLimits(max_bytes=MIB, max_messages=4)
    await transport.ensure_stream(StreamSpec(name="log", subjects=("log.>",), limits=limits))
    for number in range(6):
        await transport.store("log.a", b"", message_id=str(number))
    state = await transport.stream_state("log")
    assert (state.messages, state.first, state.last, state.fullest) == (4, 3, 6, ("max_messages", 1.0))
    assert await transport.delete_message("log", 4)
    assert not await transport.delete_message("log", 4)
    assert (await transport.stream_state("log")).messages == 3


async def test_one_of_several_simultaneous_deletions_succeeds(nats_server: NatsServer, connect: Connect) -> None:
    transports = [await connect(nats_server.url) for _ in range(3)]
    await transports[0].ensure_stream(StreamSpec(name="log", subjects=("log.>",)))
    for number in range(20):
        stored = await transports[0].store("log.a", b"", message_id=str(number))
        deleted = await asyncio.gather(*(each.delete_message("log", stored.sequence) for each in transports))
        assert sorted(deleted) == [False, False, True]


@pytest.mark.parametrize("changed", [{"max_messages": 5}, {"replicas": 2}])
def test_what_was_said_is_remembered_through_changes(changed: dict[str, int]) -> None:
    there = StreamSpec(
        name="s", subjects=(), limits=StreamLimits(max_bytes=7, max_age_s=8.0, max_messages=9, replicas=3)
    )
    asked = StreamSpec(name="s", subjects=(), limits=replace(StreamLimits(), **changed), shrink=False).beside(there)
    assert replace(asked.limits, max_messages=9) == there.limits
    assert asked.limits.max_messages == 9


async def test_a_node_tells_that_its_limits_are_not_taken_over(nats_server: NatsServer) -> None:
    async with Node(nats_server.url, durable=StreamLimits(max_bytes=2 * MIB)) as node:
        await node.streams.ensure()
    async with Node(nats_server.url, durable=StreamLimits(max_bytes=MIB)) as node:
        await node.streams.ensure()
        transport = node.transport
        assert isinstance(transport, NatsTransport)
        assert transport.statistics().errors["stream"] == 2
        assert "keeps max_bytes=2097152, not 1048576" in transport.statistics().last_error


async def test_a_stream_whose_server_is_away_is_waited_for(tmp_path: Path, connect: Connect) -> None:
    """What a cluster answers meanwhile, said here by a stand-in for JetStream."""
    asked: list[str] = []
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        transport, cluster = await connect(server.url), await connect(server.url)

        def answer(subject: str, body: bytes, reply: str, headers: object) -> None:
            asked.append(subject)
            away = {"error": {"code": 500, "err_code": 10118, "description": "stream is offline"}}
            there = {"state": {"subjects": {"log.a": 1}}, "total": 1}
            cluster.send(reply, json.dumps(away if len(asked) < 3 else there).encode())

        cluster.subscribe("$JS.API.STREAM.INFO.log", answer)
        await cluster.flush()
        assert await transport.subjects("log", "log.>", timeout_s=60.0) == {"log.a": 1}
        assert len(asked) == 3
    finally:
        server.stop()
