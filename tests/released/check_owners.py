"""The owners of private data keep the answers, the budgets and the caches of a release: ``make released``."""

import json
import shutil
from pathlib import Path

import aiohttp
import pytest

from agentbus import Node
from agentbus.data import Beacon, Count, GenomeOwner, Histogram, Mean, Sum, TableOwner, Terms, ask
from agentbus.errors import BudgetExceeded
from tests.data.test_beacon import get, vcf
from tests.data.test_spent_totals import restore

from .releases import run, source_of

TERMS = (
    'person = "id"\nepsilon = 1\naskers = ["north"]\ndecimal = "."\n'
    '[columns]\nkg = { from = 0, to = 200, step = 0.1 }\nsex = ["m", "f"]\n'
)
QUESTIONS = (Sum("kg"), Mean("kg", where=["sex = f"]), Histogram("sex"))
TABLE_OWNER = """
import asyncio, json, sys
from agentbus import Node
from agentbus.data import Histogram, Mean, Sum, TableOwner, Terms, ask

async def main(url):
    owner = TableOwner("t.csv", Terms.load("t.toml"), folder="state", new=True)
    async with Node(url, name="north", agents=[owner]) as node:
        questions = Sum("kg"), Mean("kg", where=["sex = f"]), Histogram("sex")
        print(json.dumps([(await ask(node, each, epsilon=0.25, to="north")).values for each in questions]))

asyncio.run(main(*sys.argv[1:]))
"""
GENOME_OWNER = """
from agentbus.data import GenomeOwner

GenomeOwner("cohort.vcf", assembly="GRCh37", askers=["beacon"], least=1, cache="cache")
"""


@pytest.mark.parametrize("commit", ["ea65d06c", "abe12dce", "e9b7e353"])
async def test_a_table_owner_keeps_its_answers_and_its_budget(server, tmp_path, commit):
    def owner(terms):
        return Node(server.url, name="north", agents=[TableOwner("t.csv", terms, folder="state")])

    (tmp_path / "t.csv").write_text("id,kg,sex\n1,60.55,f\n2,70,m\n")
    (tmp_path / "t.toml").write_text(TERMS)
    answers = json.loads(run(source_of(commit), "-c", TABLE_OWNER, server.url))
    shutil.copytree("state", "backup")
    async with owner(Terms.load("t.toml")) as node:
        assert [(await ask(node, each, epsilon=0.25, to="north")).values for each in QUESTIONS] == answers
        with pytest.raises(BudgetExceeded, match=r"0\.25 left"):
            await ask(node, Count(), epsilon=0.250001, to="north")
        await ask(node, Count(), epsilon=0.25, to="north")
    # Neither the release's copy of the folder nor new settings give a new budget.
    restore(Path("backup"), Path("state"))
    async with owner(Terms(person="id", epsilon=1, askers=["north"], columns={}, rows_per_person=5)) as node:
        with pytest.raises(BudgetExceeded, match="has 0 left"):
            await ask(node, Count(), epsilon=0.25, to="north")


async def test_a_genome_owner_answers_beside_the_cache_of_a_release(server, tmp_path):
    (tmp_path / "cohort.vcf").write_bytes(vcf("2 200 C A 1"))
    run(source_of("abe12dce"), "-c", GENOME_OWNER)
    assert list((tmp_path / "cache").iterdir())
    owner = GenomeOwner("cohort.vcf", assembly="GRCh37", askers=["beacon"], least=1, cache="cache")
    beacon = Beacon(["north"], port=0, timeout_s=60)
    async with (
        Node(server.url, agents={"north": owner, "beacon": beacon}),
        aiohttp.ClientSession(beacon.url) as session,
    ):
        assert [await get(session, start=start) for start in (199, 200)] == [True, False]
