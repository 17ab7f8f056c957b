"""Runs each cell with and without signed messages, and checks the list of entries."""

import re
import runpy
from collections import Counter
from pathlib import Path

import pytest

from .columns import COLUMNS, PROMISES, crash, large_batch
from .entries import ENTRIES, STEP_IS_NOT_REPEATED, Inherent, ReleasedRule
from .kinds import ENTITY_EVENT, ENTITY_REQUEST, EVENT, JOB, REQUEST, STEP, Row, direct
from .table import CELLS, Cell

GUIDES = Path(__file__).parents[3] / "docs" / "guides"
QUICK_ROWS = {"unsigned": direct(REQUEST, JOB, EVENT, ENTITY_EVENT, STEP), "signed": [Row(ENTITY_REQUEST, EVENT)]}


def cases():
    for cell in CELLS:
        for mode, quick_rows in QUICK_ROWS.items():
            is_quick = cell.row in quick_rows and cell.column not in (crash, large_batch)
            marks = [] if is_quick else [pytest.mark.slow]
            yield pytest.param(cell, mode == "signed", id=f"{cell.name}-{mode}", marks=marks)


@pytest.mark.slow
@pytest.mark.parametrize(("cell", "signed"), list(cases()))
def test_cell(cell, signed):
    cell.check(signed)


def strict_cases():
    """CI runs only the cells that the switch changes, because tests/runtime/repetitions covers the others."""
    for cell in CELLS:
        if cell.column.promise == 6 or (cell.entry and cell.entry.cause is STEP_IS_NOT_REPEATED):
            is_changed = cell.recorded_outcome(strict=True) is not cell.recorded_outcome()
            yield pytest.param(cell, id=cell.name, marks=[] if is_changed else [pytest.mark.extended])


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True], ids=["unsigned", "signed"])
@pytest.mark.parametrize("cell", list(strict_cases()))
def test_cell_with_strict_idempotency(cell, signed):
    cell.check(signed, strict=True)


def test_columns_cover_every_promise():
    assert {column.promise for column in COLUMNS} == set(PROMISES)


def test_entries_name_existing_cells_once():
    listed = Counter(Cell(entry.column, row).name for entry in ENTRIES for row in entry.rows)
    assert not listed - Counter(cell.name for cell in CELLS)


def test_entries_differ_from_the_expected_outcome():
    assert [entry.column.name for entry in ENTRIES if entry.outcome is entry.column.expected or not entry.rows] == []


def test_released_rules_quote_the_manual():
    rules = {entry.cause for entry in ENTRIES if isinstance(entry.cause, ReleasedRule)}
    pages = {rule.page: " ".join((GUIDES / rule.page).read_text("utf-8").split()) for rule in rules}
    assert [rule for rule in rules if rule.quote not in pages[rule.page]] == []


def test_guide_to_failures_states_the_promises_with_exactly_their_inherent_exceptions():
    page = (GUIDES / "failures.md").read_text("utf-8")
    rows = re.findall(r"^\| (\d)\. (.+?) \| .+ \| (.+) \|$", page, re.MULTILINE)
    assert {int(number): title for number, title, _ in rows} == PROMISES
    for number, _, exceptions in rows:
        causes = [entry.cause for entry in ENTRIES if entry.column.promise == int(number)]
        reasons = dict.fromkeys(cause.reason for cause in causes if isinstance(cause, Inherent))
        assert exceptions == (" ".join(reasons) or "None.")


def test_command_prints_and_counts_the_right_cells(capsys):
    runpy.run_module(__package__, run_name="__main__")
    table, counts = capsys.readouterr().out.split("\n\n")
    right = len(CELLS) - sum(len(entry.rows) for entry in ENTRIES)
    assert table.split().count("ok") == right
    assert f"{right} right" in counts
