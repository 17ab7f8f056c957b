"""Damaged files and full disks, on a single server."""

import asyncio
import io
import json
import signal
from contextlib import asynccontextmanager

import pytest
from structlog.testing import capture_logs

from agentbus._concurrency._tasks import background
from agentbus._support import _disk_space
from agentbus.cli.commands._server import _run_single
from agentbus.transports.embedded._foreground_server import serve
from agentbus.transports.embedded._log_relay import LogRelay
from agentbus.transports.embedded._store_check import LOSSES, BadBlock, find_bad_blocks, preserve_blocks
from agentbus.transports.nats._snapshots import call, request
from agentbus.transports.nats._transport import NatsTransport
from harness.damaged_stores import blocks_of, flipped_bit, lost_tail, zeroed_block
from harness.waiting import until
from tests.cli.commands import end, line, running


@asynccontextmanager
async def filled(folder, **streams):
    async with serve(folder, port=0, timeout_s=60) as server:
        transport = NatsTransport(server.address.url, user=server.address.user, password=server.address.password)
        await transport.connect(timeout_s=60)
        for name, settings in streams.items():
            await call(transport, f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{name}.*"], **settings})
            for number in range(40):
                await request(transport, f"{name}.{number % 7}", b"x" * 2000, headers={"Number": str(number)})
        yield transport
        await transport.close()


def contents(folder):
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


@pytest.mark.slow
async def test_store_check_finds_exactly_the_damaged_blocks_and_changes_nothing(tmp_path):
    plain = {name: {} for name in ("bit", "zeros", "tail", "last", "unwritten", "erased", "purged")}
    small = {"max_bytes": 60_000, "compression": "s2"}
    async with filled(tmp_path, **plain, keys={"max_msgs_per_subject": 1}, small=small) as transport:
        await call(transport, "STREAM.MSG.DELETE.erased", {"seq": 9})
        await call(transport, "STREAM.PURGE.purged")
    block = {name: blocks_of(tmp_path, name)[0] for name in plain}
    for name, fault in {"bit": flipped_bit, "zeros": zeroed_block, "tail": lost_tail}.items():
        fault([block[name]])
    block["last"].write_bytes(b"y".join(block["last"].read_bytes().rsplit(b"x", 1)))
    block["unwritten"].write_bytes(block["unwritten"].read_bytes()[:-4096] + bytes(4096))
    before = contents(tmp_path)
    torn = {"bit": False, "zeros": False, "last": False, "tail": True, "unwritten": True}
    with capture_logs() as logs:
        assert set(await find_bad_blocks(tmp_path)) == {BadBlock(block[name], torn[name]) for name in torn}
    assert not [entry for entry in logs if entry["log_level"] == "warning"]
    assert contents(tmp_path) == before


@pytest.mark.slow
async def test_single_server_reports_a_damaged_block_keeps_a_copy_and_starts(tmp_path):
    async with filled(tmp_path, orders={}):
        pass
    flipped_bit(blocks := blocks_of(tmp_path, "orders"))
    damaged = blocks[0].read_bytes()
    async with running("server", "--port", "0", "--data", str(tmp_path), "--json") as process:
        assert json.loads(await line(process.stdout))["data"] == str(tmp_path)
        ended = await end(process, signal.SIGTERM)
    assert "runs with a damaged store" in ended.err
    assert list(contents(tmp_path / "damaged-blocks").values()) == [damaged]


@pytest.mark.slow
@pytest.mark.parametrize("change", ["none", "more messages", "more damage"])
async def test_accepted_loss_is_recorded_again_only_for_new_damage(tmp_path, change):
    async with filled(tmp_path, orders={}):
        pass
    flipped_bit(blocks := blocks_of(tmp_path, "orders"))
    preserve_blocks(tmp_path, await find_bad_blocks(tmp_path))
    (tmp_path / LOSSES).unlink()
    if change == "more messages":
        async with filled(tmp_path, orders={}):
            pass
    elif change == "more damage":
        blocks[0].write_bytes(b"y".join(blocks[0].read_bytes().rsplit(b"x", 1)))
    found = await find_bad_blocks(tmp_path)
    assert found == [BadBlock(blocks[0], torn=False)]
    preserve_blocks(tmp_path, found)
    is_new = change == "more damage"
    assert (tmp_path / LOSSES).exists() == is_new
    assert len(contents(tmp_path / "damaged-blocks")) == 1 + is_new


@pytest.mark.slow
async def test_single_server_restarts_only_when_its_full_disk_has_space_again(tmp_path, monkeypatch):
    free, started_with = 1 << 30, []

    async def run():
        started_with.append(free)
        await asyncio.Event().wait()

    monkeypatch.setattr(_disk_space, "free_bytes", lambda _: free)
    with capture_logs() as logs:
        async with background(_run_single(run, tmp_path), "server"):
            await until(lambda: started_with)
            free = 0
            await until(lambda: any("disk is full" in entry["event"] for entry in logs))
            free = 32 << 20
            await until(lambda: len(started_with) > 1)
    assert started_with == [1 << 30, 32 << 20]


@pytest.mark.parametrize(
    ("text", "failed"),
    [
        ("[ERR] JetStream out of File resources, will be DISABLED", True),
        ("[ERR] RAFT [a1 - S-R3F-b2] Critical write error: disk quota exceeded", True),
        ("[ERR] JetStream being DISABLED, our server was removed from the cluster", False),
        ('[ERR] 127.0.0.1:1 - cid:5 - "[ERR] JetStream out of resources" - authentication error', False),
    ],
)
def test_log_relay_copies_each_line_and_recognizes_failed_writes(text, failed, caplog):
    logged = f"[7] 2026/01/02 03:04:05.678901 {text}\n"
    relay = LogRelay(io.BytesIO(logged.encode()))
    relay.run()
    assert (relay.write_failed.is_set(), caplog.messages) == (failed, [text.removeprefix("[ERR] ")])


@pytest.mark.parametrize(
    ("earlier", "damaged"),
    [("[INF] Server is ready", True), ("[ERR] Filestore [log] Critical write error: full", False)],
)
def test_log_relay_reports_a_frozen_replica_as_damaged_unless_a_write_has_failed(earlier, damaged):
    frozen = "[ERR] JetStream stream 'A > log' critical write error: expected sequence does not match store"
    relay = LogRelay(io.BytesIO(f"{earlier}\n{frozen}\n".encode()))
    relay.run()
    assert relay.damage == (frozen if damaged else "")
