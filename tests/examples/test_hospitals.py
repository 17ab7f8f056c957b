"""The hospitals: every case is in one place, and the program shows what learning together is worth."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest

from examples.hospitals.__main__ import main
from examples.hospitals.records import CLINICS, PUBLISHED, TESTS, deal, records
from harness.nats_server import NatsServer


def test_each_case_is_with_one_clinic() -> None:
    one, other = deal(1), deal(2)
    assert {name: len(cases) for name, cases in one.items()} == dict(CLINICS)
    assert PUBLISHED + TESTS + sum(CLINICS.values()) == 569
    dealt = np.concatenate([cases.x for cases in one.values()])
    assert len(np.unique(np.concatenate([dealt, records().tests.x]), axis=0)) == len(dealt) + TESTS
    assert not np.array_equal(one["island"].x, other["island"].x)


@pytest.mark.slow
def test_hospitals_compares_four_kinds_of_training(
    tmp_path: Path, broker: NatsServer, capsys: pytest.CaptureFixture[str]
) -> None:
    plot = tmp_path / "plot.svg"
    assert main(["--draws", "1", "--epsilon", "3", "--url", broker.url, "--plot", str(plot)]) == 0
    out = capsys.readouterr().out
    assert "draw 1, together: round 20: loss 0.1" in out
    assert "counted east, island, north, south, west; left out nobody" in out
    assert "private to epsilon 3 at delta 1e-05" in out
    words = " ".join(ElementTree.fromstring(plot.read_text()).itertext())
    for kind in ("north alone, 180 cases", "island alone, 12 cases", "all together", "all data pooled", "epsilon 3"):
        assert kind in out
        assert kind in words


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--draws", "0"], "--draws 0: use 1 to 100"),
        (["--epsilon", "nan"], "--epsilon nan: use 0.1 to 100"),
        (["--plot", "/nowhere/it.html"], "use a file in a folder that is there"),
    ],
)
def test_hospitals_refuses_wrong_options(words: list[str], says: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    assert ended.value.code == 2
    assert says in capsys.readouterr().err
