"""The simulated rows of `bench.releases`."""

import re
from functools import partial
from pathlib import Path

import pytest

from agentbus.testing import Simulation
from bench.releases.checkpoint_rows import handler, release_of
from bench.releases.rows import ROWS
from bench.releases.simulated import simulate
from bench.releases.table import Roll, Row


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.title)
def test_change_loses_and_repeats_nothing(row):
    Simulation().run(partial(simulate, row, ()))


@pytest.mark.parametrize(
    ("mistake", "finding"),
    [({"restore": lambda *_: None}, r"lost: \[\d"), ({"again": handler(durable="again")}, r"twice: \[\d")],
)
def test_benchmark_detects_a_faulty_release(mistake, finding):
    row = Row("mistake", "singleton", release_of("singleton"), (Roll(release_of("singleton", **mistake)),))
    with pytest.raises(AssertionError, match=finding):
        Simulation().run(partial(simulate, row, ()))


def test_benchmark_has_the_rows_of_the_page():
    page = (Path(__file__).parents[2] / "docs/guides/changing-entities.md").read_text("utf-8")
    assert set(re.findall(r"^\| ([A-Z].*?) \|", page, re.MULTILINE)) == {row.change for row in ROWS if row.listed}
