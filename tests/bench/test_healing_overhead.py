"""The benchmark of the CPU time and the false alarms of ``healing=True``."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from bench.healing_overhead.__main__ import alarm_misses, cpu_misses, main


def test_cpu_bars_cover_the_idle_share_its_growth_and_lost_nodes() -> None:
    def rows(small: float, large: float, alive: int = 64) -> list[dict[str, float]]:
        return [{"nodes": 4, "alive": 4, "share": small}, {"nodes": 64, "alive": alive, "share": large}]

    assert cpu_misses(rows(0.015, 0.029)) == []
    assert cpu_misses(rows(0.025, 0.03)) == ["an idle node uses 2.50% of a CPU core (limit: 2%)"]
    assert cpu_misses(rows(0.01, 0.025)) == ["with 64 nodes, a node uses 2.50 times the CPU time (limit: 2)"]
    assert cpu_misses(rows(0.01, 0.01, 60)) == ["only 60 of 64 nodes were alive at the end"]


def test_false_alarms_are_restarts_and_quarantines() -> None:
    assert alarm_misses({"actions": {"probation": 2}}) == []
    assert alarm_misses({"actions": {"restart": 1}}) == ["restart of healthy agents: 1"]


@pytest.mark.extended
@pytest.mark.parametrize("identities", ["no", "yes"])
def test_both_parts_run_on_real_processes(identities: str, tmp_path: Path) -> None:
    file = tmp_path / "found.json"
    short = ["--sizes", "3", "--windows", "1", "--window", "0.5", "--nodes", "2", "--seconds", "2"]
    assert main([*short, "--identities", identities, "--json", str(file)]) == 0
    found = json.loads(file.read_text())
    (cpu,), (alarms,) = found["cpu"], found["false-alarms"]
    assert cpu["alive"] == 3
    assert 0 < cpu["share"] < 1
    assert alarms["sent"] > 0
    assert alarm_misses(alarms) == []
