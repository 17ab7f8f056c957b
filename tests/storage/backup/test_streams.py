"""What a backup contains, and what a restore does to servers without identities."""

from __future__ import annotations

import asyncio
import os
import re
import time
from base64 import b64decode
from contextlib import nullcontext, suppress
from itertools import count
from types import SimpleNamespace

import pytest

from agentbus import Node
from agentbus.cli.commands._restore import _only_restore
from agentbus.entities import _commits
from agentbus.entities._codec import EntityPartition
from agentbus.entities._records import encode_record
from agentbus.errors import ConfigurationError, StorageFailed
from agentbus.messaging._durable._durable_streams import seen_spec
from agentbus.messaging._durable._restore_marks import restore_marks, with_mark
from agentbus.runtime import _storage_check
from agentbus.sharding import Journal, ShardJob
from agentbus.storage import Bucket, Put
from agentbus.storage._backup import _restoring, _saving
from agentbus.storage._backup._file import BackupOrigin, BackupWriter, atomic_file, open_backup
from agentbus.storage._backup._uploading import upload
from agentbus.transports.nats._snapshots import call
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.runtime.singletons.test_stable_ids import Books, Shop
from tests.runtime.singletons.till import Till, booked, pay
from tests.storage.backup.conftest import back_up, connected, quiet, restore, streams_of


class Interrupted(Exception):
    pass


@pytest.fixture(autouse=True)
def _no_wait_for_a_stalled_restore(monkeypatch):
    monkeypatch.setattr(_restoring, "STALLED_S", 0.0)


async def buckets(url, realm, *names):
    async with connected(url) as transport:
        for name in names:
            await (await Bucket.open(transport, name, realm=realm)).put("key", name.encode())


def interrupt_at(bucket):
    def progress(name, size):
        if name.endswith(bucket):
            raise Interrupted
        return quiet(name, size)

    return progress


@pytest.mark.slow
async def test_a_backup_takes_causes_before_effects_and_leaves_out_a_realm_with_a_longer_name(old, realm, file):
    for name in (realm, f"{realm}_eu"):
        async with Node(old.url, realm=name) as node:
            await pay(node, [1])
            await node.transport.ensure_stream(seen_spec(name, 1))
            await Journal(node.transport, name, ShardJob(name="job", shards=1)).ensure()
        await buckets(old.url, name, "escrow-bank", "audit", "entity-tabs", "checkpoints", "shard-job-leases")
    assert [name.replace(f"{realm}_", "") for name in await back_up(old.url, realm, file)] == [
        "agentbus_shard_job_out",
        "KV_audit",
        "KV_checkpoints",
        "KV_entity-tabs",
        "KV_escrow-bank",
        "KV_shard-job-leases",
        "agentbus_seen",
        "agentbus_dead",
        "agentbus_log",
        "agentbus_shard_job_in",
    ]


async def test_a_restore_keeps_settings_revisions_and_the_positions_of_consumers(old, new, realm, file):
    async with Node(old.url, realm=realm) as node:
        await pay(node, range(3))
        bucket = await Bucket.open(node.transport, "things", realm=realm, history=3, max_bytes=1 << 20)
        revisions = [await bucket.put("key", value) for value in (b"a", b"b")]
        consumer = {"durable_name": "work", "ack_policy": "explicit", "deliver_policy": "new"}
        log = f"agentbus_{realm}_log"
        await call(node.transport, f"CONSUMER.CREATE.{log}.work", {"stream_name": log, "config": consumer})
        await pay(node, [3])
    await back_up(old.url, realm, file)
    await restore(new.url, file)
    before, after = await streams_of(old.url, realm), await streams_of(new.url, realm)
    assert after[log]["config"]["metadata"].pop("agentbus-restores").startswith("[[4, ")
    assert after[bucket.stream]["config"]["metadata"].pop("agentbus-revision-offsets").startswith("[[2, ")
    for name in (log, bucket.stream):
        assert (after[name]["config"], after[name]["state"]) == (before[name]["config"], before[name]["state"])
    async with connected(new.url) as transport:
        entry = await (await Bucket.open(transport, "things", realm=realm)).get("key")
        assert (entry.value, entry.revision) == (b"b", revisions[-1])
        assert await transport.consumer_position(log, "work") == (3, 1)


@pytest.mark.slow
async def test_keys_that_are_overwritten_during_the_snapshot_are_restored_as_of_one_moment(old, new, realm, file):
    async with connected(old.url) as transport:
        bucket = await Bucket.open(transport, "accounts", realm=realm)
        for number in range(30):  # The server reads only 8 MB ahead, so it reaches the accounts late.
            await bucket.put(f"padding.{number}", os.urandom(500_000))
        transfers = []

        async def transfer():
            for number in count():
                await bucket.commit([Put("payer", b"%d" % -number), Put("payee", b"%d" % number, ttl_s=3600)])
                transfers.append(number)

        writing = asyncio.create_task(transfer())
        await until(lambda: len(transfers) > 1)
        await back_up(old.url, realm, file)
        writing.cancel()
    await restore(new.url, file)
    async with connected(new.url) as transport:
        bucket = await Bucket.open(transport, "accounts", realm=realm)
        payer, payee = await bucket.get("payer"), await bucket.get("payee")
        assert int(payer.value) == -int(payee.value) < 0
        assert (payer.revision, payee.revision) == (31 + 2 * int(payee.value), 32 + 2 * int(payee.value))
        assert (await transport.stream_state(bucket.stream)).messages == 32


async def test_changes_during_the_snapshot_keep_their_revisions_and_expiry_times(old, new, realm, file, monkeypatch):
    save_changes, revisions = _saving.save_changes, []

    async def overwrite_first(*arguments, **options):
        revisions.extend([await bucket.put("key", b"%d" % number, ttl_s=3600) for number in range(5)])
        return await save_changes(*arguments, **options)

    monkeypatch.setattr(_saving, "save_changes", overwrite_first)
    async with connected(old.url) as transport:
        bucket = await Bucket.open(transport, "things", realm=realm)
        await back_up(old.url, realm, file)
    monkeypatch.setattr(_restoring, "time", SimpleNamespace(time=lambda: time.time() + 3000))
    await restore(new.url, file)
    async with connected(new.url) as transport:
        entry = await (await Bucket.open(transport, "things", realm=realm)).get("key")
        assert (entry.value, entry.revision) == (b"4", revisions[-1])
        assert (await transport.stream_state(bucket.stream)).messages == 1
        stored = await call(transport, f"STREAM.MSG.GET.{bucket.stream}", {"seq": entry.revision})
    assert 500 < int(re.search(rb"Nats-TTL: (\d+)s", b64decode(stored["message"]["hdrs"]))[1]) <= 600


@pytest.mark.slow
@pytest.mark.usefixtures("log_first")
@pytest.mark.parametrize("clock_is_behind", [False, True])
async def test_a_singleton_ahead_of_the_restored_log_skips_no_new_event(
    old, new, realm, file, monkeypatch, clock_is_behind
):
    save, finish = _saving._save_with_retries, BackupWriter.finish
    async with Node(old.url, realm=realm) as node:
        await Bucket.open(node.transport, "checkpoints", realm=realm)
        await pay(node, [1, 2])

        async def book_more_after_the_log(transport, config, *rest):
            findings = await save(transport, config, *rest)
            if config["name"].endswith("_log"):
                await pay(node, [3, 4, 5])
                await node.add(till := Till(), name="till")
                await until(lambda: len(till.numbers) == 5)
                await node.remove("till")
            return findings

        with monkeypatch.context() as patch:
            patch.setattr(_saving, "_save_with_retries", book_more_after_the_log)
            if clock_is_behind:  # The times that the old server has left in the backup are an hour ahead.
                patch.setattr(_commits, "encode_record", an_hour_ahead)
                patch.setattr(BackupWriter, "finish", lambda writer, ended_s: finish(writer, ended_s + 3600))
            await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm) as node:
        await pay(node, [6, 7, 8, 9])  # They overtake the checkpoint's position before the singleton starts.
        await node.add(till := Till(), name="till")
        await until(lambda: 9 in till.numbers, within_s=10)
        await node.remove("till")
        await node.add(Till(), name="till")
        assert (await booked(node)).numbers == [1, 2, 3, 4, 5, 6, 7, 8, 9]


def an_hour_ahead(partition, holder):
    record = EntityPartition.FromString(encode_record(partition, holder))
    for name in ("time_s", "position_s", "oldest_s", "handled_s"):
        setattr(record, name, getattr(record, name) and getattr(record, name) + 3600)
    return record.SerializeToString()


def test_restore_marks_list_each_restore_and_survive_an_edit():
    assert restore_marks(with_mark(with_mark({}, 10, 100.0), 50, 200.0)) == [(10, 100.0), (50, 200.0)]
    assert restore_marks({"agentbus-restores": "edited"}) == []


async def test_a_backup_outlasts_many_aborted_snapshots_but_not_forever(old, realm, file, monkeypatch):
    def aborted_at_first(*arguments, **options):
        if next(attempts) < 20:
            raise StorageFailed("failed to get consumer state")
        return snapshot(*arguments, **options)

    snapshot, attempts = _saving.snapshot, count()
    monkeypatch.setattr(_saving, "snapshot", aborted_at_first)
    monkeypatch.setattr(_saving, "PAUSE_S", 0.0)
    await buckets(old.url, realm, "a")
    with monkeypatch.context() as patch:
        patch.setattr(_saving, "PATIENCE_S", 0.0)
        with pytest.raises(StorageFailed, match="consumer state"):
            await back_up(old.url, realm, file)
    assert await back_up(old.url, realm, file) == [f"KV_{realm}_a"]


async def test_a_restore_refuses_servers_with_a_stream_of_the_realm_and_changes_nothing(old, new, realm, file):
    await buckets(old.url, realm, "a")
    await buckets(new.url, realm, "other")
    await back_up(old.url, realm, file)
    with pytest.raises(ConfigurationError, match=f"already hold streams of realm '{realm}', such as KV_{realm}_other"):
        await restore(new.url, file)
    assert [*await streams_of(new.url, realm)] == [f"KV_{realm}_other"]


@pytest.mark.slow
async def test_an_interrupted_restore_can_be_run_again_but_a_complete_one_cannot(old, new, realm, file):
    await buckets(old.url, realm, "a", "b")
    await back_up(old.url, realm, file)
    with pytest.raises(Interrupted):
        await restore(new.url, file, interrupt_at("_b"))
    (finding,) = (await agentbus("doctor", "--url", new.url, "--realm", realm, "--json")).objects
    assert "run the same agentbus restore command again" in finding["remedy"]
    with pytest.raises(ConfigurationError, match="only part of its data"):
        await back_up(new.url, realm, file)
    with _only_restore(file):
        assert "another restore is using" in (await agentbus("restore", str(file), "--url", new.url)).err
    await restore(new.url, file)
    streams = await streams_of(new.url, realm)
    assert [(each["config"]["subjects"], each["state"]["messages"]) for each in streams.values()] == [
        ([f"$KV.{realm}_a.>"], 1),
        ([f"$KV.{realm}_b.>"], 1),
        ([f"{realm}.seen.>"], 0),
    ]
    with pytest.raises(ConfigurationError, match="already hold"):
        await restore(new.url, file)


@pytest.mark.slow
@pytest.mark.parametrize("stream", ["_seen", "_log", "_a"])
async def test_nodes_refuse_to_start_until_an_interrupted_upload_is_repeated(
    old, new, realm, file, stream, monkeypatch
):
    async def interrupted(transport, config, *arguments, **options):
        if config["name"].endswith(stream):
            raise Interrupted
        return await upload(transport, config, *arguments, **options)

    async with Node(old.url, realm=realm) as node:
        await pay(node, [1])
        await node.streams.ensure_seen()
    await buckets(old.url, realm, "a")
    await back_up(old.url, realm, file)
    monkeypatch.setattr(_storage_check, "START_S", 60.0)
    with monkeypatch.context() as patch:
        patch.setattr(_restoring, "upload", interrupted)
        for _ in range(2):
            with pytest.raises(Interrupted):
                await restore(new.url, file)
            with pytest.raises(ConfigurationError, match="only part of its data"):
                await Node(new.url, realm=realm).start()
    await restore(new.url, file)
    async with Node(new.url, realm=realm) as node:
        assert (await node.transport.stream_state(node.streams.log)).messages == 1


@pytest.mark.slow
async def test_a_node_that_started_without_storage_opens_no_partial_stream(old, new, realm, file, monkeypatch):
    async def unavailable(*_):
        raise StorageFailed("JetStream has no leader")

    await buckets(old.url, realm, "a", "b")
    await back_up(old.url, realm, file)
    with pytest.raises(Interrupted):
        await restore(new.url, file, interrupt_at("_b"))
    monkeypatch.setattr(_storage_check, "read_configs", unavailable)
    async with Node(new.url, realm=realm) as node:
        monkeypatch.undo()
        with pytest.raises(ConfigurationError, match="only part of its data"):
            await Bucket.open(node.transport, "b", realm=realm)
        await restore(new.url, file)
        assert (await (await Bucket.open(node.transport, "b", realm=realm)).get("key")).value == b"b"


@pytest.mark.parametrize("complete", [False, True])
async def test_a_repeated_restore_never_deletes_what_a_node_has_stored_meanwhile(old, new, realm, file, complete):
    await buckets(old.url, realm, "a", "b")
    await back_up(old.url, realm, file)
    async with connected(new.url) as transport:
        with open_backup(file) as backup, nullcontext() if complete else pytest.raises(Interrupted):
            await _restoring.fill(transport, backup, None, quiet if complete else interrupt_at("_b"))
        bucket = await Bucket.open(transport, "a", realm=realm)
        await bucket.put("new", b"value")
        with nullcontext() if complete else pytest.raises(ConfigurationError, match="already hold"):
            await restore(new.url, file)
        assert (await bucket.get("new")).value == b"value"


@pytest.mark.parametrize(
    ("origin", "error"),
    [({"server_version": "2.99.0"}, "Upgrade the servers"), ({"domain": "hub"}, "JetStream domain 'hub'")],
)
async def test_a_restore_refuses_servers_that_do_not_fit(new, realm, file, origin, error):
    with atomic_file(file) as output:
        BackupWriter(output, BackupOrigin(realm, "", "", "2.14.0", False)._replace(**origin)).finish(0.0)
    with pytest.raises(ConfigurationError, match=error):
        await restore(new.url, file)


def test_a_file_with_any_changed_or_missing_byte_is_refused(file):
    with atomic_file(file) as output:
        writer = BackupWriter(output, BackupOrigin("r", "", "", "2.14.0", False))
        with suppress(Interrupted), writer.all_or_nothing():
            writer.chunk(b"of a failed attempt")
            raise Interrupted
        writer.stream({"name": "s"}, {})
        writer.chunk(b"data")
        writer.finish(0.0)
    with open_backup(file) as backup:
        assert [[*backup.chunks(stream)] for stream in backup.streams] == [[b"data"]]
    whole = file.read_bytes()
    for at in range(len(whole)):
        for damaged in (whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]):
            file.write_bytes(damaged)
            with pytest.raises(ConfigurationError, match=r"damaged or incomplete|not a backup"), open_backup(file):
                pass


async def test_a_failed_backup_leaves_the_previous_file_and_no_other(old, realm, file):
    await buckets(old.url, realm, "a", "b")
    file.write_bytes(b"previous")
    with pytest.raises(Interrupted):
        await back_up(old.url, realm, file, interrupt_at("_b"))
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == {file: b"previous"}


def test_backup_removes_the_file_of_a_killed_backup_but_not_of_a_running_one(tmp_path):
    (tmp_path / ".b[1].killed.partial").write_bytes(b"secret")
    with atomic_file(tmp_path / "b[1]") as first, atomic_file(tmp_path / "b[1]"):
        first.write(b"first")
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"b[1]": b"first"}


@pytest.mark.slow
async def test_event_that_reuses_a_sequence_number_after_a_restore_causes_a_new_id(old, new, realm, file):
    async def sell(url):
        async with Node(url, realm=realm, agents=[Shop(), books := Books()]) as node:
            node.transport.send(node.subjects.durable("test.ids.Order"), b"")  # It has no id of its own.
            await until(lambda: books.ids)
        return books.ids

    first = await sell(old.url)
    await back_up(old.url, realm, file)
    await restore(new.url, file)
    assert len({*first, *await sell(old.url), *await sell(new.url)}) == 3
