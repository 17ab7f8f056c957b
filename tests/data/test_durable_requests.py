"""Requests for programs that have an id, and therefore outlast their asker and their owner."""

import asyncio
import json
import shutil

import pytest

from agentbus import DeadlineExceeded, Refused
from agentbus.data import _durable_requests, run_at
from agentbus.data._codec import PollProgram, ProgramStatus, RunAtData
from agentbus.data._owner_folder import read_records
from agentbus.data._run_at import KEEP_S, send_program
from agentbus.errors import ConfigurationError, NoResponders, StorageFailed
from agentbus.security import KeyPair
from tests.hire.market import ECHO, RANDOM

from .owners import asker, owner
from .test_programs import ANNA, CLEAN, TABLE, decide, waiting

pytestmark = pytest.mark.slow


def north(folder, approver=ANNA, askers=("institute", "other")):
    return owner(folder, table=TABLE, approvers=[approver.public], askers=askers)


async def poll(node, request_id="first", module=ECHO, features=()):
    request = RunAtData(program=await node.content.put(module), features=features)
    return await node.request(PollProgram(id=request_id, request=request), ProgramStatus, to="north", timeout_s=60)


async def visit(folder, name="institute"):
    async with asker(folder, name) as node:
        return await poll(node)


async def test_a_request_continues_without_its_asker_and_across_restarts_of_its_owner(tmp_path):
    sent = []
    async with asker(tmp_path, "desk") as desk:
        async with north(tmp_path):
            assert (await visit(tmp_path)).waits_for == "program"
            (listed,) = (await waiting(desk)).calls
        assert (tmp_path / f"north/requests/{listed.id}.wasm").read_bytes() == ECHO
        shutil.rmtree(tmp_path / "north-content")
        async with north(tmp_path):  # This owner stops while the program runs.
            assert (await decide(desk, True))[0].id == listed.id
        async with north(tmp_path) as node:
            node.bus.hand_sealed_to(lambda _, frame: sent.extend(frame.payloads))
            (listed,) = (await waiting(desk)).calls
            assert (await visit(tmp_path)).waits_for == "output"
        assert sent
        assert not any(b"secret" in payload for payload in sent)
        async with north(tmp_path):
            assert (await decide(desk, True))[0].payload == listed.payload
        async with north(tmp_path):
            assert (await visit(tmp_path)).result.output == CLEAN
            assert (await visit(tmp_path)).result.output == CLEAN
            assert not list(tmp_path.glob("north/requests/*.wasm"))
            assert (await visit(tmp_path, "other")).waits_for == "program"
    assert [record["kind"] for record in read_records(tmp_path / "north")] == ["program", "output"]


async def test_a_waiting_asker_outlasts_an_outage_of_the_owner(tmp_path):
    progress = asyncio.Queue()
    async with asker(tmp_path) as node:
        request = RunAtData(program=await node.content.put(ECHO))
        async with north(tmp_path):
            running = asyncio.create_task(send_program(node, request, "north", "first", 600, progress.put_nowait))
            assert "program needs approval" in await progress.get()
        assert "unavailable" in await progress.get()
        with pytest.raises(NoResponders, match="ask again later with the same id"):
            await run_at(node, request.program, to="north", id="first")
        async with north(tmp_path):
            await decide(node, True)
            while "once the approved program has finished" not in await progress.get():
                assert not running.done()
            await decide(node, True)
            assert await running == CLEAN


async def test_the_approvals_of_a_removed_approver_are_needed_again(tmp_path):
    bert = KeyPair.create()
    async with asker(tmp_path) as node:
        async with north(tmp_path):
            await poll(node)
            await decide(node, True)
            await decide(node, True)
        async with north(tmp_path, bert):
            assert (await poll(node)).waits_for == "output"
            await decide(node, True, bert)
            assert (await poll(node)).result.output == CLEAN
            shutil.rmtree(tmp_path / "north/outputs")
            with pytest.raises(Refused, match="deleted the result"):
                await poll(node)


@pytest.mark.parametrize("answers", [[False], [True, False]])
async def test_a_rejection_stands_after_a_restart(tmp_path, answers):
    async with asker(tmp_path) as node:
        async with north(tmp_path):
            await poll(node)
            for answer in answers:
                await decide(node, answer)
        async with north(tmp_path):
            with pytest.raises(Refused, match="says no"):
                await run_at(node, await node.content.put(ECHO), to="north", id="first")
            await waiting(node, 0)


async def test_an_id_names_one_request(tmp_path, monkeypatch):
    monkeypatch.setattr(_durable_requests, "MAX_WAITING", 2)
    async with north(tmp_path), asker(tmp_path) as node:
        await asyncio.gather(poll(node), poll(node), poll(node, "../Größe 2"))
        assert len(list(tmp_path.glob("north/requests/*"))) == 4
        for change in ({"module": RANDOM}, {"features": ["fixed_clock"]}):
            with pytest.raises(Refused, match="choose a new id"):
                await poll(node, **change)
        with pytest.raises(Refused, match="2 of your programs"):
            await poll(node, "third")
        address = await node.content.put(ECHO)
        for request_id in ("", "x" * 257):
            with pytest.raises(Refused, match="1 to 256"):
                await poll(node, request_id)
            with pytest.raises(ConfigurationError, match="1 to 256"):
                await run_at(node, address, to="north", id=request_id)
        with pytest.raises(DeadlineExceeded):
            await run_at(node, address, to="north", id="first", deadline_s=0.2)
        await waiting(node, 2)


async def test_a_request_is_not_listed_after_its_expiry_or_the_removal_of_its_asker(tmp_path):
    async with asker(tmp_path) as node:
        async with north(tmp_path):
            assert (await poll(node)).remaining_s == pytest.approx(30 * 86_400, abs=120)
        async with north(tmp_path, askers=["other"]):
            with pytest.raises(Refused, match="not among the askers"):
                await poll(node)
            await waiting(node, 0)
        (file,) = tmp_path.glob("north/requests/*.json")
        stored = json.loads(file.read_text())
        file.write_text(json.dumps({**stored, "expires_s": stored["expires_s"] - KEEP_S}))
        async with north(tmp_path):
            assert not list(file.parent.iterdir())


async def test_an_answer_that_cannot_be_stored_does_not_count(tmp_path):
    requests = tmp_path / "north/requests"
    async with north(tmp_path), asker(tmp_path) as node:
        await poll(node)
        moved = requests.rename(tmp_path / "moved")
        assert (await decide(node, True))[1].error == "StorageFailed"
        moved.rename(requests)
        with pytest.raises(StorageFailed, match="cannot use its folder"):
            await poll(node)
        assert (await waiting(node)).calls[0].approval == "data-program"


async def test_a_source_file_is_refused_before_anybody_is_asked(tmp_path):
    async with north(tmp_path), asker(tmp_path) as node:
        address = await node.content.put(b"int main(void) {}")
        for request_id in ("first", None):
            with pytest.raises(Refused, match="not a WebAssembly module"):
                await run_at(node, address, to="north", id=request_id, deadline_s=60)
        assert (await poll(node, module=b'(module (func (export "_start")))')).waits_for == "program"


async def test_a_stored_module_that_was_replaced_does_not_run(tmp_path):
    async with north(tmp_path), asker(tmp_path) as node:
        await poll(node)
        (file,) = tmp_path.glob("north/requests/*.wasm")
        file.write_bytes(RANDOM)
        await decide(node, True)
        with pytest.raises(StorageFailed):
            await run_at(node, await node.content.put(ECHO), to="north", id="first", deadline_s=60)
    assert not list(tmp_path.glob("north/outputs/*"))
