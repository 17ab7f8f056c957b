"""The demo as a whole: a short run, and that it leaves nothing behind."""

from __future__ import annotations

import json
import signal
from itertools import takewhile
from pathlib import Path

import pytest

from agentbus.demos.learn._cli_options import parse
from tests.demos.test_command import WITHOUT, command
from tests.examples.programs import finish, processes_with, start, until

DEMO = "agentbus.demos.learn"


def nothing_is_left(home: Path) -> None:
    until(lambda: not processes_with(str(home)), f"processes of {home} have ended")
    assert list((home / "tmp").iterdir()) == [], "its folder is gone"


@pytest.mark.extended
def test_learners_teach_one_another_though_one_is_killed(tmp_path: Path) -> None:
    code = "import sys; from agentbus.cli import main; sys.exit(main(sys.argv[1:]))"
    done = command(code, "demo", "learn", "--agents", "3", "--rounds", "20", "--pace", "20", "--json", home=tmp_path)
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    assert result["ok"] is True
    assert result["rounds"] == 20
    assert result["alone"] < min(learner["accuracy"] for learner in result["learners"])
    assert result["together"] > 0.9
    assert sorted(len(learner["away_s"]) for learner in result["learners"]) == [0, 0, 1]
    assert result["report"] == str(tmp_path / "agentbus-learn.html")
    assert "1 killed" in (tmp_path / "agentbus-learn.html").read_text()
    nothing_is_left(tmp_path)


@pytest.mark.extended
def test_interrupted_it_ends_all_learners(tmp_path: Path) -> None:
    report = tmp_path / "report.html"
    process = start(DEMO, "--agents", "3", "--rounds", "1000", "--report", str(report), home=tmp_path)
    assert process.stdout is not None
    introduction = "".join(takewhile(str.strip, iter(process.stdout.readline, "")))
    assert introduction.startswith("This demo shows federated learning")
    assert process.stdout.readline() == "3 learners start\n"
    assert process.stdout.readline().startswith("round 1 of 1000: loss ")
    process.send_signal(signal.SIGINT)
    done = finish(process)
    assert (done.status, done.err) == (130, "")
    assert not report.exists()
    nothing_is_left(tmp_path)


def test_without_numpy_it_says_what_to_install(tmp_path: Path) -> None:
    done = command(WITHOUT.format("numpy"), "demo", "learn", home=tmp_path)
    says = 'error: the demos compute with numpy: pip install "agentbus-network[demo]"\n'
    assert (done.returncode, done.stdout, done.stderr) == (2, "", says)


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("--agents", "2"), "--agents 2: use 3 to 32"),
        (("--rounds", "9"), "--rounds 9: use 10 to 1000"),
        (("--pace", "nan"), "--pace nan: use 0.1 to 100 rounds a second"),
        (("--seed", "-1"), "--seed -1: use 0 or more"),
        (("--report", "/no/such/folder/report.html"), "there is no folder /no/such/folder"),
        (("--report", "/"), "--report /: name a file that can be written"),
    ],
)
def test_options_that_make_no_sense(words: tuple[str, ...], says: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        parse(words)
    assert ended.value.code == 2
    assert says in capsys.readouterr().err
