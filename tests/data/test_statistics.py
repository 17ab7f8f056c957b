"""Private statistics: answers, the budget and the owner's folder."""

import asyncio
import os
import random
import threading
import time
from math import log

import pytest

from agentbus import AllFailed, Node, NoResponders, Refused, TooFewReplies
from agentbus.agents._agent import renew
from agentbus.data import Count, Histogram, Mean, Sum, TableOwner, _table_owner, ask, margin_of
from agentbus.data._codec import AskStatistic, NoisyNumbers, write_columns
from agentbus.data._noise import margin_factor, scales
from agentbus.data._owner_folder import read_records
from agentbus.data._questions import TableQuery, written
from agentbus.errors import AgentStopped, BudgetExceeded, ConfigurationError, StorageFailed
from harness.waiting import until

from .owners import COLUMNS, EXACT, asker, owner, table_owner, terms


async def test_answers_are_added_up_over_owners_with_clamping_and_without_empty_cells(tmp_path):
    south = owner(tmp_path, "south", "ID;Sex;Stage;Age\n1;M;2;-5\n", columns={**COLUMNS, "sex": ["F", "M"]})
    async with owner(tmp_path), south, asker(tmp_path) as node:

        async def values(question):
            result = await ask(node, question, epsilon=EXACT, to=["north", "south", "north"])
            assert (result.owners, result.failures) == (["north", "south"], {})
            return result.values

        assert await values(Count()) == {"count": 6}
        assert await values(Count(where=["stage >= 2", "Sex != f"])) == {"count": 2}
        assert await values(Count(where="age == 34")) == {"count": 1}
        assert await values(Count(where=["age = 100"])) == {"count": 1}
        assert await values(Count(where=["age < 61.5"])) == {"count": 3}
        assert await values(Sum("age")) == {"sum": 262}
        assert await values(Mean("age")) == {"mean": pytest.approx(52.4)}
        assert await values(Mean("age", where=["age = 3"])) == {"mean": 50}
        assert list((await values(Histogram("sex"))).items()) == [("m", 2), ("f", 3)]
        assert await values(Histogram("stage")) == {"0": 0, "1": 1, "2": 2, "3": 1, "4": 1}
        assert await values(Histogram("age", step=50)) == {"0 to 49": 2, "50 to 100": 3}


async def test_decimals_are_counted_in_steps(tmp_path):
    columns = {"kg": {"from": -0.5, "to": 0.5, "step": 0.1}}
    north = owner(tmp_path, table="id;kg\n1;0,1\n2;0,21\n3;-0,5\n", columns=columns, decimal=",")
    async with north, asker(tmp_path) as node:
        assert (await ask(node, Sum("kg"), epsilon=EXACT, to="north")).value == -0.2
        bins = await ask(node, Histogram("kg", step=0.5, where=["kg <= 0.2"]), epsilon=EXACT, to="north")
        assert bins.values == {"-0.5 to -0.1": 1, "0 to 0.5": 2}


async def test_each_owner_adds_noise_and_an_empty_column_is_answered(tmp_path):
    async with owner(tmp_path, table="id,age,stage,sex\n1,,1,f\n"), asker(tmp_path) as node:
        result = await ask(node, Histogram("age"), epsilon=0.1, to="north")
        assert result.margin == 30
        assert 3 < sum(map(abs, result.values.values())) / 101 < 30  # 10 is expected
        mean = await ask(node, Mean("age"), epsilon=1e-6, to="north")
        assert 0 <= mean.value <= 100


@pytest.mark.parametrize("rows", [1, 5])
@pytest.mark.parametrize("question", [Count(), Sum("x"), Mean("x"), Histogram("x", 3), Histogram("c", where=["x>0"])])
def test_one_person_changes_an_answer_by_at_most_its_epsilon(question, rows):
    query = TableQuery(written(question), terms(columns={"x": {"from": -9, "to": 4}, "c": ["a", "b"]}).columns, rows)
    losses = []
    for value in (None, *range(-9, 5)):
        cells = {"x": [1, -3, *[value] * rows], "c": [0, 1, *[1] * rows]}
        vectors = zip(
            query.measure(cells, 2), query.measure(cells, 2 + rows), scales(query.sizes, 500_000), strict=True
        )
        losses.append(sum(abs(a - b) / scale for one, two, scale in vectors for a, b in zip(one, two, strict=True)))
    assert 0.4999 < max(losses) <= 0.5


VISITS = "id,age,stage,sex\n1,30,1,f\n2,50,1,m\n1,31,2,f\n1.0,32,2,f\n"


async def test_several_rows_of_a_person_are_counted_with_more_noise_that_the_asker_must_know(tmp_path):
    north, south = (owner(tmp_path, name, VISITS, rows_per_person=3) for name in ("north", "south"))
    async with north, south, owner(tmp_path, "west"), asker(tmp_path) as node:
        assert (await ask(node, Count(), epsilon=EXACT, to="north")).value == 4
        result = await ask(node, Histogram("age"), epsilon=0.1, to="north")
        assert result.margin == 90
        assert 15 < sum(map(abs, result.values.values())) / 101 < 60  # 30 is expected
        with pytest.raises(Refused, match="rows_per_person = 3, but the question assumes 1"):
            await node.request(AskStatistic(kind="count", millionths=1), NoisyNumbers, to="south")
        with pytest.raises(ConfigurationError, match="south has 3, west has 1"):
            await ask(node, Count(), epsilon=1, to=["south", "west"])
    assert read_records(tmp_path / "south") == read_records(tmp_path / "west") == []


async def test_the_margin_is_known_before_anything_is_spent(tmp_path):
    north, south = (owner(tmp_path, name, VISITS, rows_per_person=3) for name in ("north", "south"))
    async with north, south, asker(tmp_path) as node:
        options = {"epsilon": 0.5, "to": ["north", "south"]}
        margins = {each: await margin_of(node, each, **options) for each in (Count(), Sum("age"), Histogram("sex"))}
        assert await margin_of(node, Mean("age"), epsilon=1, to="north", rows=1000) == pytest.approx(1.271, abs=0.001)
        with pytest.raises(ConfigurationError, match="--rows"):
            await margin_of(node, Mean("age"), **options)
        with pytest.raises(TooFewReplies, match="gone"):
            await margin_of(node, Count(), epsilon=1, to=["north", "gone"])
        assert read_records(tmp_path / "north") == []
        assert {each: (await ask(node, each, **options)).margin for each in margins} == margins


async def test_a_stored_answer_has_the_time_of_its_own_table(tmp_path, monkeypatch):
    async with asker(tmp_path) as node:
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: 1e9)
            earlier = table_owner(tmp_path)
        async with Node("memory://data", name="north", agents=[earlier]):
            await ask(node, Count(), epsilon=1, to="north")
        async with owner(tmp_path):
            stored, new = [(await ask(node, Count(), epsilon=each, to="north")).read_at["north"] for each in (1, 2)]
    assert stored.isoformat() == "2001-09-09T01:46:40+00:00"
    assert abs(new.timestamp() - time.time()) < 600


def test_a_setting_enters_the_fingerprint_only_when_it_is_set():
    defaults = {"rows_per_person": 1, "encoding": None, "header": None, "missing": None, "one_row_per_line": True}
    released = "21c6c6bf6c540987e7e1a16d3095e209c56b0aae049676937880d001addba1e6"  # computed by release ea65d06c
    assert _table_owner._fingerprint(terms(**defaults)) == released
    given = {"rows_per_person": 2, "encoding": "cp1250", "header": 1, "missing": []}
    changes = [{}, *({name: value} for name, value in given.items())]
    assert len({_table_owner._fingerprint(terms(**each)) for each in changes}) == 5


async def test_an_answer_whose_fingerprint_includes_one_row_per_line_stays_free(tmp_path):
    first = table_owner(tmp_path, epsilon=1)
    # computed by release e9b7e353
    first._fingerprint = "0dc0521fd7a51787662e85835776912046f8245da2fc3906cd9f9a888b37c507"
    async with asker(tmp_path) as node:
        async with Node("memory://data", name="north", agents=[first]):
            await ask(node, Count(), epsilon=1, to="north")
        async with owner(tmp_path, epsilon=1):
            await ask(node, Count(), epsilon=1, to="north")
    assert len(read_records(tmp_path / "north")) == 1


def test_the_margin_covers_95_percent_of_summed_noise():
    assert margin_factor(1) == pytest.approx(log(20))
    rng = random.Random(1)
    for owners in (2, 7):
        sums = [sum(rng.expovariate(1) - rng.expovariate(1) for _ in range(owners)) for _ in range(10_000)]
        assert 9400 < sum(abs(each) <= margin_factor(owners) for each in sums) < 9600


async def test_the_budget_admits_exactly_its_share_of_simultaneous_questions(tmp_path):
    async with owner(tmp_path, epsilon=1.05), asker(tmp_path) as node:
        asked = (ask(node, Count(where=[f"age > {n}"]), epsilon=0.1, to="north") for n in range(30))
        refused = [each for each in await asyncio.gather(*asked, return_exceptions=True) if isinstance(each, Exception)]
    assert len(refused) == 20
    assert all(isinstance(each, BudgetExceeded) and "0.05 left" in str(each) for each in refused)
    assert [(each["asker"], each["millionths"]) for each in read_records(tmp_path / "north")] == [
        ("institute", 100_000)
    ] * 10


async def test_a_repeated_question_is_free_until_the_edition_changes(tmp_path):
    question, respelled = (
        Histogram("age", where=["stage>=1", "sex=f"]),
        Histogram("AGE", 1, where=["Sex == 'F'", "stage >= 1.0"]),
    )
    async with asker(tmp_path) as node:
        async with owner(tmp_path, epsilon=0.1):
            first = await ask(node, question, epsilon=0.1, to="north")
        async with owner(tmp_path, table="id,age,stage,sex\n", epsilon=0.1, new=False):
            assert await ask(node, respelled, epsilon=0.1, to="north") == first
        async with owner(tmp_path, epsilon=0.1, edition=2):
            with pytest.raises(BudgetExceeded, match="has 0 left"):
                await ask(node, question, epsilon=0.1, to="north")
        async with owner(tmp_path, epsilon=0.2, edition=2):
            assert await ask(node, question, epsilon=0.1, to="north") != first


async def test_different_terms_are_named_before_anything_is_spent(tmp_path):
    west = owner(tmp_path, "west", columns={"age": {"from": 0, "to": 120}, "stage": COLUMNS["stage"]})
    async with west, owner(tmp_path), owner(tmp_path, "south"), asker(tmp_path) as node:
        owners = ["west", "north", "south"]
        with pytest.raises(ConfigurationError, match="west has 0 to 120, but north has 0 to 100"):
            await ask(node, Mean("age"), epsilon=1, to=owners)
        with pytest.raises(ConfigurationError, match="west has no such column"):
            await ask(node, Count(where=["sex = f"]), epsilon=1, to=owners)
        stale = AskStatistic(kind="sum", column="age", millionths=1, columns=write_columns(terms().columns.values()))
        with pytest.raises(Refused, match="have changed"):
            await node.request(stale, NoisyNumbers, to="west")
        assert not any(read_records(tmp_path / name) for name in owners)
        assert (await ask(node, Sum("stage"), epsilon=EXACT, to=owners)).value == 30


async def test_invalid_questions_and_strangers_cost_nothing(tmp_path):
    async with owner(tmp_path), asker(tmp_path) as node, asker(tmp_path, "stranger") as stranger:
        for epsilon in (0, -1, float("nan"), float("inf"), 1e-30, "0.1", True):
            with pytest.raises(ConfigurationError, match=r"from 0\.000001"):
                await ask(node, Count(), epsilon=epsilon, to="north")
        for question, text in [
            (Count, "not a question"),
            (Sum("aeg"), "did you mean 'age'"),
            (Sum("id"), "no column 'id'"),
            (Mean("sex"), "has categories"),
            (Histogram("age", step=0), "multiple of 1"),
            (Histogram("age", step=2.5), "multiple of 1"),
            (Count(where=["age"]), "not a comparison"),
            (Count(where=["age > 1 and stage < 2"]), "separately"),
            (Count(where=["sex = x"]), "one of m, f"),
            (Count(where=["sex < m"]), "Use = or !="),
        ]:
            with pytest.raises(ConfigurationError, match=text):
                await ask(node, question, epsilon=1, to="north")
        for request in (AskStatistic(kind="count"), AskStatistic(kind="rows", millionths=1)):
            with pytest.raises(Refused):
                await node.request(request, NoisyNumbers, to="north")
        with pytest.raises(Refused, match="'stranger' is not among the askers"):
            await ask(stranger, Count(), epsilon=1, to="north")
        with pytest.raises(AllFailed) as failed:
            await ask(stranger, Count(), epsilon=1, to=["north", "nobody"], enough=1)
        assert isinstance(failed.value.failures["nobody"], NoResponders)
    assert read_records(tmp_path / "north") == []


@pytest.mark.slow
async def test_an_owner_that_leaves_during_a_question_is_a_failure(tmp_path, monkeypatch):
    entered, release, answer = threading.Event(), threading.Event(), _table_owner.TableOwner._answer

    def slow_at_south(self, query, millionths, asker, owner, now_s):
        if owner == "south":
            entered.set()
            release.wait(120)
        return answer(self, query, millionths, asker, owner, now_s)

    monkeypatch.setattr(_table_owner.TableOwner, "_answer", slow_at_south)
    async with owner(tmp_path), owner(tmp_path, "south") as south, asker(tmp_path) as node:
        asking = asyncio.create_task(ask(node, Count(), epsilon=EXACT, to=["north", "south"], timeout_s=3600))
        try:
            await until(entered.is_set)
            await south.abort()
        finally:
            release.set()
        with pytest.raises(TooFewReplies, match="lack the data of south"):
            await asking


async def test_a_partial_result_needs_enough_and_a_missing_owner_costs_the_others_nothing(tmp_path):
    async with owner(tmp_path), owner(tmp_path, "poor", epsilon=1), asker(tmp_path) as node:
        with pytest.raises(TooFewReplies, match="lack the data of gone"):
            await ask(node, Count(), epsilon=EXACT, to=["north", "gone"])
        with pytest.raises(BudgetExceeded, match="poor has 1 left"):
            await ask(node, Count(), epsilon=EXACT, to=["north", "poor"])
        everybody = ["north", "poor", "gone"]
        with pytest.raises(TooFewReplies, match="lack the data of gone, poor"):
            await ask(node, Count(), epsilon=EXACT, to=everybody, enough=2)
        with pytest.raises(ConfigurationError, match="from 1 to 3"):
            await ask(node, Count(), epsilon=EXACT, to=everybody, enough=4)
        assert read_records(tmp_path / "north") == []
        result = await ask(node, Count(), epsilon=EXACT, to=everybody, enough=1)
    assert (result.value, result.owners, list(result.failures)) == (5, ["north"], ["gone", "poor"])


@pytest.mark.parametrize(
    "change",
    [os.unlink, lambda file: file.rename(file.with_suffix(".old")), lambda file: file.write_text(file.read_text() * 2)],
    ids=["deleted", "moved", "extended"],
)
async def test_no_answer_leaves_without_its_record(tmp_path, change):
    async with owner(tmp_path), asker(tmp_path) as node:
        change(tmp_path / "north" / "records.jsonl")
        for _ in range(2):
            with pytest.raises(StorageFailed, match="gave no answer"):
                await ask(node, Count(), epsilon=1, to="north")


async def test_a_restarted_agent_neither_reads_the_table_again_nor_begins_a_second_budget(tmp_path):
    agent = table_owner(tmp_path)
    (tmp_path / "north.csv").write_text("id,age,stage,sex\n1,secret,1,f\n")
    renew(agent)
    async with Node("memory://data", name="north", agents=[agent]), asker(tmp_path) as node:
        assert (await ask(node, Count(), epsilon=EXACT, to="north")).value == 5
    os.unlink(tmp_path / "north" / "records.jsonl")
    renew(agent)
    with pytest.raises(AgentStopped, match="spent budget is unknown"):
        await Node("memory://data", name="north", agents=[agent]).start()


async def test_a_folder_must_be_known_intact_and_unused(tmp_path):
    for _ in ("missing", "empty"):
        with pytest.raises(ConfigurationError, match="--new"):
            table_owner(tmp_path, new=False)
        (tmp_path / "north").mkdir(exist_ok=True)
    records = tmp_path / "north" / "records.jsonl"
    async with asker(tmp_path) as node:
        async with owner(tmp_path):
            await ask(node, Count(), epsilon=1, to="north")
            second = TableOwner(tmp_path / "north.csv", terms(), folder=tmp_path / "north")
            with pytest.raises(AgentStopped, match="another owner is using the folder"):
                await Node("memory://data", name="south", agents=[second]).start()
        for epsilon, damage in ((2, lambda text: text + '{"time": "20'), (3, str.rstrip)):
            records.write_text(damage(records.read_text()))
            async with owner(tmp_path):
                await ask(node, Count(), epsilon=epsilon, to="north")
    assert [each["millionths"] for each in read_records(tmp_path / "north")] == [10**6, 2 * 10**6, 3 * 10**6]
    records.write_text(records.read_text().replace("millionths", "?", 1))
    with pytest.raises(AgentStopped, match="line 2 is damaged"):
        await owner(tmp_path).start()
