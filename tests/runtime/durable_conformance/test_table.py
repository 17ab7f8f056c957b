"""Runs each cell with and without signed messages, and checks the list of entries."""

import re
import runpy
from collections import Counter
from pathlib import Path

import pytest

from . import kinds
from .columns import COLUMNS, PROMISES, added_worker, crash, large_batch
from .entries import ENTRIES
from .kinds import ENTITY_EVENT, ENTITY_REQUEST, EVENT, JOB, REQUEST, STEP, Row, direct
from .table import CELLS, Cell

GUIDES = Path(__file__).parents[3] / "docs" / "guides"
QUICK_ROWS = {"unsigned": direct(REQUEST, JOB, EVENT, ENTITY_EVENT, STEP), "signed": [Row(ENTITY_REQUEST, EVENT)]}


def cases():
    """CI runs every cell without identities, and every fifth cell with them."""
    for position, cell in enumerate(CELLS):
        for mode, quick_rows in QUICK_ROWS.items():
            is_quick = cell.row in quick_rows and cell.column not in (crash, large_batch)
            marks = [] if is_quick else [pytest.mark.slow]
            if mode == "signed" and not is_quick and position % 5:
                marks.append(pytest.mark.extended)
            yield pytest.param(cell, mode == "signed", id=f"{cell.name}-{mode}", marks=marks)


@pytest.mark.slow
@pytest.mark.parametrize(("cell", "signed"), list(cases()))
def test_cell(cell, signed):
    cell.check(signed)


def test_columns_cover_every_promise():
    assert {column.promise for column in COLUMNS} == set(PROMISES)


@pytest.mark.parametrize(
    ("entity", "others"),
    [
        (ENTITY_EVENT, (kinds.SINGLETON_EVENT, kinds.CHECKPOINTED_EVENT, kinds.SINGLETON_ENTITY_EVENT)),
        (ENTITY_REQUEST, kinds.ONE_KEY_REQUESTS),
        (kinds.REMINDER, (kinds.SINGLETON_REMINDER,)),
    ],
    ids=["events", "requests", "reminders"],
)
def test_singletons_have_the_rows_of_an_entity_with_one_key(entity, others):
    def outcomes(kind):
        return {cell.column: cell.recorded_outcome for cell in CELLS if cell.row == Row(kind)}

    expected = outcomes(entity) | {added_worker: outcomes(kinds.ONE_KEY_EVENT)[added_worker]}
    assert [outcomes(kind) for kind in others] == [expected] * len(others)


def test_entries_name_existing_cells_once():
    listed = Counter(Cell(entry.column, row).name for entry in ENTRIES for row in entry.rows)
    assert not listed - Counter(cell.name for cell in CELLS)


def test_entries_differ_from_the_expected_outcome():
    assert [entry.column.name for entry in ENTRIES if entry.outcome is entry.column.expected or not entry.rows] == []


def test_guide_to_failures_states_the_promises_with_exactly_their_inherent_exceptions():
    page = (GUIDES / "failures.md").read_text("utf-8")
    rows = re.findall(r"^\| (\d)\. (.+?) \| .+ \| (.+) \|$", page, re.MULTILINE)
    assert {int(number): title for number, title, _ in rows} == PROMISES
    for number, _, exceptions in rows:
        reasons = dict.fromkeys(entry.reason for entry in ENTRIES if entry.column.promise == int(number))
        assert exceptions == (" ".join(reasons) or "None.")


def test_command_prints_and_counts_the_right_cells(capsys):
    runpy.run_module(__package__, run_name="__main__")
    table, counts = capsys.readouterr().out.split("\n\n")
    right = len(CELLS) - sum(len(entry.rows) for entry in ENTRIES)
    assert table.split().count("ok") == right
    assert f"{right} right" in counts
