"""A restore keeps waiting events, whenever they were published, however old they are, and on smaller servers."""

import os
import time
from types import SimpleNamespace

import pytest

from agentbus import Node
from agentbus.storage import Bucket
from agentbus.storage._backup import _restoring, _saving
from agentbus.transports.nats._snapshots import call, private_inbox, request
from agentbus.transports.nats._stream_configuration import age_limit_s
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.runtime.singletons.till import Fare, PlainTill, Till, pay

from .conftest import back_up, connected, restore, streams_of

pytestmark = pytest.mark.slow
DAY_S = 86400


@pytest.mark.parametrize("kind", [PlainTill, Till])
async def test_events_that_are_handled_after_the_checkpoints_were_saved_take_effect(
    old, new, realm, file, monkeypatch, kind
):
    async def handle(node, last):
        await node.add(till := kind(), name="till")
        await until(lambda: last in till.numbers)
        await node.remove("till")
        return till.numbers

    async def save_and_handle(transport, config, *rest, save=_saving._save_with_retries):
        findings = await save(transport, config, *rest)
        if config["name"].endswith("_checkpoints"):
            await node.publish(Fare(number=3, padding=os.urandom(1_500_000)), durable=True)
            await handle(node, 3)
        return findings

    monkeypatch.setattr(_saving, "_save_with_retries", save_and_handle)
    async with Node(old.url, realm=realm) as node:
        await pay(node, [1])
        await handle(node, 1)
        await pay(node, [2])
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm) as node:
        assert await handle(node, 3) == [1, 2, 3]


@pytest.mark.sampled
@pytest.mark.parametrize("policy", ["all", "new"])
@pytest.mark.parametrize(("moves", "expected"), [(False, (1, 1)), (True, (0, 3))], ids=["idle", "running"])
async def test_consumer_keeps_an_open_event_between_acknowledged_ones(
    old, new, realm, file, monkeypatch, policy, moves, expected
):
    async def acknowledge_and_save(*arguments, save=_saving._save_with_retries):
        if moves:
            await request(node.transport, replies[1], b"")
        return await save(*arguments)

    monkeypatch.setattr(_saving, "_save_with_retries", acknowledge_and_save)
    async with Node(old.url, realm=realm) as node:
        await node.streams.ensure()
        log, config = node.streams.log, {"durable_name": "work", "ack_policy": "explicit", "deliver_policy": policy}
        await call(node.transport, f"CONSUMER.CREATE.{log}.work", {"stream_name": log, "config": config})
        await pay(node, range(4))
        with private_inbox(node.transport) as (inbox, receive):
            node.transport.send(f"$JS.API.CONSUMER.MSG.NEXT.{log}.work", b"3", inbox)
            replies = [(await receive())[2] for _ in range(3)]
        for reply in replies[::2]:
            await request(node.transport, reply, b"")
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with connected(new.url) as transport:
        info = await call(transport, f"CONSUMER.INFO.{log}.work")
    assert (info["num_ack_pending"], info["num_pending"]) == expected


async def restore_later(old, new, realm, file, monkeypatch, days):
    await back_up(old.url, realm, file)
    monkeypatch.setattr(_restoring, "time", SimpleNamespace(time=lambda: time.time() + days * DAY_S))
    return await restore(new.url, file)


async def test_old_backup_gives_the_broker_no_age_limit_for_events(old, new, realm, file, monkeypatch):
    async with Node(old.url, realm=realm) as node:
        await node.publish(Fare(number=1, padding=os.urandom(1_500_000)), durable=True)
    assert await restore_later(old, new, realm, file, monkeypatch, 8) == []
    streams = await streams_of(new.url, realm)
    assert [streams[name]["config"]["max_age"] for name in (node.streams.log, node.streams.content)] == [0, 0]
    assert age_limit_s(streams[node.streams.log]["config"]) == 7 * DAY_S


@pytest.mark.parametrize(("days", "added"), [(1, 0), (6, 6), (8, 8)])
async def test_restore_adds_the_age_of_an_old_backup_to_the_age_limits(old, new, realm, file, monkeypatch, days, added):
    """In an earlier format, the broker applied the age limit to all events."""
    async with Node(old.url, realm=realm) as node:
        await node.publish(Fare(number=1, padding=os.urandom(1_500_000)), durable=True)
        names = node.streams.log, node.streams.content
        for name in names:
            config = (await call(node.transport, f"STREAM.INFO.{name}"))["config"]
            await call(node.transport, f"STREAM.UPDATE.{name}", config | {"max_age": 7 * DAY_S * 10**9, "metadata": {}})
    warnings = await restore_later(old, new, realm, file, monkeypatch, days)
    assert ["do not expire" in each for each in warnings] == ([True, True] if added else [])
    streams = await streams_of(new.url, realm)
    assert [age_limit_s(streams[name]["config"]) // DAY_S for name in names] == [7 + added] * 2


@pytest.mark.parametrize(("storage", "limits_mib"), [("5GB", [2048, 2048]), ("1GB", [512, 256])])
async def test_restore_reserves_as_much_of_large_limits_as_fits(old, realm, file, tmp_path, storage, limits_mib):
    names = {f"agentbus_{realm}_{kind}": f"{realm}.{kind}.a" for kind in ("log", "content")}
    async with connected(old.url) as transport:
        await Bucket.open(transport, "things", realm=realm, max_bytes=100 << 20)
        for name, subject in names.items():
            await call(transport, f"STREAM.CREATE.{name}", {"name": name, "subjects": [subject], "max_bytes": 2 << 30})
            await request(transport, subject, b"")
    await back_up(old.url, realm, file)
    server = NatsServer(tmp_path, jetstream=f"max_file: {storage}").start()
    try:
        warnings = await restore(server.url, file)
        streams = await streams_of(server.url, realm)
    finally:
        server.kill()
    assert [streams[name]["config"]["max_bytes"] >> 20 for name in names] == limits_mib
    assert [streams[name]["state"]["messages"] for name in names] == [1, 1]
    assert len(warnings) == 2 - limits_mib.count(2048)
