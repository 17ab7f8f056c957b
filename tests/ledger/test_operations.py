"""An audit log during starts, stops, backups and restores, and the problems that it reports."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, on_start, on_stop
from agentbus.errors import AgentStopped, Busy, LedgerInvalid, StorageFailed
from agentbus.ledger import Folder, InBucket, Kind, Ledger, LedgerConfig, Log, Witness, download, verify
from agentbus.testing import Simulation
from agentbus.votes import propose
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from tests.ledger.logs import LOG, LOG_KEY, TWO, entries
from tests.ledger.test_service import Thermostat, contents, done, ledger, witnesses
from tests.monitoring.reports import root_problems
from tests.votes.city import CHARTER, KEYS, Use, city


class Announcer(Agent):
    def __init__(self, log: Ledger, stop_s: float = 0.0) -> None:
        self.audit = log
        self.stop_s = stop_s

    @on_start
    async def begin(self, ctx: Context) -> None:
        await ctx.publish(Reading(room="start"))
        await self.audit.append(done(1))

    @on_stop
    async def end(self, ctx: Context) -> None:
        await asyncio.sleep(self.stop_s)
        await self.audit.append(done(2))
        for room in ("stop", "last"):
            await ctx.publish(Reading(room=room))


@pytest.mark.parametrize("stop_s", [0.0, 3.0])
@pytest.mark.parametrize("ledger_first", [True, False])
def test_the_order_of_agents_does_not_change_the_records(ledger_first: bool, stop_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        await witnesses(sim)
        log = ledger(sim, hear=True)
        agent = Announcer(log, stop_s)
        await sim.node("bank", agents=[log, agent] if ledger_first else [agent, log])
        await sim.stop("bank")
        found = await contents(sim, await sim.node("auditor"), log.log.size)
        sent = [Reading.FromString(each.payload).room for each in found if each.kind is Kind.SENT]
        assert sent == ["start", "stop", "last"]
        assert log.witnessed is not None
        assert log.witnessed.checkpoint.size == 5

    Simulation(1).run(scenario)


def test_the_start_hook_of_a_subclass_can_ask_an_earlier_agent() -> None:
    class Configured(Ledger):
        @on_start
        async def load(self, ctx: Context) -> None:
            self.target = await ctx.request(TargetRequest(), TargetReply)

    async def scenario(sim: Simulation) -> None:
        log = Configured(InBucket("log"), LOG, witnesses={})
        await sim.node("bank", agents=[Thermostat(), log])
        assert log.target.celsius == 21.0

    Simulation(1).run(scenario)


@pytest.mark.parametrize("quorum", [1, 2])
@pytest.mark.parametrize("replaced", [False, True], ids=["absent", "unknown log"])
def test_a_failing_witness_is_a_problem_until_it_cosigns(quorum: int, replaced: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        await witnesses(sim)
        await sim.stop("two")
        await sim.node("wrong", agents={"two": Witness(InBucket("wrong"), TWO, logs=[], new=True)} if replaced else {})
        log = ledger(sim, config=LedgerConfig(quorum=quorum))
        await sim.node("bank", agents=[log])
        observer = await sim.node("observer")
        await log.append(done(1))
        await sim.sleep(20.0)
        assert "witness" not in {each.kind for each in await root_problems(observer)}
        await sim.sleep(20.0)
        titles = [each.title for each in await root_problems(observer)]
        assert titles == ["The witness two does not cosign the log of ledger"]
        assert [each["witness"] for each in sim.logs if each["event"] == "a witness has not cosigned"] == ["two"]

        await sim.stop("wrong")
        await sim.restart("two")
        await sim.sleep(12.0)
        assert "witness" not in {each.kind for each in await root_problems(observer)}

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_an_absent_witness_of_a_clerk_is_a_problem_until_it_returns() -> None:
    async def scenario(sim: Simulation) -> None:
        hall, _ = await city(sim)
        await sim.stop("w1")
        await propose(hall, CHARTER, Use(version=1), key=KEYS["north"])
        await sim.sleep(35.0)
        (problem,) = await root_problems(hall)
        assert problem.title.startswith("The witness w1 does not cosign")
        await sim.restart("w1")
        await sim.sleep(12.0)
        assert "witness" not in {each.kind for each in await root_problems(hall)}

    Simulation(1).run(scenario)


@pytest.mark.parametrize("records", [1, 3, 5], ids=["shorter", "equal", "longer"])
def test_a_log_that_has_lost_records_is_a_problem_at_once(records: int) -> None:
    async def scenario(sim: Simulation) -> None:
        await witnesses(sim)
        observer = await sim.node("observer")
        for name, size, problems in (("original", 3, 0), ("restored", records, 2)):
            log = ledger(sim, name)
            node = await sim.node(name, agents=[log, Agent()])
            for number in range(size):
                await log.append(done(number))
            await sim.sleep(2.0)
            assert ["refuses" in each.error for each in await root_problems(observer)] == [True] * problems
            await node.remove("ledger")
        assert await root_problems(observer) == []

    Simulation(1).run(scenario)


@pytest.mark.parametrize(("lost", "problems"), [(0, 0), (2, 2)])
def test_an_idle_restored_log_is_compared_with_its_witnesses(lost: int, problems: int) -> None:
    async def scenario(sim: Simulation) -> None:
        await witnesses(sim)
        for name, size in (("backup", 3), ("original", 3 + lost)):
            log = ledger(sim, name)
            await sim.node(name, agents=[log])
            for number in range(size):
                await log.append(replace(done(number), at_us=1, node="bank"))
            await sim.stop(name)
        await sim.stop("two")
        await sim.node("restored", agents=[ledger(sim, "backup")])
        await sim.sleep(5.0)
        await sim.restart("two")
        await sim.sleep(30.0)
        assert ["refuses" in each.error for each in await root_problems(await sim.node("doctor"))] == [True] * problems

    Simulation(1).run(scenario)


@pytest.mark.parametrize(
    ("method", "error"), [("append", StorageFailed), ("seal", StorageFailed), ("append", LedgerInvalid)]
)
def test_a_log_that_cannot_write_is_a_problem(
    method: str, error: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise error("the store is gone")

    async def scenario(sim: Simulation) -> None:
        log = Ledger(InBucket("log"), LOG, witnesses={})
        node = await sim.node("bank", agents=[log])
        monkeypatch.setattr(log.log, method, fail)
        log.put(done(1))
        await sim.sleep(10.0)
        assert await root_problems(node) == []
        await sim.sleep(10.0)
        (problem,) = await root_problems(node)
        assert problem.title == "The audit log of ledger lacks records"
        assert "the store is gone" in problem.error
        monkeypatch.undo()
        await sim.sleep(5.0)
        assert bool(await root_problems(node)) == (error is LedgerInvalid)

    Simulation(1).run(scenario)


def test_dropped_records_remain_a_problem_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agentbus.ledger._write_problems.REMEMBER_S", 10.0)

    async def scenario(sim: Simulation) -> None:
        log = Ledger(InBucket("log"), LOG, witnesses={}, config=LedgerConfig(queue=10))
        node = await sim.node("bank", agents=[log])
        for number in range(15):
            with suppress(Busy):
                log.put(done(number))
        await sim.sleep(5.0)
        (problem,) = await root_problems(node)
        assert "5 of its records were dropped" in problem.error
        await sim.sleep(10.0)
        assert await root_problems(node) == []

    Simulation(1).run(scenario)


@pytest.mark.slow
async def test_an_upgrade_continues_the_log_after_the_old_process_has_stopped(tmp_path: Path) -> None:
    def release() -> Node:
        log = Ledger(Folder(tmp_path, sync=False), LOG, witnesses={})
        return Node("memory://upgrade", agents=[Announcer(log), log])

    async with release():
        with pytest.raises(AgentStopped, match="Stop that process before you start this one"):
            await release().start()
    async with release():
        pass
    report = verify(tmp_path, [LOG_KEY])
    assert report.ok
    assert report.checkpoint is not None
    assert report.checkpoint.size == 10


async def test_a_backup_of_a_growing_log_is_consistent_and_can_be_continued(tmp_path: Path) -> None:
    store = Folder(tmp_path / "log", sync=False)
    await store.open()
    log = Log(store, LOG)
    await log.open()

    async def grow() -> None:
        await log.append(entries(300, log.size))
        await log.seal()

    class OvertakenReader(Folder):
        async def read(self, path: str) -> bytes | None:
            if path == "tile/entries/000":
                await grow()
            return await super().read(path)

    await grow()
    try:
        checkpoint = await download(OvertakenReader(tmp_path / "log"), tmp_path / "backup")
    finally:
        await store.close()
    assert (checkpoint.size, log.size) == (300, 600)
    assert verify(tmp_path / "backup", [LOG_KEY]).ok
    restored = Ledger(Folder(tmp_path / "backup", sync=False), LOG, witnesses={})
    async with Node("memory://restore", agents=[restored]):
        assert await restored.append(done(1)) == 300


async def written(folder: Path, records: list[bytes]) -> Folder:
    store = Folder(folder, sync=False)
    await store.open()
    log = Log(store, LOG)
    await log.open()
    await log.append(records)
    await log.seal()
    await store.close()
    return store


@pytest.mark.parametrize("kind", ["shorter", "forked", "in use"])
async def test_a_download_does_not_overwrite_another_log(tmp_path: Path, kind: str) -> None:
    records = entries(300, 0)
    destination = await written(tmp_path / "log", records[:260])
    offered = {"shorter": records[:3], "forked": [records[1], *records[1:]], "in use": records}
    source = await written(tmp_path / "source", offered[kind])
    before = verify(tmp_path / "log", [LOG_KEY])
    if kind == "in use":
        await destination.open()
    with pytest.raises(LedgerInvalid, match="Copy into a new folder"):
        await download(source, tmp_path / "log")
    await destination.close()
    assert verify(tmp_path / "log", [LOG_KEY]) == before


async def test_a_download_updates_an_earlier_copy(tmp_path: Path) -> None:
    for size, added in ((0, 3), (3, 253), (256, 10)):
        source = await written(tmp_path / "log", entries(added, size))
        assert (await download(source, tmp_path / "copy")).size == size + added
    assert verify(tmp_path / "copy", [LOG_KEY]).ok
