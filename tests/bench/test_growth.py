"""The growth benchmark judges and plots what its sweeps have measured."""

from __future__ import annotations

import json
import re
from pathlib import Path

from bench._harness.frame import Ground, Measures, Outcome, measure
from bench._harness.table import document
from bench.growth.__main__ import reused
from bench.growth.plot import picture
from bench.growth.sweep import CURRENT, Cost, Sweep

VERSIONS = {CURRENT: Path("new"), "0.4.0": Path("old")}


async def messages(ground: Ground, size: int, packages: Path) -> Measures:
    if packages == VERSIONS[CURRENT]:
        return {"messages": 4 + size}
    if size > 1:
        raise TimeoutError
    return {"messages": 77}


SWEEP = Sweep(
    name="events",
    title="Events",
    method="",
    grows="workers",
    sizes=(1, 16),
    run=messages,
    costs=(Cost(measure="messages", unit="messages", bar=8, growth_bar=5),),
)


async def measured() -> Outcome:
    return await measure(SWEEP.figure(VERSIONS), Ground("", False, str), 1)


async def test_bars_apply_to_each_size_and_not_to_the_release() -> None:
    verdicts = [row.verdict for row in (await measured()).rows]
    assert verdicts == ["met", "missed", "met", "told", "failed", "failed"]


async def test_stored_results_are_reused_only_if_they_have_every_side(tmp_path: Path) -> None:
    outcome = await measured()
    file = tmp_path / "growth.json"
    file.write_text(json.dumps(document([outcome], {}, False)))
    assert not reused([SWEEP.figure(VERSIONS)], [file])
    assert reused([SWEEP.figure({CURRENT: Path("new")})], [file])["events"].rows == outcome.rows[:3]


async def test_plot_labels_each_result_and_omits_a_failed_run() -> None:
    svg = picture([(SWEEP, await measured())], list(VERSIONS))
    assert re.findall(r'font-size="11">([^<]+)<', svg) == ["77", "5", "20"]
