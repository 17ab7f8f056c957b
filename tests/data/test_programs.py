"""Programs that run at the data, between two approvals."""

import asyncio
import hashlib

import pytest

from agentbus import DeadlineExceeded, HandlerFailed, Refused
from agentbus.data import run_at
from agentbus.data._codec import ReleaseOutput, RunAtData
from agentbus.data._owner_folder import read_output, read_records
from agentbus.hire import run_wasm
from agentbus.security import KeyPair
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from tests.hire.market import ECHO, RANDOM, program

from .owners import asker, owner

pytestmark = pytest.mark.slow

ANNA = KeyPair.create()
TABLE = "Title\nID;Age;Stage;Sex;Note\n1;34,0;1;F;secret, rare\n"
CLEAN = b'id,age,stage,sex,Note\n1,34,1,f,"secret, rare"\n'
LEAKING_TRAP = program("""
    (i32.store (i32.const 0) (i32.const 16)) (i32.store (i32.const 4) (i32.const 100))
    (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 4)))
    (drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 8)))
    unreachable""")


async def waiting(node, count=1):
    async with asyncio.timeout(120):
        while True:
            desk = await node.request(WaitingRequest(), WaitingReply, to="north", timeout_s=60)
            if len(desk.calls) == count:
                return desk
            await asyncio.sleep(0.01)


async def decide(node, approved, pair=ANNA):
    desk = await waiting(node)
    call = desk.calls[0]
    digest = hashlib.sha256(call.payload).digest()
    answer = answer_to(desk, call, approved=approved, reason="", at_us=node.bus.clock_us(), payload_sha256=digest)
    request = AnswerRequest(signed=signed_answer(answer, pair), key=pair.key)
    return call, await node.request(request, AnswerReply, to="north", timeout_s=60)


async def test_a_result_reaches_the_broker_only_after_both_approvals(tmp_path):
    folder, sent = tmp_path / "north", []
    async with owner(tmp_path, table=TABLE, approvers=[ANNA.public]) as north, asker(tmp_path) as node:
        north.bus.hand_sealed_to(lambda _, frame: sent.extend(frame.payloads))

        async def run(module, released):
            address = await node.content.put(module)
            running = asyncio.create_task(run_at(node, address, to="north"))
            assert (await decide(node, True, KeyPair.create()))[1].error == "Unauthorized"
            call, _ = await decide(node, True)
            assert (call.approval, RunAtData.FromString(call.payload).program) == ("data-program", address)
            assert call.remaining_ms > 80_000_000
            name = ReleaseOutput.FromString((await waiting(node)).calls[0].payload).id
            assert not any(b"secret" in payload for payload in sent)
            await decide(node, released)
            return read_output(folder, name), (await asyncio.gather(running, return_exceptions=True))[0]

        stored, result = await run(LEAKING_TRAP, False)
        assert "secret" in stored["failure"]
        assert isinstance(result, Refused)
        stored, result = await run(ECHO, False)
        assert (stored["output"], type(result)) == (CLEAN, Refused)
        _, result = await run(program("(call $put (i32.const 65537))", pages=2), True)
        assert isinstance(result, HandlerFailed)
        assert "more than 65536 bytes" in str(result)
        assert (await run(ECHO, True))[1] == CLEAN
        assert any(b"secret" in payload for payload in sent)
    logged = [(each["kind"], each["outcome"], each["by"]) for each in read_records(folder)]
    assert logged[:2] == [("program", "approved", ANNA.public), ("output", "refused", ANNA.public)]
    assert len(logged) == 8


async def test_a_program_does_not_run_without_permission(tmp_path):
    async with (
        owner(tmp_path, approvers=[ANNA.public]),
        owner(tmp_path, "south"),
        asker(tmp_path) as node,
        asker(tmp_path, "stranger") as stranger,
    ):
        address = await node.content.put(ECHO)
        with pytest.raises(Refused, match="no approvers"):
            await run_at(node, address, to="south")
        with pytest.raises(Refused, match="not among the askers"):
            await run_at(stranger, address, to="north")
        with pytest.raises(Refused, match="cannot fetch"):
            await run_at(node, "program.wasm", to="north")
        running = asyncio.create_task(run_at(node, address, to="north"))
        await decide(node, False)
        with pytest.raises(Refused, match="says no"):
            await running
        running = asyncio.create_task(run_at(node, address, to="north"))
        await waiting(node)
        running.cancel()
        await waiting(node, 0)
        with pytest.raises(DeadlineExceeded):
            await run_at(node, address, to="north", deadline_s=0.2)
        await waiting(node, 0)
    assert not (tmp_path / "north" / "outputs").exists()


@pytest.mark.extended
async def test_a_program_gets_a_clock_and_random_bytes_that_do_not_depend_on_the_table(tmp_path):
    clock = program(
        "(drop (call $f (i32.const 0) (i64.const 0) (i32.const 16))) (call $put (i32.const 8))",
        '(import "wasi_snapshot_preview1" "clock_time_get" (func $f (param i32 i64 i32) (result i32)))',
    )
    async with owner(tmp_path, table=TABLE, approvers=[ANNA.public]), asker(tmp_path) as node:

        async def run(module, **options):
            running = asyncio.create_task(run_at(node, await node.content.put(module), to="north", **options))
            call, _ = await decide(node, True)
            assert RunAtData.FromString(call.payload).features == list(options)
            await decide(node, True)
            return await running

        assert await run(RANDOM, seeded_random=True) == run_wasm(RANDOM, b"", seeded_random=True).output
        assert await run(RANDOM, fixed_clock=True) == bytes(16)
        assert int.from_bytes(await run(clock, fixed_clock=True), "little") == 946_684_800 * 10**9
