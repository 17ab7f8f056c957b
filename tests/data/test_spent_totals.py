"""An older copy of an owner's folder does not renew a budget, because the broker also has the spent total."""

import asyncio
import json
import shutil

import pytest

from agentbus import Node
from agentbus._concurrency._retry import retry
from agentbus.cli import main
from agentbus.data import Count, ListOwner, ask, overlap
from agentbus.data._owner_folder import read_records
from agentbus.errors import BudgetExceeded, DeadlineExceeded, StorageFailed
from agentbus.storage.leases._leader_election import open_election_bucket
from agentbus.testing import Simulation

from .owners import PATIENTS, table_owner


def restore(backup, folder):
    shutil.rmtree(folder)
    shutil.copytree(backup, folder)


def differences(sim):
    found = [entry for entry in sim.logs if "totals differ" in entry["event"]]
    return [(entry["epsilon_in_folder"], entry["epsilon_on_broker"]) for entry in found]


async def start(sim, folder, node):
    folder.mkdir(exist_ok=True)
    return await sim.node(node, agents={"north": table_owner(folder, epsilon=1)})


async def count(node, epsilon):
    return (await ask(node, Count(), epsilon=epsilon, to="north", timeout_s=2)).value


@pytest.mark.parametrize("backup", [True, False], ids=["restored", "new"])
def test_older_folder_does_not_renew_the_budget(tmp_path, backup, capsys):
    async def scenario(sim):
        node, owner = await sim.node("institute"), await start(sim, tmp_path, "first")
        await count(node, 0.1)
        shutil.copytree(tmp_path / "north", tmp_path / "backup")
        await count(node, 0.6)
        await owner.stop()
        shutil.rmtree(tmp_path / "north")
        if backup:
            (tmp_path / "backup").rename(tmp_path / "north")
        await start(sim, tmp_path, "second")
        with pytest.raises(BudgetExceeded, match=r"0\.3 left"):
            await count(node, 0.6)
        assert len(read_records(tmp_path / "north")) == backup
        await count(node, 0.2)
        assert differences(sim) == [("0.1" if backup else "0", "0.7")]

    async def on_a_new_broker(sim):
        await start(sim, tmp_path, "third")
        with pytest.raises(BudgetExceeded, match=r"0\.1 left"):
            await count(await sim.node("institute"), 0.11)
        assert differences(sim) == [("0.9", "0")]

    Simulation(seed=1).run(scenario)
    Simulation(seed=1).run(on_a_new_broker)
    assert main(["data", "log", str(tmp_path / "north")]) == 0
    printed = capsys.readouterr()
    assert "missing from this folder" in printed.out
    assert "epsilon spent: 0.9" in printed.err


async def test_older_folder_does_not_renew_the_limit_of_any_asker_of_a_list(tmp_path):
    (table := tmp_path / "list.csv").write_text(PATIENTS)

    def bank():
        return {"bank": ListOwner(table, column="id", askers=["a", "b"], most=3, folder=tmp_path / "bank", new=True)}

    async with Node("memory://", name="a") as a, Node("memory://", name="b") as b:
        async with Node("memory://", agents=bank()):
            shutil.copytree(tmp_path / "bank", tmp_path / "backup")
            await overlap(a, ["1", "2"], to="bank")
            await overlap(b, ["1"], to="bank")
        restore(tmp_path / "backup", tmp_path / "bank")
        async with Node("memory://", agents=bank()):
            with pytest.raises(BudgetExceeded):
                await overlap(a, ["3", "4"], to="bank")
            assert await overlap(b, ["3", "9"], to="bank") == {"3"}
    records = read_records(tmp_path / "bank")
    assert [(each["asker"], each["entries"]) for each in records] == [("a", 2), ("b", 1), ("b", 2)]


@pytest.mark.parametrize("value", [b'{"millionths": 1}', b'{"millionths": "9"}', b"[]", b"\xff"])
def test_smaller_or_damaged_total_on_the_broker_is_replaced(tmp_path, value):
    async def scenario(sim):
        node = await sim.node("institute")
        bucket = await open_election_bucket(await start(sim, tmp_path, "first"))
        await count(node, 0.7)
        await bucket.put("north.spent", value)
        with pytest.raises(BudgetExceeded):
            await count(node, 0.4)
        assert json.loads((await bucket.get("north.spent")).value) == {"millionths": 700_000}
        assert len(differences(sim)) == 1

    Simulation(seed=1).run(scenario)


def test_recorded_answer_is_held_back_until_the_broker_has_its_total(tmp_path, monkeypatch):
    async def scenario(sim):
        node, owner = await sim.node("institute"), await start(sim, tmp_path, "first")
        store = type(owner.transport).store

        async def lose_the_total(self, subject, body, **options):
            if subject.endswith("north.spent") and json.loads(body):
                raise StorageFailed("no acknowledgement")
            return await store(self, subject, body, **options)

        with monkeypatch.context() as patch:
            patch.setattr(type(owner.transport), "store", lose_the_total)
            for _ in range(2):  # The second attempt is a repeat.
                with pytest.raises(StorageFailed, match="gave no answer") as failure:
                    await count(node, 0.7)
                assert failure.value.retryable
        (record,) = read_records(tmp_path / "north")
        assert [await count(node, 0.7)] == record["answer"]
        stored = await (await open_election_bucket(node)).get("north.spent")
        assert json.loads(stored.value) == {"millionths": 700_000}

    Simulation(seed=1).run(scenario)


def test_owner_that_was_cut_off_counts_what_a_substitute_has_spent(tmp_path):
    async def scenario(sim):
        node = await sim.node("institute")
        await start(sim, tmp_path / "old", "old")
        sim.partition(["old"], ["broker", "institute"])
        await asyncio.sleep(20)
        await node.add(table_owner(tmp_path, epsilon=1), name="north")
        await retry(lambda: count(node, 0.8), DeadlineExceeded, 0)  # The broker still routes requests to both owners.
        await node.remove("north")
        sim.heal()
        await asyncio.sleep(30)
        with pytest.raises(BudgetExceeded, match=r"0\.2 left"):
            await count(node, 0.3)

    Simulation(seed=1).run(scenario)
