"""The log of an owner shows what each asker has received, and what was refused."""

import asyncio
import json

import pytest

from agentbus import Refused
from agentbus.cli import main
from agentbus.data import Count, Mean, Sum, _audit_counts, ask, overlap
from agentbus.data._audit_counts import AuditCounts, read_counts
from agentbus.errors import BudgetExceeded, ConfigurationError
from agentbus.testing import Simulation

from .owners import asker, owner, table_owner
from .test_overlap import bank


async def log(capsys, folder, *options):
    capsys.readouterr()
    assert await asyncio.to_thread(main, ["data", "log", str(folder), *options]) == 0
    return capsys.readouterr().out.splitlines()


async def test_the_log_has_the_values_that_the_asker_got(tmp_path, capsys):
    columns = {"kg": {"from": 0, "to": 200, "step": 0.1}}
    async with owner(tmp_path, table="id,kg\n1,60.5\n2,70.2\n", columns=columns), asker(tmp_path) as node:
        results = [await ask(node, question, epsilon=1, to="north") for question in (Sum("kg"), Mean("kg"))]
    records = map(json.loads, await log(capsys, tmp_path / "north", "--json"))
    assert [(each["values"], each["margin"]) for each in records] == [(each.values, each.margin) for each in results]
    assert f"sum: {results[0].value:.15g} (margin 599.1)" in (await log(capsys, tmp_path / "north"))[1]


async def test_repeats_and_refusals_are_counted_across_restarts_and_cost_nothing(tmp_path, capsys):
    async with asker(tmp_path) as node, asker(tmp_path, "insurer") as insurer, asker(tmp_path, "eve") as eve:
        for _ in range(2):
            async with owner(tmp_path, epsilon=1, askers=["institute", "insurer"]):
                result = await ask(node, Count(), epsilon=0.5, to="north")
                assert await ask(insurer, Count(), epsilon=0.5, to="north") == result
                with pytest.raises(BudgetExceeded, match=r"0\.5 left"):
                    await ask(insurer, Count(), epsilon=0.6, to="north")
                with pytest.raises(Refused):
                    await ask(eve, Count(), epsilon=0.5, to="north")
    records = map(json.loads, await log(capsys, tmp_path / "north", "--json"))
    assert [
        (each["kind"], each["asker"], each.get("count"), each.get("reason") or each["values"]) for each in records
    ] == [
        ("statistic", "institute", None, result.values),
        ("repeat", "insurer", 2, result.values),
        ("refusal", "insurer", 2, "too little budget"),
        ("refusal", "eve", 2, "not an asker"),
        ("repeat", "institute", 1, result.values),
    ]
    assert "count (repeated 2 times since" in (await log(capsys, tmp_path / "north"))[2]


async def test_the_log_of_a_list_adds_up_the_tested_entries(tmp_path, capsys, caplog):
    async with bank(tmp_path), asker(tmp_path) as node:
        for entries in (["a", "NULL"], ["1.23457E+15"]):
            await overlap(node, entries, to="bank")
    assert ("words such as NULL" in caplog.text, "has rounded" in caplog.text) == (True, True)
    capsys.readouterr()
    assert await asyncio.to_thread(main, ["data", "log", str(tmp_path / "state")]) == 0
    assert capsys.readouterr().err == "entries tested by institute: 3\n"


async def test_the_refusals_of_a_list_are_counted(tmp_path):
    async with bank(tmp_path, most=1), asker(tmp_path) as node, asker(tmp_path, "eve") as eve:
        for each in (node, eve):
            with pytest.raises(Refused):
                await overlap(each, ["a", "b"], to="bank")
    counts = [(each["asker"], each["about"]["reason"]) for each in read_counts(tmp_path / "state")]
    assert counts == [("institute", "too little budget"), ("eve", "not an asker")]


def test_the_counts_are_bounded_and_damage_is_reported(tmp_path, monkeypatch):
    monkeypatch.setitem(_audit_counts.MOST, "refusal", 2)
    counts = AuditCounts(tmp_path, ["institute"])
    for name in (*"abcde", "a", "institute"):
        counts.add("refusal", name, 0, {"reason": "x"})
    found = {each["asker"]: each["count"] for each in read_counts(tmp_path)}
    assert found == {"a": 2, "b": 1, "(others)": 3, "institute": 1}
    (tmp_path / "counts.json").write_text("[1]")
    with pytest.raises(ConfigurationError, match="does not affect the budget"):
        read_counts(tmp_path)


def test_an_owner_logs_how_its_file_was_read_without_any_cell(tmp_path):
    async def scenario(sim):
        table = "id,age,stage,sex\nsecret1,7777,1,secret\nsecret2,,1,f\n"
        await sim.node("north", agents=[table_owner(tmp_path, table=table)])

    simulation = Simulation(seed=1)
    simulation.run(scenario)
    (file,) = [entry for entry in simulation.logs if entry["event"] == "the file was read"]
    (age,) = [entry for entry in simulation.logs if entry.get("column") == "age"]
    assert (file["encoding"], file["header"], file["people"]) == ("utf-8", 1, 2)
    assert (age["missing"], age["out_of_bounds"]) == (1, 1)
    assert not any(cell in str(simulation.logs) for cell in ("secret", "7777"))
