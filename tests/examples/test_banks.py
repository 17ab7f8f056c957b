"""The banks: the poisoner spoils the mean, the other rules withstand it, and it is named."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from examples.banks.__main__ import main
from examples.banks.payments import BANKS, generate
from harness.nats_server import NatsServer


def test_payments_come_from_their_seed() -> None:
    (one, tests), (again, _), (other, _) = generate(1), generate(1), generate(2)
    assert {name: len(cases) for name, cases in one.items()} == dict(BANKS)
    assert np.array_equal(one["elm"].x, again["elm"].x)
    assert not np.array_equal(one["elm"].x, other["elm"].x)
    assert 0.015 < tests.y.mean() < 0.025


@pytest.mark.extended
def test_banks_names_the_poisoner(tmp_path: Path, broker: NatsServer, capsys: pytest.CaptureFixture[str]) -> None:
    plot = tmp_path / "plot.html"
    assert main(["--url", broker.url, "--plot", str(plot)]) == 0
    out = capsys.readouterr().out
    recall = {rule: float(share) for rule, share in re.findall(r"│ (\S.*?) +│ +([\d.]+)% │", out)}
    honest, poisoned, *robust = recall.values()
    assert list(recall) == ["mean(), no poison", "mean()", "multi_krum(1)", "trimmed_mean(0.2)", "median()"]
    assert poisoned < honest / 2
    assert min(robust) > honest - 5
    assert "left out elm (far from the others)" in out
    assert "multi_krum(1) left elm out in 20 rounds. The poisoner is elm." in out
    assert "Reported as a fault: elm." in out
    page = plot.read_text()
    assert "The payments are invented" in page
    assert all(rule in page for rule in recall)


def test_banks_refuses_wrong_options(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--seed", "-1"])
    assert ended.value.code == 2
    assert "--seed -1: use a number from 0" in capsys.readouterr().err
